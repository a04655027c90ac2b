package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestLostMajorityIsInHistory loses two of three nodes. First they are silent for less than the primary's lease. Then
// their ports are closed, so that the primary shuts down, and finally they are silent until it is fenced.
func TestLostMajorityIsInHistory(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t, "--ttl", "30s")
	w := c.Write(0)
	var p *cluster.Node
	loseMajority := func(isSilent bool, isLongEnough func(view.Self) bool) {
		p = c.WaitPrimary(0)
		w.WaitAck()
		began := time.Now()
		for _, n := range others(nodes, p) {
			if isSilent {
				n.Freeze(cluster.Agent)
			} else {
				cluster.PowerOff(t, n)
			}
		}
		c.Eventually("the primary has been alone for long enough", func() error {
			if st, err := p.Status(); err != nil || st.Self == nil || !isLongEnough(*st.Self) {
				return errors.Join(err, errors.New("not yet"))
			}
			return nil
		})
		for _, n := range others(nodes, p) {
			if isSilent {
				n.Thaw(cluster.Agent)
			} else {
				n.Start()
			}
		}
		c.WaitHealthy()
		w.WaitAck()
		gap, _ := w.Gap(began)
		logDuration(t, "the longest pause of the writer", gap)
	}
	history := func() cluster.Result { return p.CLI("history") }

	loseMajority(true, func(self view.Self) bool { return self.Report.Outage.LostMajority })
	c.WaitState("the history has the whole outage", func(st view.Status) error {
		all := view.OutagesOf(st.State, 0)
		if len(all) != 1 || !all[0].Done || all[0].AtLeast {
			return fmt.Errorf("%+v", all)
		}
		return nil
	})
	waitOutput(c, "could not reach a majority of the Raft voters", history)

	hasStopped := func(self view.Self) bool { return self.Postmaster == 0 }
	loseMajority(false, hasStopped)
	waitOutput(c, p.Name+" is no longer primary: "+fsm.ReasonStandbysStopped.With().String(), history)

	loseMajority(true, hasStopped)
	waitOutput(c, "the Raft majority was lost; "+p.Name+" is no longer primary: the lease", history)
	t.Log(history().Out)
	w.Check()
}

// TestMajorityLoss loses the Raft majority, first temporarily and then permanently.
func TestMajorityLoss(t *testing.T) {
	c, nodes := startThreeNodes(t)
	w := c.Write(0)

	c.Run("lost temporarily", func(t *testing.T) {
		p := c.WaitPrimary(0)
		s := p.WriteLocally()
		cluster.PowerOff(t, others(nodes, p)...)
		at := time.Now() // From now on, the primary cannot renew its lease.
		last := s.WaitEnd()
		wantWithinLease(t, "stopping writes after the loss of the majority", last.Sub(at))
		c.Eventually("the API no longer reports the node as primary", func() error {
			if httpStatus(t, p, "/primary") == http.StatusOK {
				return errors.New("200")
			}
			return nil
		})
		for _, n := range others(nodes, p) {
			n.Start()
		}
		c.WaitHealthy()
		w.WaitAck()
	})

	c.Run("lost permanently", func(t *testing.T) {
		survivor := c.WaitPrimary(0)
		lost := others(nodes, survivor)
		cluster.PowerOff(t, nodes...)

		before := describeFiles(t, survivor.Dir)
		for _, typed := range []string{"", "yes\n", lost[0].Name + "\n"} {
			r := survivor.CLIWithInput(typed, "recover")
			if r.Code != 1 || !strings.Contains(r.Err, "nothing was changed") {
				t.Errorf("recover with %q typed: exit %d %s", typed, r.Code, r.Err)
			}
		}
		if r := survivor.CLI("recover", "--dry-run"); r.Code != 0 || !strings.Contains(r.Out, "incarnation 1") {
			t.Errorf("recover --dry-run: exit %d %s%s", r.Code, r.Out, r.Err)
		}
		if after := describeFiles(t, survivor.Dir); after != before {
			t.Errorf("an unconfirmed recover changed something:\n%s\n%s", before, after)
		}

		if r := survivor.CLIWithInput(survivor.Name+"\n", "recover"); r.Code != 0 {
			t.Fatalf("recover: exit %d %s%s", r.Code, r.Out, r.Err)
		}
		survivor.Start()
		lost[0].Start() // Start only one, because both together would form a majority of the old incarnation.
		c.WaitState("the survivor leads a new incarnation", func(st view.Status) error {
			if st.State.Cluster.Incarnation != 2 || st.Name != survivor.Name {
				return fmt.Errorf("incarnation %d, %s leads", st.State.Cluster.Incarnation, st.Name)
			}
			return nil
		})
		c.Eventually("the old member logs why it is rejected", func() error {
			if !strings.Contains(lost[0].Log(), "incarnation") {
				return errors.New("the log does not mention the incarnation")
			}
			return nil
		})
		c.WaitState("no primary is elected while too few members have answered", func(st view.Status) error {
			if plan := st.LeaderDecisions[0]; st.State.Groups[0].HasHolder() || plan.Rule != "C310" {
				return fmt.Errorf("held %v, rule %s: %s", st.State.Groups[0].HasHolder(), plan.Rule, plan.Reason)
			}
			return nil
		})
		lost[0].Stop()
		joinTogether(t, survivor, lost)
		c.WaitHealthy()
		w.WaitAck()
		st := c.State()
		e := st.Groups[0].Epoch
		require.EqualValues(t, 2, e.Inc, e)
		require.EqualValues(t, 2, st.Cluster.Incarnation)
		require.Len(t, st.Nodes, len(nodes))
	})

	c.Run("failover after the recovery", func(t *testing.T) {
		old := c.WaitPrimary(0)
		old.PowerOff()
		c.WaitPrimary(0, old)
		w.WaitAck()
		old.Start()
		c.WaitHealthy()
	})
	w.Check()
	waitSameTimeline(t, c)
}

// enoughToElect is several times the longest election timeout.
const enoughToElect = 4 * time.Second

// joinTogether joins the nodes of the old incarnation, and starts them together while the survivor is frozen. Their old
// Raft logs list them as voters. If they kept those logs, they would form a majority and elect their own leader.
func joinTogether(t *testing.T, survivor *cluster.Node, lost []*cluster.Node) {
	t.Helper()
	token := survivor.NewToken("--uses", strconv.Itoa(len(lost)))
	results := make([]cluster.Result, len(lost))
	var wg sync.WaitGroup
	for i, n := range lost {
		wg.Go(func() { results[i] = n.JoinOnly(token, survivor.Peer()) })
	}
	wg.Wait()
	for i, n := range lost {
		if r := results[i]; r.Code != 0 {
			t.Fatalf("%s joins again: exit %d %s", n.Name, r.Code, r.Err)
		}
		if id, err := statedir.Dir(n.Dir).Load(); err != nil || id.Incarnation != 2 {
			t.Errorf("%s: incarnation %d (%v)", n.Name, id.Incarnation, err)
		}
		if aside, err := filepath.Glob(filepath.Join(n.Dir, "raft/incarnation-1-*")); err != nil || len(aside) != 1 {
			t.Errorf("%s: the old log is not set aside: %v (%v)", n.Name, aside, err)
		}
	}
	survivor.Freeze(cluster.Agent)
	for _, n := range lost {
		n.Start()
	}
	<-time.After(enoughToElect)
	survivor.Thaw(cluster.Agent)
}

// describeFiles lists the size and modification time of a node's files, except the data directory and lock files.
func describeFiles(t *testing.T, dir string) string {
	t.Helper()
	var b strings.Builder
	for _, path := range listFiles(t, dir) {
		isData, isAuditTrail := strings.HasPrefix(path, dir+"/pgdata/"), filepath.Base(path) == "agent.log"
		if isData || isAuditTrail || strings.HasSuffix(path, ".lock") {
			continue
		}
		st, err := os.Stat(path)
		require.NoError(t, err)
		fmt.Fprintf(&b, "%s %d %s\n", path, st.Size(), st.ModTime().Format(time.RFC3339Nano))
	}
	return b.String()
}
