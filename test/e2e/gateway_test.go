package e2e

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

const (
	nodeModules    = "../../.cache/node-postgres/node_modules"
	poolJars       = "/usr/share/java/{HikariCP,postgresql,slf4j-api,slf4j-nop}.jar"
	gatewayAddress = "localhost:6433"

	// readerRole uses the standbys' port.
	readerRole = "reader"
	// endToEndRole uses a second gateway, without --ca, and verifies the server itself. Its sessions stay with a node.
	endToEndRole = "end_to_end"
)

// TestPoolsThroughGateway takes real pools with their defaults through planned work, power losses and a partition.
// Their query timeout is long during planned work, which must cause no error. They have none during the power losses,
// so that only the gateway can free them.
func TestPoolsThroughGateway(t *testing.T) {
	dir, isInside := preparePools(t)
	if !isInside {
		return
	}
	c := startGuideCluster(t, "--proxy-standby", "0.0.0.0:6435")
	first := c.Nodes[0]
	createCommitsTable(first)
	pools := startPools(c, dir)

	c.Run("COPY waits for a lock", func(t *testing.T) {
		pools.observe(c, func() { copyBehindLock(c, first) }).wantNoErrors(t)
	})
	c.Run("network pause", func(t *testing.T) {
		pools.observe(c, func() { pauseClientNetwork(t) }).wantNoErrors(t)
	})
	c.Run("switchover", func(t *testing.T) {
		pools.observe(c, func() {
			switchOver(c, first, "--yes")
			c.WaitHealthy()
			waitWritersOnHost(c, c.WaitPrimary(0, first))
		}).wantNoErrors(t)
	})
	setPoolTimeout(t, dir, 0)
	c.Run("power loss of the former primary", func(t *testing.T) {
		pools.losePower(c, first).wantNoErrors(t, endToEndRole, readerRole)
	})
	setPoolTimeout(t, dir, 30*time.Second)
	c.Run("rolling reboot", func(*testing.T) { pools.rebootAll(c) })
	c.Run("restart of all servers", func(t *testing.T) {
		pools.observe(c, func() {
			runCommand(c, first, "restart", "--all", "--yes")
			c.WaitHealthy()
		}).wantNoErrors(t)
	})
	c.Run("replacement of a node", func(t *testing.T) {
		pools.observe(c, func() { replaceServerOfReader(c) }).wantNoErrors(t, endToEndRole)
	})
	c.Run("upgrade of all agents", func(t *testing.T) {
		pools.observe(c, func() { replaceAllBinaries(c) }).wantNoErrors(t)
	})
	c.Run("rotation of the CA", func(t *testing.T) {
		pools.observe(c, func() {
			runCommand(c, first, "ca", "rotate", "--yes")
			c.WaitHealthy()
			copyCA(c, dir) // Only the client that verifies the server itself reads the file again.
		}).wantNoErrors(t, endToEndRole)
	})
	c.Run("rolling reboot with the new CA", func(*testing.T) { pools.rebootAll(c) })
	setPoolTimeout(t, dir, 0)
	c.Run("power loss of the primary", func(*testing.T) { pools.losePower(c, c.WaitPrimary(0)) })
	c.Run("power loss of another standby", func(*testing.T) {
		pools.losePower(c, others(c.Nodes, c.WaitPrimary(0))[0])
	})
	c.Run("no acknowledged row is missing", func(t *testing.T) { pools.wantAllRows(t, c.WaitPrimary(0)) })
	setPoolTimeout(t, dir, time.Second)
	c.Run("the primary is cut off from the other nodes", func(t *testing.T) {
		primary := c.WaitPrimary(0)
		pools.waitCommits(c) // Every worker now uses the new timeout.
		pools.observe(c, func() {
			cutOffFromNodes(c, primary)
			c.WaitPrimary(0, primary)
		})
		pools.wantAllRows(t, c.WaitPrimary(0, primary))
	})
}

// TestPoolsThroughGatewayWithCitus reboots all nodes twice, while the pools use a distributed table.
func TestPoolsThroughGatewayWithCitus(t *testing.T) {
	needsRealCitus(t)
	dir, isInside := preparePools(t)
	if !isInside {
		return
	}
	c := cluster.New(t)
	c.Proxy = true
	c.Flags = []string{"--pg-bin", pgtest.Bin(), "--proxy-mode", "move"}
	first := c.Bootstrap("c1", "--ttl", "20s")
	c.Join(0, "c2")
	c.Join(1, "a1", "a2")
	c.WaitHealthy()
	waitMetadataInSync(c, first)
	createCommitsTable(first)
	first.Exec(cluster.Database, "SELECT create_distributed_table('commits', 'id', shard_count => 4)")
	pools := startPools(c, dir)

	c.Run("first rolling reboot", func(*testing.T) { pools.rebootAll(c) })
	c.Run("second rolling reboot", func(*testing.T) { pools.rebootAll(c) })
	c.Run("no acknowledged row is missing", func(t *testing.T) { pools.wantAllRows(t, c.WaitPrimary(0)) })
}

// preparePools runs the test again in namespaces of its own. There, it builds the clients and returns their directory.
func preparePools(t *testing.T) (dir string, isInside bool) {
	full.Only(t)
	const probe = "type javac node nft; /usr/bin/python3 -c 'import django, psycopg_pool'; php --ri pdo_pgsql; " +
		"ls " + poolJars + " " + nodeModules + "/{pg,postgres,drizzle-orm}; " +
		"GOPROXY=off go list -C testdata/pools -deps >/dev/null"
	if out, err := exec.Command("bash", "-ec", probe).CombinedOutput(); err != nil {
		t.Skipf("needs the drivers that `deploy/deps.sh full` installs: %s", out)
	}
	t.Parallel()
	if !cluster.InNamespaces(t) {
		return "", false
	}
	dir = pgtest.CopyFromCheckout(t, "testdata/pools")
	runShell(t, fmt.Sprintf(`cp -r %[2]s %[1]s; cd %[1]s; go build -buildvcs=false -o pools
		cp %[3]s .; javac -cp '*' Hikari.java`, dir, nodeModules, poolJars))
	setPoolTimeout(t, dir, 30*time.Second)
	return dir, true
}

// createCommitsTable creates the clients' table, with a row for the reader.
func createCommitsTable(primary *cluster.Node) {
	primary.Exec(cluster.Database, "CREATE TABLE commits (id uuid DEFAULT gen_random_uuid())",
		"GRANT ALL ON commits TO PUBLIC", "INSERT INTO commits DEFAULT VALUES")
}

// proxySession is a row of `matriarch sessions`.
type proxySession struct{ Proxy, Server, User string }

func listProxySessions(c *cluster.Cluster) (sessions []proxySession) {
	r := runCommand(c, c.Nodes[0], "--output", "json", "sessions")
	require.NoError(c.T, json.Unmarshal([]byte(r.Out), &sessions))
	return sessions
}

// waitWritersOnHost waits until all sessions that can follow the primary use the proxy on its host.
func waitWritersOnHost(c *cluster.Cluster, primary *cluster.Node) {
	c.Eventually("the sessions are on the host of "+primary.Name, func() error {
		writers := slices.DeleteFunc(listProxySessions(c), func(s proxySession) bool {
			return s.User == readerRole || s.User == endToEndRole
		})
		isElsewhere := func(s proxySession) bool { return s.Proxy != primary.Name }
		if len(writers) == 0 || slices.ContainsFunc(writers, isElsewhere) {
			return fmt.Errorf("the sessions are %+v", writers)
		}
		return nil
	})
}

// replaceServerOfReader removes a standby that has a reader, and joins its host again with an empty disk.
func replaceServerOfReader(c *cluster.Cluster) {
	primary := c.WaitPrimary(0)
	var n *cluster.Node
	c.Eventually("a standby has a reader", func() error {
		for _, s := range listProxySessions(c) {
			if s.User == readerRole && s.Server != primary.Name {
				n = c.Named(s.Server)
				return nil
			}
		}
		return errNotYet
	})
	runCommand(c, primary, "remove", n.Name, "--yes")
	require.Zero(c.T, n.WaitExit())
	waitNoProcesses(c, n)
	require.NoError(c.T, os.RemoveAll(n.Dir))
	require.NoError(c.T, os.Remove(n.Config()))
	wantExitZero(c.T, n.JoinOnly(primary.NewToken(), primary.Peer()))
	n.Start()
	c.WaitState(n.Name+" is a member again", func(st status) error { return checkStreaming(st, n) })
	c.WaitHealthy()
}

// replaceAllBinaries restarts one agent after another with another file, as the upgrade of a package does.
func replaceAllBinaries(c *cluster.Cluster) {
	upgraded := filepath.Join(c.Dir, "matriarch")
	runShell(c.T, "cp -p "+c.Bin+" "+upgraded)
	for _, n := range c.Nodes {
		starts := strings.Count(n.Log(), "node started")
		n.Stop()
		n.UseBinary(upgraded)
		n.Start()
		c.Eventually("the new agent of "+n.Name+" runs", func() error {
			if strings.Count(n.Log(), "node started") == starts {
				return errNotYet
			}
			return nil
		})
		c.WaitHealthy()
	}
}

// setPoolTimeout sets the query timeout of the clients in dir, in whole seconds. Zero means none.
func setPoolTimeout(t *testing.T, dir string, timeout time.Duration) {
	runShell(t, fmt.Sprintf("cd %s; printf %d >timeout.new; mv timeout.new timeout", dir, timeout/time.Second))
}

// cutOffFromNodes drops the packets between a node's host and the other nodes. The clients still reach it.
func cutOffFromNodes(c *cluster.Cluster, n *cluster.Node) {
	var peers []string
	for _, other := range others(c.Nodes, n) {
		peers = append(peers, other.IP)
	}
	runShell(c.T, fmt.Sprintf(`ip netns exec %s nft 'table inet cut {
		chain in { type filter hook input priority 0; ip saddr { %[2]s } drop; }
		chain out { type filter hook output priority 0; ip daddr { %[2]s } drop; }
	}'`, findHostName(c, n), strings.Join(peers, ", ")))
}

// copyCA gives the clients in dir the current certificate of the CA.
func copyCA(c *cluster.Cluster, dir string) {
	runShell(c.T, fmt.Sprintf("cd %s; install -m 644 %s/pg/tls/ca.crt ca.new; mv ca.new ca.crt", dir, c.Nodes[0].Dir))
}

// startGateway runs a gateway on the clients' host, without privileges, and waits until it listens on the address.
func startGateway(c *cluster.Cluster, dir, address string, flags ...string) {
	cmd := exec.Command(c.Bin, append([]string{"gateway"}, flags...)...)
	for _, n := range c.Nodes {
		cmd.Args = append(cmd.Args, n.IP)
	}
	cmd.SysProcAttr = cluster.As(c.T, "nobody")
	startClientProgram(c.T, dir, cmd)
	c.Eventually("the gateway listens", func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// copyBehindLock sends a COPY through the gateway, and keeps it waiting for a lock for longer than any of the gateway's
// limits. Its data fills all buffers on the way to the server.
func copyBehindLock(c *cluster.Cluster, primary *cluster.Node) {
	t, ctx := c.T, c.T.Context()
	primary.Exec(cluster.Database, "CREATE TABLE bulk (line text)", "GRANT ALL ON bulk TO PUBLIC",
		"CREATE USER loader PASSWORD 'client'")
	holder, err := primary.Connect(ctx, cluster.Database)
	require.NoError(t, err)
	defer holder.Close(ctx)
	_, err = holder.Exec(ctx, "BEGIN; LOCK bulk")
	require.NoError(t, err)

	const rows = 1000
	var load errgroup.Group
	load.Go(func() error {
		conn, err := pgx.Connect(ctx, "postgresql://loader:client@"+gatewayAddress+"/app")
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		data := strings.Repeat(strings.Repeat("x", 64<<10)+"\n", rows)
		_, err = conn.PgConn().CopyFrom(ctx, strings.NewReader(data), "COPY bulk FROM STDIN")
		return err
	})
	c.Eventually("COPY has waited for 10 s", func() error {
		const waiting = "SELECT count(*) > 0 FROM pg_locks " +
			"WHERE relation = 'bulk'::regclass AND waitstart < now() - interval '10 s'"
		if !query[bool](t, primary, waiting) {
			return errNotYet
		}
		return nil
	})
	_, err = holder.Exec(ctx, "COMMIT")
	require.NoError(t, err)
	require.NoError(t, load.Wait())
	require.Equal(t, rows, query[int](t, primary, "SELECT count(*)::int FROM bulk"))
}

// pauseClientNetwork drops the packets between the clients' host and the nodes for the next 2 s. The kernel ends the
// pause, so that a busy machine does not lengthen it.
func pauseClientNetwork(t *testing.T) {
	runShell(t, `nft 'table ip pause {
		set hosts { type ipv4_addr; timeout 2s; elements = { 10.0.0.11, 10.0.0.12, 10.0.0.13 }; }
		chain in { type filter hook input priority 0; ip saddr @hosts drop; }
		chain out { type filter hook output priority 0; ip daddr @hosts drop; }
	}'`)
}

// poolClient is a running program of testdata/pools. It has the workers 0 and 1, which commit one row after another.
// Most of them read a query timeout in seconds from the file "timeout" before each transaction. Afterwards, each prints
// the worker and one of these outcomes:
//
//	committed ID
//	failed ERROR     (before the transaction had begun)
//	aborted ERROR    (in the open transaction)
type poolClient struct {
	role    string
	command []string

	mu       sync.Mutex
	outcomes []poolOutcome
}

type poolOutcome struct {
	at                   time.Time
	worker, kind, detail string
}

type poolClients []*poolClient

// startPools starts the gateways, PgBouncer and all clients, and waits until they commit.
func startPools(c *cluster.Cluster, dir string) poolClients {
	first := c.Nodes[0]
	copyCA(c, dir)
	startGateway(c, dir, gatewayAddress, "--ca", "ca.crt", "--port", "6433", "--port", "6435")
	startGateway(c, dir, "localhost:7433", "--port", "7433:6433")
	bouncer := exec.Command(findPgBouncer(c.T), "--quiet", "pgbouncer.ini")
	bouncer.SysProcAttr = cluster.AsPostgres(c.T)
	startClientProgram(c.T, dir, bouncer)
	dsn := func(flags ...string) string {
		r := runCommand(c, first, slices.Concat([]string{"dsn", "--gateway"}, flags, []string{cluster.Database})...)
		require.NotContains(c.T, r.Out, "?", "the URL has options")
		return strings.TrimSpace(r.Out)
	}
	uri := dsn("--format", "uri")
	const (
		python      = "/usr/bin/python3"
		endToEndURI = "postgresql://localhost:7433/app?sslmode=verify-full&sslrootcert=ca.crt"
		// An exit counts as an error, and a service manager would start the program again.
		restartAfterExit = `while :; do node "$@"; echo 0 failed the program has exited; sleep 1; done`
	)
	pools := poolClients{
		{role: "hikari", command: []string{"java", "-cp", "*:.", "Hikari", dsn("--format", "jdbc")}},
		{role: "pgxpool", command: []string{"./pools", uri, "pgx"}},
		{role: "lib_pq", command: []string{"./pools", uri, "pq"}},
		{role: "node_postgres", command: []string{"node", "node.js", uri}},
		{role: "postgres_js", command: []string{"sh", "-c", restartAfterExit, "sh", "postgresjs.mjs", uri}},
		{role: "drizzle", command: []string{"sh", "-c", restartAfterExit, "sh", "drizzle.mjs", uri}},
		{role: "psycopg", command: []string{python, "pool.py", uri}},
		{role: "django", command: []string{python, "django_requests.py", uri}},
		{role: "pdo", command: []string{"php", "pdo.php", "pgsql:host=localhost;port=6433;dbname=app"}},
		{role: "behind_pgbouncer", command: []string{"node", "node.js", "postgresql://127.0.0.1:7432/app"}},
		{role: readerRole, command: []string{"./pools", dsn("--format", "uri", "--standby"), "reader"}},
		{role: endToEndRole, command: []string{"node", "node.js", endToEndURI}},
	}
	hasWorkers := len(c.State().Groups) > 1
	for _, p := range pools {
		cmd := createClientCommand(c, p.role, p.command)
		if hasWorkers {
			wantExitZero(c.T, first.CLIWithInput("client\n", "citus", "set-password", p.role))
		}
		output, err := cmd.StdoutPipe()
		require.NoError(c.T, err)
		startClientProgram(c.T, dir, cmd)
		go p.recordOutcomes(output)
	}
	pools.waitCommits(c)
	return pools
}

func (p *poolClient) recordOutcomes(output io.Reader) {
	var lastError string
	for lines := bufio.NewScanner(output); lines.Scan(); {
		o := poolOutcome{at: time.Now()}
		worker, rest, _ := strings.Cut(lines.Text(), " ")
		o.worker = worker
		o.kind, o.detail, _ = strings.Cut(rest, " ")
		if o.kind != "committed" && rest != lastError {
			lastError = rest
			fmt.Fprintln(os.Stderr, o.at.Format("15:04:05.000"), p.role, lines.Text())
		}
		p.mu.Lock()
		p.outcomes = append(p.outcomes, o)
		p.mu.Unlock()
	}
}

func (p *poolClient) listOutcomes() []poolOutcome {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.outcomes)
}

func (p *poolClient) listCommittedIDs() (ids []string) {
	for _, o := range p.listOutcomes() {
		if o.kind == "committed" {
			ids = append(ids, o.detail)
		}
	}
	return ids
}

// poolReport is what a client has experienced since some time.
type poolReport struct {
	*poolClient
	commits         map[string]int // The key is the worker.
	longestGap      time.Duration  // longestGap is the longest time between two commits of one worker.
	failed, aborted []string
}

type poolReports []poolReport

func (p *poolClient) summarize(since time.Time) poolReport {
	r := poolReport{poolClient: p, commits: map[string]int{}}
	lastCommit := map[string]time.Time{}
	for _, o := range p.listOutcomes() {
		switch {
		case o.kind == "committed":
			if last, ok := lastCommit[o.worker]; ok && o.at.After(since) {
				r.commits[o.worker]++
				r.longestGap = max(r.longestGap, o.at.Sub(last))
			}
			lastCommit[o.worker] = o.at
		case o.at.Before(since):
		case o.kind == "aborted":
			r.aborted = append(r.aborted, o.detail)
		default:
			r.failed = append(r.failed, o.detail)
		}
	}
	return r
}

func (reports poolReports) wantNoErrors(t *testing.T, exemptRoles ...string) {
	t.Helper()
	for _, r := range reports {
		if errs := slices.Concat(r.failed, r.aborted); len(errs) > 0 && !slices.Contains(exemptRoles, r.role) {
			t.Errorf("%s got errors: %v", r.role, errs)
		}
	}
}

// wantAllRows checks that the primary has every row that has been acknowledged so far.
func (pools poolClients) wantAllRows(t *testing.T, primary *cluster.Node) {
	t.Helper()
	const missing = "SELECT array(SELECT unnest($1::text[]) EXCEPT SELECT id::text FROM commits)"
	for _, p := range pools {
		ids := p.listCommittedIDs()
		lost, err := cluster.Query[[]string](primary, cluster.Database, missing, ids)
		require.NoError(t, err)
		if len(lost) > 0 {
			t.Errorf("%s has lost these acknowledged rows: %v", p.role, lost)
		}
		t.Logf("%s has committed %d rows", p.role, len(ids))
	}
}

// waitCommits waits until every worker has committed several times. Its first commit may have preceded the call.
func (pools poolClients) waitCommits(c *cluster.Cluster) {
	c.T.Helper()
	since := time.Now()
	for _, p := range pools {
		c.Eventually("both workers of "+p.role+" commit", func() error {
			if r := p.summarize(since); min(r.commits["0"], r.commits["1"]) < 5 {
				return fmt.Errorf("the workers have these numbers of commits: %v", r.commits)
			}
			return nil
		})
	}
}

// observe runs the action, waits until all clients commit again, and logs and returns what they have experienced.
func (pools poolClients) observe(c *cluster.Cluster, action func()) (reports poolReports) {
	c.T.Helper()
	since := time.Now()
	action()
	pools.waitCommits(c)
	for _, p := range pools {
		r := p.summarize(since)
		c.T.Logf("%-18s longest gap %4.1f s, %d errors before a transaction, %d in one", r.role,
			r.longestGap.Seconds(), len(r.failed), len(r.aborted))
		reports = append(reports, r)
	}
	return reports
}

// losePower cuts the power of a host. It restores the power when the cluster has adapted and all clients commit again.
func (pools poolClients) losePower(c *cluster.Cluster, n *cluster.Node) poolReports {
	reports := pools.observe(c, func() {
		silenceHost(c, n)
		n.PowerOff()
		c.WaitPrimary(0, n)
		c.WaitHealthy()
	})
	bootHost(c, n)
	return reports
}

// rebootAll reboots one host after another. It starts with the primary, so that the sessions move more than once. Only
// the client without --ca may get errors, and none in an open transaction.
func (pools poolClients) rebootAll(c *cluster.Cluster) {
	primary := c.WaitPrimary(0)
	reports := pools.observe(c, func() {
		for _, n := range append([]*cluster.Node{primary}, others(c.Nodes, primary)...) {
			fmt.Fprintln(os.Stderr, time.Now().Format("15:04:05.000"), "rebooting", n.Name)
			n.Interrupt()
			waitNoProcesses(c, n)
			if c.Hosts != nil {
				silenceHost(c, n)
			}
			pools.waitCommits(c)
			bootHost(c, n)
		}
	})
	reports.wantNoErrors(c.T, endToEndRole)
	for _, r := range reports {
		if r.role == endToEndRole && len(r.aborted) > 0 {
			c.T.Errorf("%s got errors in open transactions: %v", r.role, r.aborted)
		}
	}
}

// bootHost ends the effect of silenceHost, starts the node, and waits until the cluster is healthy.
func bootHost(c *cluster.Cluster, n *cluster.Node) {
	if c.Hosts != nil {
		runShell(c.T, "ip netns exec "+findHostName(c, n)+" nft delete table inet lost")
	}
	n.Start()
	c.WaitHealthy()
}
