package e2e

import (
	"bufio"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// client is a program that is configured with all hosts of a group, like an application, and inserts numbers into its
// own table.
type client struct {
	name     string // also the name of its table
	probe    string // a command that fails if the client is not installed
	packages string // the Debian packages that provide the client
	command  []string
	hosts    func(addrs []string) string // builds the connection string
}

const libpqOptions = "user=app_client password=client dbname=app sslmode=require " +
	"target_session_attrs=read-write connect_timeout=2"

func libpq(addrs []string) string {
	var hosts, ports []string
	for _, a := range addrs {
		host, port, _ := strings.Cut(a, ":")
		hosts, ports = append(hosts, host), append(ports, port)
	}
	return fmt.Sprintf("host=%s port=%s %s", strings.Join(hosts, ","), strings.Join(ports, ","), libpqOptions)
}

var clients = []client{
	{
		name:     "psql",
		probe:    "command -v psql",
		packages: "postgresql-client",
		command:  []string{"bash", "testdata/clients/psql.sh"},
		hosts:    libpq,
	},
	{
		name:     "psycopg",
		probe:    "/usr/bin/python3 -c 'import psycopg2'",
		packages: "python3-psycopg2",
		command:  []string{"/usr/bin/python3", "testdata/clients/psycopg.py"},
		hosts:    libpq,
	},
	{
		name:     "jdbc",
		probe:    "command -v javac && ls /usr/share/java/postgresql.jar",
		packages: "default-jdk-headless, libpostgresql-jdbc-java",
		command:  []string{"java", "-cp", "/usr/share/java/postgresql.jar", "testdata/clients/Jdbc.java"},
		hosts: func(addrs []string) string {
			return "jdbc:postgresql://" + strings.Join(addrs, ",") + "/app?user=app_client&password=client" +
				"&sslmode=require&targetServerType=primary&connectTimeout=2&socketTimeout=5"
		},
	},
}

// clientResults collects the results that a client has printed.
type clientResults struct {
	client
	mu     sync.Mutex
	acked  []string       // the acknowledged numbers
	others map[string]int // counts errors by code and text, without their variable parts
}

// start runs the client until the test ends.
func (x client) start(t *testing.T, addrs []string) *clientResults {
	t.Helper()
	a := &clientResults{client: x, others: map[string]int{}}
	cmd := exec.Command(x.command[0], append(x.command[1:], x.hosts(addrs))...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.StdoutPipe()
	if err == nil {
		cmd.Stderr = os.Stderr
		err = cmd.Start()
	}
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			a.mu.Lock()
			if n, ok := strings.CutPrefix(lines.Text(), "ok "); ok {
				a.acked = append(a.acked, n)
			} else {
				a.others[lines.Text()]++
			}
			a.mu.Unlock()
		}
	}()
	t.Cleanup(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); <-done; _ = cmd.Wait() })
	return a
}

func (a *clientResults) count() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.acked)
}

// TestClients checks that a client that lists all hosts reaches the primary whenever there is one, with every library
// and whatever the state of the other nodes.
func TestClients(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	w := c.Write(0)
	var all []*clientResults
	for _, x := range clients {
		if exec.Command("bash", "-c", x.probe).Run() != nil {
			t.Run(x.name, func(t *testing.T) { t.Skipf("needs %s", x.packages) })
			continue
		}
		c.WaitPrimary(0).Exec(cluster.Database, "CREATE TABLE "+x.name+" (n bigint)",
			"GRANT ALL ON "+x.name+" TO app_client")
		var addrs []string
		for _, n := range nodes {
			addrs = append(addrs, n.PG())
		}
		all = append(all, x.start(t, addrs))
	}
	served := func(t *testing.T, when string) {
		t.Helper()
		for _, a := range all {
			before := a.count()
			c.Eventually(a.name+" reaches the primary "+when, func() error {
				if a.count() < before+2 { // One write may already have been in progress.
					return fmt.Errorf("%d numbers", a.count())
				}
				return nil
			})
		}
	}
	served(t, "at first")
	for _, x := range []struct {
		what string
		do   func(t *testing.T)
	}{
		{"failover and rejoin", func(*testing.T) { failOverAndWrite(c) }},
		{"switchover", func(t *testing.T) { mustRun(t, nodes[0], "switchover", "--group", "0", "--yes") }},
		{"rewind", func(*testing.T) {
			p := c.WaitPrimary(0)
			p.FreezeSenders()
			const emit = "SELECT pg_logical_emit_message(false, 'test', 'only here')::text"
			_, err := cluster.Query[string](p, "postgres", emit)
			require.NoError(t, err)
			p.PowerOff()
			c.WaitPrimary(0, p)
			p.Start()
		}},
		{"a frozen agent of the primary", func(t *testing.T) {
			p := c.WaitPrimary(0)
			p.Freeze(cluster.Agent)
			c.WaitPrimary(0, p)
			served(t, "while the former primary is frozen")
			p.Thaw(cluster.Agent)
		}},
		{"a frozen agent of a standby", func(t *testing.T) {
			s := others(nodes, c.WaitPrimary(0))[0]
			s.Freeze(cluster.Agent)
			served(t, "while the standby's agent is frozen")
			s.Thaw(cluster.Agent)
		}},
	} {
		c.Run(x.what, func(t *testing.T) {
			x.do(t)
			served(t, "afterwards")
			c.WaitHealthy()
			w.WaitAck()
		})
	}
	for _, a := range all {
		a.check(t, c.WaitPrimary(0))
	}
	w.Check()
}

// check logs the client's errors. It fails the test if an access rule rejected the client, or if an acknowledged number
// is missing.
func (a *clientResults) check(t *testing.T, p *cluster.Node) {
	t.Helper()
	a.mu.Lock()
	acked, others := slices.Clone(a.acked), maps.Clone(a.others)
	a.mu.Unlock()
	t.Logf("%s: %d numbers acknowledged", a.name, len(acked))
	for text, n := range others {
		t.Logf("%s: %d times %s", a.name, n, text)
		if strings.Contains(text, "28000") || strings.Contains(text, "pg_hba.conf") {
			t.Errorf("a server rejected %s, so libpq tries no other host: %s", a.name, text)
		}
	}
	present, err := cluster.Query[int](p, cluster.Database,
		"SELECT count(DISTINCT n)::int FROM "+a.name+" WHERE n = ANY($1::text[]::bigint[])", acked)
	if err != nil || present != len(acked) {
		t.Errorf("%s: %d of %d acknowledged numbers are there, %v", a.name, present, len(acked), err)
	}
}
