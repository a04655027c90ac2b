package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestSwitchover runs switchovers and a rolling restart while a client writes.
func TestSwitchover(t *testing.T) {
	c, nodes := startThreeNodes(t, longLease)
	disableEarlyFailover(c)
	w := c.Write(0)

	c.Run("to a candidate", func(t *testing.T) {
		// A Raft leader that is elected during the switchover does not know when the earlier steps started.
		setSettings(t, c, "leader_avoid=false")
		defer setSettings(t, c, "leader_avoid=true")
		old := c.WaitPrimary(0)
		to := others(nodes, old)[1]
		identity := inode(t, old.DataDir())
		log := old.Log()
		r, at := switchOver(c, others(nodes, old)[0], "--output", "json", "--candidate", to.Name, "--yes")
		var op fsm.Operation
		require.NoError(t, json.Unmarshal([]byte(r.Out), &op), r.Out)
		var phases []string
		for _, s := range op.Steps {
			phases = append(phases, string(s.Phase))
		}
		require.True(t, op.Succeeded(), "Succeeded of %+v", op)
		require.Equal(t, to.ID(), op.To)
		got := strings.Join(phases, " ")
		if got != "check pause demote promote resume" {
			t.Errorf("phases %q", got)
		}
		if p := c.WaitPrimary(0); p != to {
			t.Errorf("the primary is %s, not %s", p.Name, to.Name)
		}
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, fmt.Sprintf("switching over from %s to %s", old.Name, to.Name), gap)
		c.WaitHealthy()
		if inode(t, old.DataDir()) != identity {
			t.Error("the old primary was cloned instead of following the new primary")
		}
		if strings.Contains(strings.TrimPrefix(old.Log(), log), "rewind") {
			t.Error("the old primary was rewound although it had not diverged")
		}
	})

	c.Run("to the best standby", func(t *testing.T) {
		old := c.WaitPrimary(0)
		if r, _ := switchOver(c, old, "--force", "--yes"); !strings.Contains(r.Out, "switched over ") ||
			!strings.Contains(r.Out, ": "+old.Name+" -> ") {
			t.Fatalf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		c.WaitPrimary(0, old)
		c.WaitHealthy()
	})

	c.Run("the candidate gets stuck", func(t *testing.T) {
		old := c.WaitPrimary(0)
		standbys, epoch := others(nodes, old), c.GroupState(0).Epoch
		to := standbys[0]
		// Freezing the Raft leader would also cause a Raft election.
		if to == c.Leader() {
			to = standbys[1]
		}
		to.Freeze(cluster.Agent)
		r := others(standbys, to)[0].CLI("switchover", "--group", "0", "--candidate", to.Name, "--force", "--yes")
		to.Thaw(cluster.Agent)
		if r.Code != 1 || c.GroupState(0).Epoch != epoch {
			t.Errorf("exit %d, epoch %s after %s\n%s%s", r.Code, c.GroupState(0).Epoch, epoch, r.Out, r.Err)
		}
		if strings.Contains(r.Err, "timed out after") || strings.Contains(r.Err, "took longer than") {
			t.Errorf("the switchover waited for an unresponsive candidate: %s", r.Err)
		}
		w.WaitAck()
		c.WaitHealthy()
	})

	c.Run("the candidate receives or replays nothing", func(t *testing.T) {
		old, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
		to := others(nodes, old)[0]
		refused := func(why string, args ...string) {
			t.Helper()
			r := old.CLI(append([]string{"switchover", "--group", "0", "--candidate", to.Name, "--yes"}, args...)...)
			if r.Code != 1 || c.GroupState(0).Epoch != epoch {
				t.Errorf("%s: exit %d, epoch %s after %s\n%s%s", why, r.Code, c.GroupState(0).Epoch, epoch, r.Out,
					r.Err)
			}
			t.Log(r.Err)
		}
		to.Exec("postgres", "SELECT pg_wal_replay_pause()")
		refused("replay is paused", "--dry-run")
		to.Exec("postgres", "SELECT pg_wal_replay_resume()")
		sender := query[int](t, old,
			"SELECT pid FROM pg_stat_replication WHERE application_name LIKE 'm\\_"+to.Name+"%'")
		require.NoError(t, syscall.Kill(sender, syscall.SIGSTOP)) // Matriarch would replace a frozen walreceiver.
		refused("the standby appears to stream, but receives nothing")
		require.NoError(t, syscall.Kill(sender, syscall.SIGCONT))
		c.WaitHealthy()
	})

	c.Run("refused", func(t *testing.T) {
		old, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
		for _, tc := range []struct{ args, want string }{
			{"--candidate " + old.Name, "is already the primary"},
			{"--candidate unknown", `there is no node "unknown"`},
			{"--dry-run --candidate " + old.Name, "is already the primary"},
		} {
			// The Raft leader may change during the command.
			c.Eventually("the switchover is refused: "+tc.args, func() error {
				args := append([]string{"switchover", "--group", "0", "--force", "--yes"}, strings.Fields(tc.args)...)
				r := old.CLI(args...)
				if r.Code == 0 {
					t.Fatalf("%s: the switchover succeeded\n%s%s", tc.args, r.Out, r.Err)
				}
				if r.Code != 1 || !strings.Contains(r.Err, tc.want) {
					return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
				}
				return nil
			})
		}
		c.Eventually("a dry run passes", func() error {
			r := old.CLI("switchover", "--group", "0", "--dry-run")
			if r.Code != 0 || !strings.Contains(r.Out, "nothing was changed") {
				return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		if got := c.GroupState(0); got.Epoch != epoch || got.Op != nil {
			t.Errorf("epoch %s became %s, operation %+v", epoch, got.Epoch, got.Op)
		}
	})

	c.Run("scheduled, across a restart of the Raft leader", func(t *testing.T) {
		old, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
		// The delay leaves time for two commands and for killing the Raft leader.
		due := time.Now().Add(12 * time.Second)
		if r := old.CLI("switchover", "--group", "0", "--at", due.UTC().Format(time.RFC3339), "--yes"); r.Code != 0 {
			t.Fatalf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		waitListContains(c, old, "planned for "+view.Time(due, nil))
		leader := c.Named(c.State().Name(c.Status().Node))
		leader.Kill9(cluster.Agent)
		leader.Start()
		c.Eventually("the scheduled switchover has run", func() error {
			g := c.GroupState(0)
			if g.LastOp == nil || g.Scheduled != nil || g.Op != nil || !epoch.Less(g.Epoch) {
				return fmt.Errorf("planned %+v, operation %+v, last %+v", g.Scheduled, g.Op, g.LastOp)
			}
			return nil
		})
		c.WaitHealthy()
	})

	c.Run("restart", func(t *testing.T) {
		var p *cluster.Node
		var at time.Time
		pids := map[string]int{}
		c.Eventually("everything is restarted", func() error {
			c.WaitHealthy()
			p = c.WaitPrimary(0)
			for _, n := range nodes {
				pids[n.Name] = n.PID(cluster.Postmaster)
			}
			at = time.Now()
			r := p.CLI("restart", "--group", "0", "--yes")
			endsWithPrimary := strings.HasSuffix(strings.TrimSpace(r.Out), p.Name+", the primary")
			if r.Code == 0 && (strings.Count(r.Out, "restarted") != 3 || !endsWithPrimary) {
				t.Fatalf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			// The restart fails if the primary takes longer to return than the election waits.
			if r.Code != 0 {
				return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, "restarting", gap)
		for _, n := range nodes {
			if n.PID(cluster.Postmaster) == pids[n.Name] {
				t.Errorf("%s was not restarted", n.Name)
			}
		}
		if c.WaitPrimary(0) != p {
			t.Error("the restarted primary is not the primary any more")
		}
		c.WaitHealthy()
	})

	w.Check()
	waitSameTimeline(t, c)
}

// TestSwitchoverInterrupted kills a process or a host while a switchover is held in the Demote or Promote phase.
// TestSwitchoverPhases in test/sim covers every phase.
func TestSwitchoverInterrupted(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	c.WriteInterval = cluster.BusyWriteInterval
	installPromotionHold(c)
	nodes := addThreeNodes(c)
	w := c.Write(0)
	for _, phase := range []fsm.OperationPhase{fsm.Demote, fsm.Promote} {
		for _, v := range []struct {
			name    string
			kill    func(old, to, leader *cluster.Node)
			restart func(old, to, leader *cluster.Node)
		}{
			{
				name:    "the old primary's host",
				kill:    func(old, _, _ *cluster.Node) { old.PowerOff() },
				restart: func(old, _, _ *cluster.Node) { old.Start() },
			},
			{
				name:    "the old primary's agent",
				kill:    func(old, _, _ *cluster.Node) { old.Kill9(cluster.Agent) },
				restart: func(old, _, _ *cluster.Node) { old.Start() },
			},
			{
				name:    "the candidate's host",
				kill:    func(_, to, _ *cluster.Node) { to.PowerOff() },
				restart: func(_, to, _ *cluster.Node) { to.Start() },
			},
			{
				name:    "the candidate's postmaster",
				kill:    func(_, to, _ *cluster.Node) { to.Kill9(cluster.Postmaster) },
				restart: func(_, _, _ *cluster.Node) {},
			},
			{
				name:    "the leader's agent",
				kill:    func(_, _, leader *cluster.Node) { leader.Kill9(cluster.Agent) },
				restart: func(_, _, leader *cluster.Node) { leader.Start() },
			},
		} {
			c.Run(string(phase)+", "+v.name, func(t *testing.T) {
				old := c.WaitPrimary(0)
				to := others(nodes, old)[0]
				var leader *cluster.Node
				r := interruptSwitchover(c, others(nodes, old)[1], 0, to, phase, func() {
					leader = c.Leader()
					v.kill(old, to, leader)
				}, "--force", "--wait", "20s")
				t.Logf("exit %d: %s%s", r.Code, r.Out, strings.TrimSpace(r.Err))
				if strings.Contains(r.Err, "damaged") {
					t.Error("the switchover blames damage")
				}
				w.WaitAck()
				v.restart(old, to, leader)
				c.WaitHealthy()
				waitNoOperation(c, 0)
			})
		}
	}
	w.Check()
	waitSameTimeline(t, c)
}

// promotionHoldFile returns the path of the file whose existence holds every promotion.
func promotionHoldFile(c *cluster.Cluster) string { return filepath.Join(c.Dir, "hold-promotion") }

// installPromotionHold gives the nodes of a new cluster a pre_promote hook that waits while promotionHoldFile exists.
func installPromotionHold(c *cluster.Cluster) {
	c.EditConfig = func(cfg *config.Config) {
		// The node's directory in the command line makes the hook part of the node when that is powered off.
		cfg.Hooks.PrePromote = []string{
			"/bin/sh", "-c", `while test -e "$1"; do sleep 0.1; done`, cfg.StateDir, promotionHoldFile(c),
		}
		cfg.Hooks.Timeout = 45 * time.Second // This is the maximum.
	}
}

// holdPhase keeps the next switchover or restart of a group from leaving the Check, Demote or Promote phase until
// release is called. The Promote phase needs installPromotionHold.
func holdPhase(c *cluster.Cluster, group int, phase fsm.OperationPhase) (release func()) {
	c.T.Helper()
	switch primary := c.WaitPrimary(group); phase {
	case fsm.Check: // This phase waits for a checkpoint.
		return suspendProcess(c, auxiliaryPID(c, primary, "checkpointer"))
	case fsm.Demote: // This phase waits for every backend to exit.
		return suspendNewBackend(c, primary)
	default:
		failOn(c.T, os.WriteFile(promotionHoldFile(c), nil, 0o600))
		release = func() { _ = os.Remove(promotionHoldFile(c)) }
		c.T.Cleanup(release)
		return release
	}
}

// interruptSwitchover starts a switchover of a group to a candidate, and calls fault while holdPhase holds it. It
// returns the result of the command, which receives the additional flags.
func interruptSwitchover(
	c *cluster.Cluster, via *cluster.Node, group int, to *cluster.Node, phase fsm.OperationPhase, fault func(),
	flags ...string,
) cluster.Result {
	c.T.Helper()
	release := holdPhase(c, group, phase)
	args := append([]string{"switchover", "--group", strconv.Itoa(group), "--candidate", to.Name, "--yes"}, flags...)
	result := make(chan cluster.Result, 1)
	go func() {
		defer close(result)
		result <- via.CLI(args...)
	}()
	c.Eventually("the switchover is held in phase "+string(phase), func() error {
		if len(result) > 0 {
			c.T.Fatalf("the switchover was not held in phase %s: %+v", phase, <-result)
		}
		st, err := via.Status()
		if err != nil || st.State == nil {
			return cmp.Or(err, errNotYet)
		}
		if op := st.State.Groups[fsm.GroupID(group)].Op; op == nil || op.Phase != phase {
			return fmt.Errorf("the operation is %+v", op)
		}
		if phase == fsm.Promote && !strings.Contains(strings.Join(to.Processes(), " "), promotionHoldFile(c)) {
			return fmt.Errorf("%s has not started pre_promote", to.Name)
		}
		return nil
	})
	fault()
	release()
	return <-result
}

// auxiliaryPID returns the PID of a server's only process with the given backend_type.
func auxiliaryPID(c *cluster.Cluster, n *cluster.Node, backendType string) int {
	c.T.Helper()
	pid, err := cluster.Query[int](n, "postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = '"+
		backendType+"'")
	failOn(c.T, err)
	return pid
}

// suspendNewBackend opens a session and suspends its backend, so that a fast shutdown of the server cannot finish.
func suspendNewBackend(c *cluster.Cluster, n *cluster.Node) (resume func()) {
	c.T.Helper()
	ctx := c.T.Context()
	conn, err := n.Connect(ctx, "postgres")
	failOn(c.T, err)
	c.T.Cleanup(func() { _ = conn.Close(ctx) })
	var pid int
	failOn(c.T, conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid))
	return suspendProcess(c, pid)
}

// suspendProcess stops a process until resume is called or the test ends. The process may be killed meanwhile.
func suspendProcess(c *cluster.Cluster, pid int) (resume func()) {
	c.T.Helper()
	failOn(c.T, syscall.Kill(pid, syscall.SIGSTOP))
	resume = sync.OnceFunc(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	c.T.Cleanup(resume)
	return resume
}
