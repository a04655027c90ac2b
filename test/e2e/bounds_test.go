package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/citusops"
	"matriarch/internal/ops/admin"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
	"matriarch/transport"
)

// logInUser adds a user, and returns the user's command line and a client for raw calls.
func logInUser(t *testing.T, n *cluster.Node, role string) (func(...string) cluster.Result, *transport.Client) {
	t.Helper()
	home := t.TempDir()
	cli := cluster.Laptop(t, home)
	login, _, _ := strings.Cut(n.CLI("user", "add", role, "--role", role).Out, "\n")
	if r := cli(strings.Fields(login)[1:]...); r.Code != 0 {
		t.Fatalf("login: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	var saved struct {
		ClusterID string `json:"cluster_id"`
		CAs, Key  string
	}
	data, err := os.ReadFile(filepath.Join(home, ".config/matriarch/default.json"))
	err = errors.Join(err, json.Unmarshal(data, &saved))
	require.NoError(t, err)
	key, err := transport.LoadUserKey([]byte(saved.Key))
	require.NoError(t, err)
	client := transport.NewUserClient(&transport.UserDialer{
		Network: transport.TCP{}, ClusterID: saved.ClusterID, Key: key, CAs: []byte(saved.CAs),
	})
	t.Cleanup(client.Close)
	return cli, client
}

func TestViewerIsBounded(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	primary := c.Bootstrap("c1")
	c.Join(0, "c2")
	c.WaitHealthy()
	waitMetadataInSync(c, primary)
	viewerCLI, viewer := logInUser(t, primary, "viewer")
	operatorCLI, _ := logInUser(t, primary, "operator")

	c.Run("refused calls append no Raft entries", func(t *testing.T) {
		const calls = 500
		before := c.State().Index
		for range calls {
			require.Error(t, viewer.Call(t.Context(), primary.Peer(), "", admin.Reload.Name, struct{}{}, nil),
				"a viewer has reloaded a node")
		}
		if entries := c.State().Index - before; entries >= calls {
			t.Errorf("%d refused calls have appended %d entries", calls, entries)
		}
	})

	c.Run("a large request is refused", func(t *testing.T) {
		padded := map[string]string{"padding": strings.Repeat("x", 20<<10)}
		err := viewer.Call(t.Context(), primary.Peer(), "", admin.Status.Name, padded, nil)
		if e, ok := errors.AsType[*transport.Error](err); !ok || e.Code != transport.CodeTooLarge {
			t.Errorf("a request of 20 kB: %v", err)
		}
	})

	c.Run("citus status shares its connections", func(t *testing.T) {
		conn, err := primary.Connect(t.Context(), cluster.Database)
		require.NoError(t, err)
		defer conn.Close(context.Background())
		exec := func(sql string) {
			_, err := conn.Exec(t.Context(), sql)
			require.NoError(t, err)
		}
		exec("BEGIN; LOCK pg_dist_node") // Each reading keeps its connection until its lock times out.

		var statusAnswers atomic.Int32
		flood, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		for i := range 60 {
			via := c.Nodes[i%2]
			addr, id := via.Peer(), string(via.ID())
			call := []string{citusops.ReadStatus.Name, citusops.ReadProgress.Name}[i/2%2]
			wg.Go(func() {
				for flood.Err() == nil {
					err := viewer.Call(flood, addr, id, call, citusops.Request{}, nil)
					if err == nil && call == citusops.ReadStatus.Name {
						statusAnswers.Add(1)
					}
				}
			})
		}
		peak := 0
		for peak == 0 || statusAnswers.Load() < 2 {
			exec("SELECT pg_stat_clear_snapshot(), pg_sleep(0.01)")
			const query = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'matriarch conductor term=0'"
			var readers int
			require.NoError(t, conn.QueryRow(t.Context(), query).Scan(&readers))
			peak = max(peak, readers)
		}
		exec("ROLLBACK")
		// Two connections are in use. The backends of closed connections may take a while to exit.
		t.Logf("at most %d connections", peak)
		if peak > 6 {
			t.Errorf("a viewer has held %d connections at once", peak)
		}
		if r := operatorCLI("citus", "status"); r.Code != 0 {
			t.Errorf("citus status of an operator: exit %d %s%s", r.Code, r.Out, r.Err)
		}
	})

	c.Run("the viewer's commands work", func(t *testing.T) {
		for _, args := range [][]string{{"list"}, {"citus", "status"}, {"slots", "list"}} {
			if r := viewerCLI(args...); r.Code != 0 {
				t.Errorf("%v: exit %d %s%s", args, r.Code, r.Out, r.Err)
			}
		}
	})
}

func TestBadSlotChangesNothing(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Bootstrap("n1")
	standby := c.Join(0, "n2")[0]
	c.WaitHealthy()
	add := func(name, database, plugin string, flags ...string) cluster.Result {
		args := []string{"slots", "add", name, "--type", "logical", "--database", database, "--plugin", plugin}
		return standby.CLI(append(args, flags...)...)
	}
	for _, bad := range []struct{ name, database, plugin, refusal string }{
		{"path", "postgres", filepath.Join(c.Dir, "canary.so"), "not a plain name"},
		{"missing", "postgres", "no_such_plugin", "is not installed on n1"},
		{"nowhere", "no_such_database", "pgoutput", "does not exist on n1"},
		{"newline", "postgres\nforged", "pgoutput", "control character"},
	} {
		r := add(bad.name, bad.database, bad.plugin, "--wait", "1s")
		if r.Code == 0 || !strings.Contains(r.Err, bad.refusal) {
			t.Errorf("%s: exit %d, want %q: %s%s", bad.name, r.Code, bad.refusal, r.Out, r.Err)
		}
	}
	if slots := c.GroupState(0).Slots; len(slots) != 0 {
		t.Fatalf("refused slots are registered: %q", slots)
	}
	if r := add("good", "postgres", "pgoutput", "--wait", "2m"); r.Code != 0 {
		t.Errorf("pgoutput: exit %d %s%s", r.Code, r.Out, r.Err)
	}
}
