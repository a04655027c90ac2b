package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestFailsafe checks that a primary keeps running without a Raft majority while it can reach all members of its group,
// and that it stops within its lease when a member is lost.
func TestFailsafe(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Bootstrap("n1")
	c.Join(0, "n2")
	far := c.Join(1, "w1", "w2", "w3")
	c.WaitHealthy()
	c.WaitState("all five vote", func(st view.Status) error {
		voters := 0
		for _, s := range st.Raft.Suffrage {
			if s == "voter" {
				voters++
			}
		}
		if voters != 5 {
			return fmt.Errorf("%d voters", voters)
		}
		return nil
	})
	if r := c.Nodes[0].CLI("config", "set", "--group", "0", "failsafe=true"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	c.WaitState("failsafe mode is enabled", func(st view.Status) error {
		if n := len(st.State.Groups[0].Eligible); n != 2 {
			return fmt.Errorf("%d of 2 members are listed", n)
		}
		return nil
	})
	w := c.Write(0)
	var p, standby *cluster.Node
	var refusedBefore int
	var epoch fsm.Epoch

	c.Run("all members reachable", func(t *testing.T) {
		p = c.WaitPrimary(0)
		standby = others(c.Nodes, append(far, p)...)[0]
		refusedBefore, epoch = len(w.Refused()), c.GroupState(0).Epoch
		cluster.PowerOff(t, far...)
		if !staysUp(p, 3*ttl) {
			t.Fatalf("%s stopped without a majority", p.Name)
		}
		w.WaitAck()
		if errs := w.Refused()[refusedBefore:]; len(errs) > 0 {
			t.Errorf("without a majority writes failed: %v", errs)
		}
		c.Eventually("the primary reports failsafe mode", func() error {
			st, err := p.Status()
			if err == nil &&
				(st.Self == nil || st.Self.Failsafe == nil || !st.Self.Failsafe.Active || st.Self.Epoch != epoch) {
				err = fmt.Errorf("node status: %+v", st.Self)
			}
			return err
		})
		for _, says := range []struct {
			args []string
			text string
		}{
			{[]string{"status", p.Name}, "active since"},
			{[]string{"status"}, p.Name + " accepts writes in failsafe mode"},
		} {
			c.Eventually(fmt.Sprint(says.args, " reports failsafe mode"), func() error { // A standby may answer first.
				if r := p.CLI(says.args...); !strings.Contains(r.Out, says.text) {
					return fmt.Errorf("no %q in:\n%s%s", says.text, r.Out, r.Err)
				}
				return nil
			})
		}
		for path, want := range map[string]string{
			"/failsafe": `"failsafe_active":true`,
			"/metrics":  "matriarch_failsafe_active{",
			"/primary":  `"failsafe_mode_is_active":true`,
		} {
			waitAPIResponse(c, p, path, want)
		}
		waitAPIResponse(c, standby, "/failsafe", "pledge_remaining_ms")
		if !strings.Contains(p.Log(), "entering failsafe mode") {
			t.Error("entering failsafe mode was not logged")
		}
	})

	c.Run("one member lost", func(t *testing.T) {
		s := p.WriteLocally()
		s.WaitWrites(5)
		gone := standby.PowerOff()
		last := s.WaitEnd()
		wantWithinLease(t, "stopping writes after the loss of a member", last.Sub(gone))
		c.Eventually("the API no longer reports the node as primary", func() error {
			if httpStatus(t, p, "/primary") == http.StatusOK {
				return errors.New("200")
			}
			return nil
		})
		c.Eventually("leaving failsafe mode is logged", func() error {
			if !strings.Contains(p.Log(), "leaving failsafe mode") {
				return errors.New("the log has no such line")
			}
			return nil
		})
	})

	c.Run("majority back", func(t *testing.T) {
		for _, n := range append(far, standby) {
			n.Start()
		}
		c.WaitHealthy()
		w.WaitAck()
		if e := c.GroupState(0).Epoch; !epoch.Less(e) {
			t.Errorf("epoch %s: PostgreSQL had stopped under %s", e, epoch)
		}
	})
	w.Check()
	waitSameTimeline(t, c)
}

// staysUp reports whether the node's PostgreSQL keeps running for the given time. A server that stops cannot become
// primary again without a Raft majority.
func staysUp(n *cluster.Node, long time.Duration) bool {
	pid := n.PID(cluster.Postmaster)
	for end := time.Now().Add(long); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if n.PID(cluster.Postmaster) != pid {
			return false
		}
	}
	return true
}

// waitAPIResponse waits until a response of the HTTP API contains the given text.
func waitAPIResponse(c *cluster.Cluster, n *cluster.Node, path, words string) {
	c.T.Helper()
	cl := http.Client{Timeout: 2 * time.Second}
	c.Eventually(fmt.Sprintf("%s on %s says %q", path, n.Name, words), func() error {
		r, err := cl.Get("http://" + n.API() + path)
		if err != nil {
			return err
		}
		defer r.Body.Close()
		b, err := io.ReadAll(r.Body)
		if err == nil && !strings.Contains(string(b), words) {
			err = fmt.Errorf("response:\n%s", b)
		}
		return err
	})
}
