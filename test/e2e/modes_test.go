package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestModes changes the replication mode while clients write, and powers off standbys with each value of strict.
// Group 0 has two nodes, and group 1 has three.
func TestModes(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.Bootstrap("n1")
	c.Join(0, "n2")
	c.WaitHealthy()
	workers := c.Join(1, "w1", "w2", "w3")
	c.WaitHealthy()
	pair, trio := c.Write(0), c.Write(1)

	c.Run("quorum, on, off, quorum", func(t *testing.T) {
		// A stalled standby may delay writes, but must not make them fail.
		mustRun(t, c.Nodes[0], "config", "set", "--group", "1", "early_failover=false")
		began, refused := time.Now(), len(trio.Refused())
		p := c.WaitPrimary(1)
		for _, mode := range []fsm.Mode{fsm.On, fsm.Off, fsm.Quorum, fsm.On} {
			setGroupSettings(t, c, 1, "mode="+string(mode))
			waitSyncNames(t, c, p, mode)
			trio.WaitAck()
		}
		first := others(workers, p)[0]
		// Each WAL sender reloads the parameter independently.
		c.Eventually(first.Name+" is the only synchronous standby", func() error {
			text, err := cluster.Query[string](p, "postgres",
				"SELECT string_agg(sync_state, ' ' ORDER BY application_name = $1 DESC) FROM pg_stat_replication",
				pgformat.AppName(first.Member(), c.GroupState(1).Epoch))
			if err == nil && text != "sync potential" {
				err = fmt.Errorf("the standbys are %q", text)
			}
			return err
		})
		c.Eventually("list and status report the mode", func() error {
			r, s := p.CLI("list"), p.CLI("status")
			if strings.Contains(r.Out, "degraded") || !strings.Contains(s.Out, "the first 1 of ("+first.Name) {
				return fmt.Errorf("%s%s%s", r.Out, r.Err, s.Out)
			}
			return nil
		})
		if now := trio.Refused(); len(now) > refused {
			t.Errorf("writes had errors: %v", now[refused:])
		}
		gap, _ := trio.Gap(began)
		logDuration(t, "the longest pause while modes change", gap)
		mustRun(t, c.Nodes[0], "config", "set", "--group", "1", "early_failover=true")
	})

	c.Run("failover in mode on", func(t *testing.T) {
		old := c.WaitPrimary(1)
		old.PowerOff()
		p := c.WaitPrimary(1, old)
		trio.WaitAck()
		waitSyncNames(t, c, p, fsm.On)
		old.Start()
		c.WaitHealthy()
	})

	c.Run("a group of three waits for either standby by default", func(t *testing.T) {
		p := c.WaitPrimary(1)
		first, last := others(workers, p)[0], others(workers, p)[1]
		first.PowerOff()
		c.WaitState("only one standby is synchronous", func(st view.Status) error {
			if st.State.Groups[1].Sync.Has(first.ID()) {
				return errors.New("not yet")
			}
			return nil
		})
		trio.WaitAck()
		wantRefusal(t, p.CLI("restart", "--yes", "--node", last.Name), "no other standby can acknowledge")
		wantRefusal(t, p.CLI("reinit", "--yes", last.Name), "no other standby can acknowledge")
		last.PowerOff()
		waitList(t, c, p, "group 1 does not commit on one host")
		tried := trio.Tried()
		c.WaitState("the primary has given up on its standbys", func(st view.Status) error {
			if !st.State.Nodes[p.ID()].Report.Conditions.Has(fsm.StandbysAbsent) {
				return errors.New("not yet")
			}
			return nil
		})
		require.Zero(t, ackedBeyond(trio, tried), "writes were acknowledged by %s alone", p.Name)
		first.Start()
		trio.WaitAck()
		c.WaitState("the history has the outage", func(st view.Status) error {
			if outages := view.OutagesOf(st.State, 1); len(outages) == 0 || !outages[len(outages)-1].Done {
				return fmt.Errorf("%+v", outages)
			}
			return nil
		})
		first.PowerOff()
		waitList(t, c, p, "group 1 does not commit on one host")
		setGroupSettings(t, c, 1, "strict=false")
		trio.WaitAck()
		first.Start()
		last.Start()
		c.WaitHealthy()
	})

	c.Run("strict without standbys", func(t *testing.T) {
		setGroupSettings(t, c, 1, "mode=quorum", "strict=true")
		p := c.WaitPrimary(1)
		waitSyncNames(t, c, p, fsm.Quorum)
		trio.WaitAck()
		gone := others(workers, p)
		cluster.PowerOff(t, gone...)
		tried := trio.Tried()
		waitList(t, c, p, "group 1 is in strict mode and waiting for a standby")
		if late := ackedBeyond(trio, tried); late > 0 {
			t.Errorf("%d writes were acknowledged by %s alone", late, p.Name)
		}
		if got := c.GroupState(1); got.Lease.Holder != p.ID() || got.Sync.Target().K != 1 {
			t.Errorf("primary %s, synchronous set %v", got.Lease.Holder, got.Sync.Target())
		}
		gone[0].Start()
		trio.WaitAck()
		gone[1].Start()
		c.WaitHealthy()
	})

	c.Run("a strict group of two fails over", func(t *testing.T) {
		setGroupSettings(t, c, 0, "strict=true")
		old := c.WaitPrimary(0)
		s := old.WriteLocally()
		s.WaitWrites(1)
		old.FreezeSenders()
		s.WaitWrites(5) // Only the old primary has these writes.
		old.PowerOff()
		next := others(c.Nodes[:2], old)[0]
		tried := pair.Tried()
		waitList(t, c, others(workers)[0], "accepts clients once 1 standby has acknowledged its first commit")
		if late := ackedBeyond(pair, tried); late > 0 {
			t.Errorf("%d writes were acknowledged by %s alone", late, next.Name)
		}
		if g := c.GroupState(0); g.IsOpen() || g.Lease.Holder != next.ID() {
			t.Errorf("primary %s, accepts writes: %t", g.Lease.Holder, g.IsOpen())
		}
		identity := inode(t, old.DataDir())
		old.Start()
		pair.WaitAck()
		if inode(t, old.DataDir()) != identity || len(listFiles(t, old.Dir+"/pg/set-aside")) == 0 {
			t.Error("the old primary should have been rewound, with its WAL set aside, before writes resumed")
		}
		c.WaitHealthy()
	})
	pair.Check()
	trio.Check()
}

func setGroupSettings(t *testing.T, c *cluster.Cluster, group int, args ...string) {
	t.Helper()
	r := c.Nodes[0].CLI(append([]string{"config", "set", "--yes", "--group", fmt.Sprint(group)}, args...)...)
	if r.Code != 0 {
		t.Fatalf("%v: %s%s", args, r.Out, r.Err)
	}
}

// waitSyncNames waits until synchronous_standby_names on the primary matches the mode and the group's synchronous set,
// and no change of that set is in progress.
func waitSyncNames(t *testing.T, c *cluster.Cluster, p *cluster.Node, mode fsm.Mode) {
	t.Helper()
	c.Eventually("synchronous_standby_names is that of mode "+string(mode), func() error {
		p := c.WaitPrimary(p.Group)
		g, s := c.GroupState(p.Group), c.State()
		ids := g.Sync.Target().S
		slices.SortFunc(ids, func(a, b fsm.NodeID) int { return cmp.Compare(s.Name(a), s.Name(b)) })
		var names []string
		for _, id := range ids {
			names = append(names, pgformat.AppName(s.Nodes[id], g.Epoch))
		}
		got, err := cluster.Query[string](p, "postgres", "SHOW synchronous_standby_names")
		slicesEqual := func(render func(int, []string) string) bool { return len(names) > 0 && got == render(1, names) }
		ok := false
		switch mode {
		case fsm.On:
			ok = slicesEqual(pgformat.FirstSyncNames)
		case fsm.Off:
			ok = g.Sync.Target().K == 0 && got == ""
		case fsm.Quorum:
			slices.Sort(ids)
			names = names[:0]
			for _, id := range ids {
				names = append(names, pgformat.AppName(s.Nodes[id], g.Epoch))
			}
			ok = slicesEqual(pgformat.SyncNames)
		}
		if err != nil || g.Mode != mode || g.Sync.IsJoint() || !ok {
			return fmt.Errorf("mode %s, synchronous sets %v: %q (%w)", g.Mode, g.Sync.Sets, got, err)
		}
		return nil
	})
}

func waitList(t *testing.T, c *cluster.Cluster, n *cluster.Node, want string) {
	t.Helper()
	c.Eventually("list says "+want, func() error {
		if r := n.CLI("list"); !strings.Contains(r.Out, want) {
			return fmt.Errorf("%s%s", r.Out, r.Err)
		}
		return nil
	})
}

// ackedBeyond counts the acknowledged writes with a number above tried. Earlier writes do not count, because they may
// have been in progress already.
func ackedBeyond(w *cluster.Writer, tried int64) (n int) {
	for _, a := range w.Acks() {
		if a.N > tried {
			n++
		}
	}
	return n
}
