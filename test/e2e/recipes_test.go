package e2e

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestDriverRecipes checks that each recipe of docs/guide/without-gateway.md commits again after the silent loss of its
// host, both with a query in flight and with a query that it sends after the loss.
func TestDriverRecipes(t *testing.T) {
	full.Only(t)
	const probe = "type haproxy nft; /usr/bin/python3 -c 'import psycopg2'"
	if out, err := exec.Command("bash", "-ec", probe).CombinedOutput(); err != nil {
		t.Skipf("needs the drivers that `deploy/deps.sh full` installs: %s", out)
	}
	t.Parallel()
	if !cluster.InNamespaces(t) {
		return
	}
	bouncer := findPgBouncer(t)
	c := startGuideCluster(t)
	first := c.Nodes[0]
	first.Exec(cluster.Database, "CREATE TABLE commits (client name)", "GRANT ALL ON commits TO PUBLIC")
	dir := writeRecipes(t)
	busy, idle := startRecipeClients(c, dir, bouncer)
	for i := range busy {
		busy[i].insert(t)
		busy[i].waitCommit(c)
		idle[i].insert(t)
		idle[i].waitCommit(c)
	}

	// This lock keeps the queries of the busy clients in flight. The next primary does not have it.
	holder, err := first.Connect(t.Context(), cluster.Database)
	require.NoError(t, err)
	defer holder.Close(t.Context())
	_, err = holder.Exec(t.Context(), "BEGIN; LOCK commits IN SHARE MODE")
	require.NoError(t, err)
	for _, x := range busy {
		x.insert(t)
	}
	c.Eventually("the queries have waited for longer than TCP delays an acknowledgement", func() error {
		const waiting = "SELECT count(*)::int FROM pg_locks WHERE waitstart < now() - interval '200 ms'"
		if query[int](t, first, waiting) < len(busy) {
			return errNotYet
		}
		return nil
	})
	// On a busy machine, a client's login may have timed out on the first host.
	t.Log("clients of other hosts:", query[[]string](t, first, "SELECT array_agg(usename::text) FROM pg_stat_activity "+
		"WHERE usename ~ '_(busy|idle)$' AND client_addr IN ('10.0.0.12', '10.0.0.13')"))

	silenceHost(c, first)
	lost := time.Now()
	for _, x := range idle {
		x.insert(t)
	}
	first.PowerOff()
	for i := range busy {
		logDuration(t, busy[i].role, busy[i].waitCommit(c).Sub(lost))
		logDuration(t, idle[i].role, idle[i].waitCommit(c).Sub(lost))
	}
	const committedTwice = "SELECT count(*)::int FROM (SELECT FROM commits GROUP BY client HAVING count(*) > 1) AS c"
	if got, want := query[int](t, c.WaitPrimary(0, first), committedTwice), len(busy)+len(idle); got != want {
		t.Errorf("the new primary has both rows of %d clients, want %d", got, want)
	}
}

// startGuideCluster starts three hosts with the addresses of the guide's examples, and with the default lease. The
// clients' host has fixed ARP entries, because a failed ARP request would show it that a host is lost.
func startGuideCluster(t *testing.T, flags ...string) *cluster.Cluster {
	t.Helper()
	runShell(t, network{
		bridgeScript: "ip addr add 10.0.0.254/24 dev br0",
		hostScript: formatWithHostNumber(`h addr add 10.0.0.1%[1]d/24 dev eth0
			h link set eth0 address 02:00:00:00:00:0%[1]d
			ip neigh replace 10.0.0.1%[1]d lladdr 02:00:00:00:00:0%[1]d dev br0 nud permanent`),
	}.script())
	c := cluster.New(t)
	c.UsesDefaultProxy = true
	c.Flags = append(c.Flags, flags...)
	for i := 1; i <= 3; i++ {
		c.Hosts = append(c.Hosts, cluster.Host{Name: fmt.Sprintf("h%d", i), Address: fmt.Sprintf("10.0.0.1%d", i)})
	}
	c.Bootstrap("db1", "--ttl", "20s")
	c.Join(0, "db2", "db3")
	c.WaitHealthy()
	return c
}

// silenceHost drops all packets of a node's host.
func silenceHost(c *cluster.Cluster, n *cluster.Node) {
	runShell(c.T, "ip netns exec "+findHostName(c, n)+` nft 'table inet lost {
		chain in { type filter hook input priority 0; policy drop; }
		chain out { type filter hook output priority 0; policy drop; }
	}'`)
}

func findHostName(c *cluster.Cluster, n *cluster.Node) string {
	return c.Hosts[slices.Index(c.Nodes, n)].Name
}

// writeRecipes writes configuration files from the guide's code blocks, and returns their directory.
func writeRecipes(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/guide/without-gateway.md")
	require.NoError(t, err)
	dir := pgtest.CopyFromCheckout(t, "testdata/recipes")
	for language, name := range map[string]string{"haproxy": "haproxy.cfg", "ini": "pgbouncer.ini"} {
		_, rest, _ := strings.Cut(string(page), "```"+language+"\n")
		recipe, _, ok := strings.Cut(rest, "```")
		template, err := os.ReadFile(filepath.Join(dir, name))
		require.True(t, ok, "found no code block or no template for %s", name)
		require.NoError(t, err, name)
		text := strings.Replace(string(template), "The test inserts the recipe here.", "\n"+recipe, 1)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

// startRecipeClients starts HAProxy, PgBouncer and two clients for each recipe.
func startRecipeClients(c *cluster.Cluster, dir, bouncer string) (busy, idle []*recipeClient) {
	pool := exec.Command(bouncer, "pgbouncer.ini")
	pool.SysProcAttr = cluster.AsPostgres(c.T)
	startClientProgram(c.T, dir, pool)
	startClientProgram(c.T, dir, exec.Command("haproxy", "-n", "100", "-f", "haproxy.cfg"))
	dsn := func(format string) string {
		return strings.TrimSpace(c.Nodes[0].CLI("dsn", "--format", format, cluster.Database).Out)
	}
	const python = "/usr/bin/python3"
	for name, command := range map[string][]string{
		"keywords":  {python, "libpq.py", dsn("keywords")},
		"uri":       {python, "libpq.py", dsn("uri")},
		"haproxy":   {python, "libpq.py", "host=127.0.0.1 port=5000 sslmode=require"},
		"pgbouncer": {python, "libpq.py", "host=127.0.0.1 port=6432"},
	} {
		busy = append(busy, startRecipeClient(c, dir, name+"_busy", command))
		idle = append(idle, startRecipeClient(c, dir, name+"_idle", command))
	}
	return busy, idle
}

// createClientCommand creates a role, and returns a command that has the role's credentials in its environment.
func createClientCommand(c *cluster.Cluster, role string, command []string) *exec.Cmd {
	c.Nodes[0].Exec(cluster.Database, "CREATE USER "+role+" PASSWORD 'client'")
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "PGUSER="+role, "PGPASSWORD=client", "PGDATABASE="+cluster.Database)
	return cmd
}

// startClientProgram runs a program in dir until the test ends.
func startClientProgram(t *testing.T, dir string, cmd *exec.Cmd) {
	t.Helper()
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
}

// recipeClient is a running program of testdata/recipes. Each client has a role of its own, so that PgBouncer gives it
// a new pool, which starts with the first host.
type recipeClient struct {
	role    string
	input   io.Writer
	commits chan time.Time
}

func startRecipeClient(c *cluster.Cluster, dir, role string, command []string) *recipeClient {
	cmd := createClientCommand(c, role, command)
	input, err := cmd.StdinPipe()
	require.NoError(c.T, err)
	output, err := cmd.StdoutPipe()
	require.NoError(c.T, err)
	startClientProgram(c.T, dir, cmd)
	x := &recipeClient{role: role, input: input, commits: make(chan time.Time, 1)}
	go func() {
		var lastError string
		for lines := bufio.NewScanner(output); lines.Scan(); {
			if lines.Text() == "ok" {
				x.commits <- time.Now()
			} else if lines.Text() != lastError {
				lastError = lines.Text()
				fmt.Fprintf(os.Stderr, "%s: %s\n", role, lastError)
			}
		}
	}()
	return x
}

// insert asks the client to insert a row, and does not wait.
func (x *recipeClient) insert(t *testing.T) {
	t.Helper()
	if _, err := fmt.Fprintln(x.input, "INSERT INTO commits VALUES (current_user)"); err != nil {
		t.Fatalf("%s: %v", x.role, err)
	}
}

// waitCommit waits until the client's insert has committed, and returns the time of the commit.
func (x *recipeClient) waitCommit(c *cluster.Cluster) time.Time {
	c.Eventually(x.role+" commits", func() error {
		if len(x.commits) == 0 {
			return errNotYet
		}
		return nil
	})
	return <-x.commits
}
