package e2e

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

const (
	proxyPassword  = "password-of-the-shop"
	createShopRole = "CREATE ROLE shop LOGIN PASSWORD '" + proxyPassword + "'"
)

// startMovingCluster starts n1 and its standbys with proxies in the mode move. The lease outlasts an agent's restart.
func startMovingCluster(c *cluster.Cluster, standbys ...string) *cluster.Cluster {
	c.Proxy, c.Flags = true, append(c.Flags, "--proxy-mode", "move")
	c.Bootstrap("n1", "--ttl", "30s")
	c.Join(0, standbys...)
	c.WaitHealthy()
	c.WaitPrimary(0).Exec("app", createShopRole, "CREATE TABLE writes (id int, client text)",
		"GRANT ALL ON writes TO shop")
	return c
}

func buildProxyURL(via *cluster.Node, user string) string {
	return fmt.Sprintf("postgresql://%s/app?user=%s&password=%s&sslmode=require&channel_binding=require",
		via.ToCoordinator(), user, proxyPassword)
}

func openShopSession(t *testing.T, via *cluster.Node, sql string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), buildProxyURL(via, "shop"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(context.WithoutCancel(t.Context())) })
	wantSQLState(t, conn, sql, "")
	return conn
}

// wantSQLState runs a statement. An empty state stands for success.
func wantSQLState(t *testing.T, conn *pgx.Conn, sql, state string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql); !hasSQLState(err, state) {
		t.Fatalf("%s: got %v, want SQLSTATE %q", sql, err, state)
	}
}

func hasSQLState(err error, state string) bool {
	failure, isFromServer := errors.AsType[*pgconn.PgError](err)
	return isFromServer && failure.Code == state || err == nil && state == ""
}

func restartCoordinator(c *cluster.Cluster) {
	runCommand(c, c.Nodes[0], "restart", "--group", "0", "--role", "primary", "--yes")
}

func TestProxyMovesSessions(t *testing.T) {
	t.Parallel()
	c := startMovingCluster(cluster.New(t), "n2")
	entry := c.Nodes[0]
	all := drivers{startPgx(t, entry, "n1"), startPgx(t, c.Nodes[1], "n2")}
	listener := openShopSession(t, entry, "LISTEN orders")
	for _, command := range []string{"switchover", "restart"} {
		r := runCommand(c, entry, command, "--dry-run")
		if !strings.Contains(r.Out+r.Err, fmt.Sprintf("Would end: process %d ", listener.PgConn().PID())) {
			t.Errorf("%s --dry-run does not name the listening session: %+v", command, r)
		}
	}
	for _, command := range []string{"switchover", "restart"} { // Without an answer, the question changes nothing.
		wantRefusal(t, entry.CLI(command), fmt.Sprintf("Would end: process %d ", listener.PgConn().PID()))
	}
	wantSQLState(t, listener, "SELECT 1", "")
	r := runCommand(c, entry, "switchover", "--yes")
	if strings.Count(r.Out, "Ended: ") != 1 || !strings.Contains(r.Out, "it uses LISTEN") {
		t.Errorf("the switchover must name exactly the listening session:\n%s", r.Out)
	}
	wantSQLState(t, listener, "SELECT 1", "57P01")
	waitOutput(c, fmt.Sprintf(`process %d (user "shop"`, listener.PgConn().PID()),
		func() cluster.Result { return entry.CLI("history") })
	all.waitWrites(c)
	entry.Stop()
	entry.Start()
	all.waitWrites(c)
	restartCoordinator(c)
	all.waitWrites(c)
	all.stopAndCheck(c)
	c.Run("advisory locks", func(t *testing.T) { checkAdvisoryLockHolders(t, c) })
	c.Run("roles that need a certificate", func(t *testing.T) { checkCertificateRolesRefused(t, c) })
	c.Run("tracing a client", func(t *testing.T) { checkClientIsTraced(t, c) })
	c.Run("privileges of the process", func(t *testing.T) { checkProxyPrivileges(t, entry) })
}

func TestProxyMovesSessionsDespiteFaults(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := startMovingCluster(cluster.New(t), "n2", "n3")
	var all drivers
	for _, n := range c.Nodes {
		all = append(all, startPgx(t, n, n.Name))
	}
	run := func(name string, check func(*testing.T, *cluster.Cluster)) {
		c.Run(name, func(t *testing.T) { check(t, c); all.waitWrites(c) })
	}
	run("agent killed, reloaded and upgraded", replaceAgentOfPrimary)
	run("login before the pause", checkLoginPrecedesShutdown)
	run("cancel through another proxy", checkCancelThroughOtherProxy)
	run("transaction past the limit", checkLongTransactionEnds)
	run("thread with two connections", checkTwoConnectionsMove)
	run("leader dies in the hold", checkLeaderDiesInHold)
	run("no key in logs", checkNoKeyIsLogged)
	all.stopAndCheck(c)
	c.Run("login before the pause of a stopping primary", func(t *testing.T) { checkStopPreparesSessions(t, c) })
	c.Run("proxy frozen", func(t *testing.T) { checkFrozenProxyIsReplaced(t, c) })
	c.Run("proxy killed", func(t *testing.T) {
		for _, n := range c.Nodes {
			c.Eventually("a retired proxy without sessions exits", func() error { return checkProxyCount(n, 1) })
			n.Kill9(cluster.Proxy)
			openShopSession(t, n, "SELECT 1") // The port stays open until the next process accepts the client.
		}
		c.Nodes[0].Interrupt()
		c.Nodes[1].PowerOff()
		for _, n := range c.Nodes[:2] {
			c.Eventually("the proxy ends with its node", func() error { return checkProxyCount(n, 0) })
		}
	})
}

func checkProxyCount(n *cluster.Node, want int) error {
	if all := strings.Join(n.Processes(), "\n"); strings.Count(all, " proxy --socket") != want {
		return fmt.Errorf("want %d proxy processes among:\n%s", want, all)
	}
	return nil
}

// replaceAgentOfPrimary leaves the node's sessions in a retired process, for the later switchovers.
func replaceAgentOfPrimary(t *testing.T, c *cluster.Cluster) {
	p := c.WaitPrimary(0)
	p.Kill9(cluster.Agent)
	openShopSession(t, p, "SELECT 1")
	p.Start()
	c.WaitHealthy()
	starts := strings.Count(p.Log(), "node started")
	p.Signal(cluster.Agent, syscall.SIGHUP)
	c.Eventually("the reloaded agent keeps the proxy", func() error {
		if strings.Count(p.Log(), "node started") == starts {
			return errNotYet
		}
		return checkProxyCount(p, 1)
	})
	c.WaitHealthy()
	upgraded := filepath.Join(c.Dir, "matriarch")
	out, err := exec.Command("cp", "-p", c.Bin, upgraded).CombinedOutput()
	require.NoError(t, err, "%s", out)
	p.Stop()
	p.UseBinary(upgraded)
	p.Start()
	c.Eventually("the upgraded agent starts a second proxy", func() error { return checkProxyCount(p, 2) })
	openShopSession(t, p, "SELECT 1")
}

func checkFrozenProxyIsReplaced(t *testing.T, c *cluster.Cluster) {
	n := c.Nodes[1]
	for _, reloads := range []bool{false, true} {
		openShopSession(t, n, "SELECT pg_advisory_lock(7)")
		n.Signal(cluster.Proxy, syscall.SIGSTOP)
		if reloads {
			n.Signal(cluster.Agent, syscall.SIGHUP)
		} else if r := n.CLI("switchover", "--dry-run"); !strings.Contains(r.Out+r.Err, "No report from the proxy") {
			t.Errorf("the dry run does not mention the frozen proxy: %+v", r)
		}
		waitQueryResult(c, c.WaitPrimary(0), "app", "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'", 0)
		c.WaitHealthy()
	}
	openShopSession(t, n, "SELECT 1")
}

// checkAdvisoryLockHolders checks that a session which works under an advisory lock blocks a switchover, and that it no
// longer does so when it is idle.
func checkAdvisoryLockHolders(t *testing.T, c *cluster.Cluster) {
	c.WaitHealthy()
	primary := c.WaitPrimary(0)
	holder := openShopSession(t, primary, "SELECT pg_advisory_lock(1)")
	process := fmt.Sprintf("process %d ", holder.PgConn().PID())
	// The holder works until the row exists. Unlike a series of statements, this never looks idle on a busy machine.
	work := holder.PgConn().Exec(t.Context(), `DO $$BEGIN
		WHILE NOT EXISTS (SELECT FROM writes WHERE client = 'migrated') LOOP PERFORM pg_sleep(0.1); END LOOP; END$$`)
	r := primary.CLI("switchover", "--yes")
	wantRefusal(t, r, "under an advisory lock")
	require.Contains(t, r.Err, "as a migration does: "+process)
	primary.Exec("app", "INSERT INTO writes VALUES (0, 'migrated')")
	require.NoError(t, work.Close())

	waitNoOperation(c, 0)
	require.Contains(t, runCommand(c, primary, "switchover", "--yes").Out, "Ended: "+process)
	wantSQLState(t, holder, "SELECT 1", "57P01")
	c.WaitHealthy()
}

func checkCertificateRolesRefused(t *testing.T, c *cluster.Cluster) {
	for _, role := range []string{"postgres", "matriarch_manager"} {
		for _, n := range c.Nodes {
			_, err := pgx.Connect(t.Context(), strings.TrimSuffix(buildProxyURL(n, role), "&channel_binding=require"))
			if !hasSQLState(err, "28000") {
				t.Errorf("PostgreSQL did not refuse %s through %s: %v", role, n.Name, err)
			}
		}
	}
}

func checkClientIsTraced(t *testing.T, c *cluster.Cluster) {
	via := c.Nodes[1]
	conn := openShopSession(t, via, "SELECT 1").PgConn()
	row := fmt.Sprintf(`%s +%s +%s +%d `, conn.Conn().LocalAddr(), via.Name, c.WaitPrimary(0).Name, conn.PID())
	if r := c.Nodes[0].CLI("sessions"); r.Code != 0 || !regexp.MustCompile(row).MatchString(r.Out) {
		t.Errorf("no row matches %s: %+v", row, r)
	}
	_, err := pgx.Connect(t.Context(), strings.Replace(buildProxyURL(via, "shop"), proxyPassword, "wrong", 1))
	logged := regexp.MustCompile(`a login through the proxy was refused.*"client":"127\.[^"]+","user":"shop"`)
	if !hasSQLState(err, "28P01") || !logged.MatchString(via.Log()) {
		t.Errorf("the proxy's log is missing the refused login: %v", err)
	}
}

func checkProxyPrivileges(t *testing.T, n *cluster.Node) {
	if os.Geteuid() != 0 {
		t.Skip("only root can inspect a process that is not dumpable")
	}
	dir := fmt.Sprint("/proc/", n.PID(cluster.Proxy))
	status, _ := os.ReadFile(dir + "/status")
	for _, line := range []string{
		`Uid:(\t[1-9]\d*){4}`, `Gid:(\t[1-9]\d*){4}`, `Groups:\s*`, `CapPrm:\t0+`, `NoNewPrivs:\t1`, `Seccomp:\t2`,
	} {
		if !regexp.MustCompile("(?m)^" + line + "$").Match(status) {
			t.Errorf("no line matches %s in:\n%s", line, status)
		}
	}
	var owner, memory syscall.Stat_t
	if err := errors.Join(syscall.Stat(dir, &owner), syscall.Stat(dir+"/mem", &memory)); err != nil || memory.Uid != 0 {
		t.Errorf("the process is dumpable: its memory belongs to user %d (%v)", memory.Uid, err)
	}
	allowed := regexp.MustCompile(`^(socket:|pipe:|anon_inode:\[event|/dev/null|/sys/fs/cgroup/)`)
	descriptors, _ := filepath.Glob(dir + "/fd/*")
	for _, fd := range descriptors {
		if target, err := os.Readlink(fd); err == nil && target != n.LogFile() && !allowed.MatchString(target) {
			t.Errorf("the process has %s open", target)
		}
	}
	files, _ := filepath.Glob(n.Dir + "/*")
	nested, _ := filepath.Glob(n.Dir + "/*/*")
	keys, _ := filepath.Glob(n.Dir + "/pg/tls/*.key")
	passwords, _ := filepath.Glob(n.Dir + "/pg/pass/*")
	cmd := exec.Command("sh", "-c", `for f; do if [ -f "$f" -a -r "$f" ]; then echo "$f"; fi; done`, "sh")
	cmd.Args, cmd.Dir = slices.Concat(cmd.Args, files, nested, keys, passwords), "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}}
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("the proxy's account can read (%v):\n%s", err, out)
	}
}

func checkCancelThroughOtherProxy(t *testing.T, c *cluster.Cluster) {
	conn := openShopSession(t, c.Nodes[0], "SELECT 1")
	key := pgproto3.CancelRequest{ProcessID: conn.PgConn().PID(), SecretKey: conn.PgConn().SecretKey()}
	switchOver(c, c.Nodes[0], "--yes")
	result := conn.PgConn().Exec(t.Context(), "SELECT pg_sleep(180)")
	waitQueryResult(c, c.WaitPrimary(0), "app", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", 1)
	other, err := net.Dial("tcp", c.Nodes[1].ToCoordinator())
	require.NoError(t, err)
	defer other.Close()
	packet, _ := key.Encode(nil)
	_, err = other.Write(packet)
	require.NoError(t, err)
	if err := result.Close(); !hasSQLState(err, "57014") {
		t.Errorf("the query was not canceled: %v", err)
	}
	_, _ = other.Read(packet) // The proxy closes the connection when the request is complete.
	wantSQLState(t, conn, "SELECT 1", "")
}

func checkLoginPrecedesShutdown(t *testing.T, c *cluster.Cluster) {
	former, conn := c.WaitPrimary(0), openShopSession(t, c.Nodes[0], "SELECT 1")
	switchOver(c, c.Nodes[0], "--yes")
	c.WaitHealthy()
	var isEarlier bool
	err := conn.QueryRow(t.Context(), "SELECT backend_start < $1 FROM pg_stat_activity WHERE pid = pg_backend_pid()",
		query[string](t, former, "SELECT pg_postmaster_start_time()::text")).Scan(&isEarlier)
	if err != nil || !isEarlier {
		t.Errorf("the session's backend is younger than the restarted former primary: %v", err)
	}
}

// checkStopPreparesSessions delays the pause with an open transaction.
func checkStopPreparesSessions(t *testing.T, c *cluster.Cluster) {
	c.WaitHealthy()
	former := c.WaitPrimary(0)
	standbys := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == former })
	conn := openShopSession(t, standbys[0], "BEGIN")
	former.Signal(cluster.Agent, syscall.SIGINT)
	c.Eventually("the session has logged in to the candidate", func() error {
		for _, n := range standbys {
			if query[int](t, n, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop'") > 0 {
				return nil
			}
		}
		return errNotYet
	})
	wantSQLState(t, conn, "COMMIT", "")
	require.Zero(t, former.WaitExit())
	wantSQLState(t, conn, "SELECT 1", "")
	former.Start()
	c.WaitHealthy()
}

func checkLongTransactionEnds(t *testing.T, c *cluster.Cluster) {
	conn := openShopSession(t, c.Nodes[0], "BEGIN; INSERT INTO writes VALUES (0, 'uncommitted')")
	switchOver(c, c.Nodes[0], "--yes")
	wantSQLState(t, conn, "COMMIT", "57P01")
	waitQueryResult(c, c.WaitPrimary(0), "app", "SELECT count(*) FROM writes WHERE client = 'uncommitted'", 0)
}

// countUnprobed counts the sessions whose last query is markerQuery. The proxy's probe replaces that query.
const (
	markerQuery   = "SELECT 1 AS marker"
	countUnprobed = "SELECT count(*) FROM pg_stat_activity WHERE query = '" + markerQuery + "'"
)

func beginSwitchover(via *cluster.Node) <-chan cluster.Result {
	result := make(chan cluster.Result, 1)
	go func() { result <- via.CLI("switchover", "--yes") }()
	return result
}

// checkTwoConnectionsMove commits a transaction only after a query on a second session, which the proxy holds.
func checkTwoConnectionsMove(t *testing.T, c *cluster.Cluster) {
	mustRun(t, c.Nodes[0], "config", "set", "pause_lock_timeout=30s")
	outer, inner := openShopSession(t, c.Nodes[0], "SELECT 1"), openShopSession(t, c.Nodes[1], markerQuery)
	result := beginSwitchover(c.Nodes[0])
	for unprobed := 1; unprobed == 1 && len(result) == 0; {
		wantSQLState(t, outer, "BEGIN; SELECT pg_sleep(0.1)", "")
		require.NoError(t, outer.QueryRow(t.Context(), countUnprobed).Scan(&unprobed))
		wantSQLState(t, inner, markerQuery, "")
		wantSQLState(t, outer, "COMMIT", "")
	}
	wantExitZero(t, <-result)
	wantSQLState(t, outer, "SELECT 1", "")
	wantSQLState(t, inner, "SELECT 1", "")
}

// checkLeaderDiesInHold prolongs the hold with a frozen backend, which does not answer the proxy's probe.
func checkLeaderDiesInHold(t *testing.T, c *cluster.Cluster) {
	if c.Leader() == c.WaitPrimary(0) {
		switchOver(c, c.Nodes[0], "--yes")
		c.WaitHealthy()
	}
	p, leader := c.WaitPrimary(0), c.Leader()
	held, frozen := openShopSession(t, p, markerQuery), openShopSession(t, leader, "SELECT 1")
	require.NoError(t, syscall.Kill(int(frozen.PgConn().PID()), syscall.SIGSTOP))
	agent := leader.PID(cluster.Agent) // On a busy machine, the search for a process can outlast the hold.
	result := beginSwitchover(p)
	waitQueryResult(c, p, "app", countUnprobed, 0)
	require.NoError(t, errors.Join(syscall.Kill(agent, syscall.SIGKILL),
		syscall.Kill(int(frozen.PgConn().PID()), syscall.SIGCONT)))
	leader.WaitExit()
	leader.Start()
	t.Logf("the switchover: %+v", <-result)
	waitNoOperation(c, 0)
	for _, conn := range []*pgx.Conn{held, frozen} {
		var pid uint32
		err := conn.QueryRow(t.Context(), "SELECT pg_backend_pid()").Scan(&pid)
		if err != nil || c.WaitPrimary(0) == p && pid != conn.PgConn().PID() {
			t.Errorf("the session of backend %d has backend %d: %v", conn.PgConn().PID(), pid, err)
		}
	}
}

func checkNoKeyIsLogged(t *testing.T, c *cluster.Cluster) {
	verifier := query[string](t, c.WaitPrimary(0), "SELECT rolpassword FROM pg_authid WHERE rolname = 'shop'")
	fields := regexp.MustCompile(`[$:]`).Split(verifier, -1) // method, iterations, salt, StoredKey, ServerKey
	decode := func(text string) []byte { raw, _ := base64.StdEncoding.DecodeString(text); return raw }
	salted, _ := pbkdf2.Key(sha256.New, proxyPassword, decode(fields[2]), 4096, sha256.Size)
	clientKey := hmac.New(sha256.New, salted)
	clientKey.Write([]byte("Client Key"))
	if stored := sha256.Sum256(clientKey.Sum(nil)); !hmac.Equal(stored[:], decode(fields[3])) {
		t.Fatal("the test has derived a wrong ClientKey")
	}
	secrets := []string{proxyPassword, "PRIVATE KEY"}
	for _, key := range [][]byte{clientKey.Sum(nil), decode(fields[3]), decode(fields[4])} {
		secrets = append(secrets, string(key), hex.EncodeToString(key), base64.StdEncoding.EncodeToString(key),
			fmt.Sprint(key), strings.ReplaceAll(fmt.Sprint(key), " ", ",")) //nolint:staticcheck // on purpose
	}
	archive := filepath.Join(t.TempDir(), "support.tar.gz")
	mustRun(t, c.Nodes[0], "support-bundle", archive)
	files, err := harness.Unpack(archive)
	require.NoError(t, err)
	for _, n := range c.Nodes {
		files[n.LogFile()] = n.Log()
	}
	for name, text := range files {
		for _, secret := range secrets {
			if strings.Contains(text, secret) {
				t.Errorf("%s contains %q", name, secret)
			}
		}
	}
}
