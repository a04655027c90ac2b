package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestProxy checks that a client that knows only the proxy of a worker node continues to write through a switchover
// and several kinds of failure in the coordinator group.
func TestProxy(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Proxy = true
	c.Bootstrap("n1")
	c.Join(0, "n2", "n3")
	c.Join(1, "w1")
	c.WaitHealthy()
	group, entry := c.Nodes[:3], c.Nodes[3]

	c.Run("each port routes to its role", func(t *testing.T) { checkProxyRouting(t, c, group, entry) })
	w := c.WriteVia(0, entry.ToCoordinator())

	c.Run("switchover", func(t *testing.T) {
		old := c.WaitPrimary(0)
		to := others(group, old)[0]
		r, at := switchOver(c, entry, "--candidate", to.Name, "--yes")
		t.Logf("output of the command:\n%s", r.Out)
		w.WaitAck()
		logDuration(t, "the outage during a switchover", w.LongestGap(at).Took)
		// A commit that is waiting for a standby is terminated with a warning instead of an error.
		expectErrors(t, w, at, "session: 57P01", "session: ended")
		c.WaitHealthy()
	})

	c.Run("postmaster killed", func(t *testing.T) {
		old := c.WaitPrimary(0)
		_, at := killPostmasterUntilFailover(c, old)
		w.WaitAck()
		logDuration(t, "the outage after killing the postmaster", w.LongestGap(at).Took)
		expectErrors(t, w, at, "session: ended", "session: 57P01")
		c.WaitHealthy()
	})

	c.Run("node killed", func(t *testing.T) {
		old := c.WaitPrimary(0)
		at := old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		logDuration(t, "the outage after killing the node", w.LongestGap(at).Took)
		// A backend may outlive its postmaster long enough to send one error message.
		expectErrors(t, w, at, "session: ended", "session: 57P01", "connect: 57P03")
		old.Start()
		c.WaitHealthy()
	})

	c.Run("node frozen", func(t *testing.T) {
		old := c.WaitPrimary(0)
		idle, err := entry.ConnectVia(t.Context(), entry.ToCoordinator(), cluster.Database)
		require.NoError(t, err)
		ended := make(chan time.Time, 1)
		go func() {
			_, _ = idle.WaitForNotification(context.WithoutCancel(t.Context()))
			ended <- time.Now()
		}()
		before := c.GroupState(0).Epoch
		at := old.FreezeAll()
		waitNextPrimary(c, before)
		w.WaitAck()
		logDuration(t, "the outage after freezing the node", w.LongestGap(at).Took)
		expectErrors(t, w, at, "session: ended", "session: timeout", "connect: 57P03")
		c.Eventually("the idle session to the former primary is terminated", func() error {
			select {
			case when := <-ended:
				if when.Before(at) {
					t.Error("the session was terminated before the node was frozen")
				}
				return nil
			default:
				return errors.New("the session is still open")
			}
		})
		old.PowerOff()
		old.Start()
		c.WaitHealthy()
	})

	w.Check()
	waitSameTimeline(t, c)
}

// checkProxyRouting checks where the listeners of the proxy route connections, and the statistics that the node
// reports.
func checkProxyRouting(t *testing.T, c *cluster.Cluster, group []*cluster.Node, entry *cluster.Node) {
	p := c.WaitPrimary(0)
	server := func(addr string) string {
		t.Helper()
		conn, err := entry.ConnectVia(t.Context(), addr, "postgres")
		require.NoError(t, err, "connect to %s", addr)
		t.Cleanup(func() { _ = conn.Close(context.WithoutCancel(t.Context())) })
		var ip string
		require.NoError(t, conn.QueryRow(t.Context(), "SELECT host(inet_server_addr())").Scan(&ip), "through %s", addr)
		return ip
	}
	for _, n := range c.Nodes {
		if got := server(n.ToCoordinator()); got != p.IP {
			t.Errorf("the coordinator's port of %s routes to %s, not to %s", n.Name, got, p.Name)
		}
		// The proxy of a worker cannot know the password of another group's superuser.
		conn, err := entry.ConnectVia(t.Context(), n.ToWorker(), "postgres")
		require.NoError(t, err)
		_ = conn.Close(t.Context())
	}
	// The proxy routes readers to a healthy standby only after it has learned that the standby accepts connections.
	c.Eventually("readers reach every standby", func() error {
		readers := map[string]bool{}
		for range group {
			conn, err := entry.ConnectVia(t.Context(), entry.ToStandby(), "postgres")
			if err != nil {
				return err
			}
			defer conn.Close(context.WithoutCancel(t.Context()))
			var ip string
			if err := conn.QueryRow(t.Context(), "SELECT host(inet_server_addr())").Scan(&ip); err != nil {
				return err
			}
			readers[ip] = true
		}
		want := map[string]bool{}
		for _, n := range others(group, p) {
			want[n.IP] = true
		}
		if !maps.Equal(readers, want) {
			return fmt.Errorf("they reached %v, not %v", readers, want)
		}
		return nil
	})
	server(entry.ToStandby())
	c.Eventually("status counts the one reader that is still connected", func() error {
		var view struct {
			Proxy []proxy.ListenerStats `json:"proxy"`
		}
		r := p.CLI("--output", "json", "status", entry.Name)
		if err := json.Unmarshal([]byte(r.Out), &view); err != nil || len(view.Proxy) != 3 {
			return fmt.Errorf("%w\n%s%s", err, r.Out, r.Err)
		}
		s := view.Proxy[2]
		if s.Kind != proxy.Standby || s.Active != 1 || s.Accepted < 4 || len(s.Servers) != 3 ||
			s.Addr != entry.ToStandby() {
			return fmt.Errorf("the standby listener reports %+v", s)
		}
		return nil
	})
	r := p.CLI("status", entry.Name)
	if !strings.Contains(r.Out, "proxy primary at "+entry.ToCoordinator()+": 1 sessions") {
		t.Errorf("unexpected output of status:\n%s", r.Out)
	}
	resp, err := http.Get("http://" + entry.API() + "/metrics")
	require.NoError(t, err)
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	if !strings.Contains(string(body), `matriarch_proxy_active{listener="standby",name="w1",`) {
		t.Error("the proxy's metrics are missing")
	}
}

// expectErrors checks that exactly one established session of the writer failed, and that all errors are of the given
// kinds.
func expectErrors(t *testing.T, w *cluster.Writer, since time.Time, kinds ...string) {
	t.Helper()
	sessions := 0
	for _, f := range w.Failures(since) {
		kind := "connect: "
		if f.Sent {
			kind = "session: "
			sessions++
		}
		if pg, ok := errors.AsType[*pgconn.PgError](f.Err); ok {
			kind += pg.Code
		} else if pgconn.Timeout(f.Err) {
			kind += "timeout"
		} else {
			kind += "ended"
		}
		t.Logf("the client saw %s after %s: %v", kind, f.At.Sub(since).Round(time.Millisecond), f.Err)
		if !slices.Contains(kinds, kind) {
			t.Errorf("got %s, want one of %v", kind, kinds)
		}
	}
	if sessions != 1 {
		t.Errorf("%d sessions were terminated, want 1", sessions)
	}
}
