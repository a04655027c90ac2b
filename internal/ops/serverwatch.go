package ops

import (
	"context"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent/nodeprogress"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/pgmanager"
)

// serverWatch shows the progress of one server's checkpoint or WAL replay, and lets a procedure wait for as long as
// that work advances. For a primary, the replay is that of its switchover candidate.
type serverWatch struct {
	r         *Runner
	fetchedAt time.Time
	meter     progress.Meter

	mu     sync.Mutex
	latest serverProgress
}

type serverProgress struct {
	checkpoint pgmanager.CheckpointProgress
	replayed   int64
}

func (r *Runner) watchServer() *serverWatch { return &serverWatch{r: r, fetchedAt: time.Now()} }

// await calls wait, whose context ends once the server has made no progress for the timeout. It returns wait's error.
func (w *serverWatch) await(ctx context.Context, timeout time.Duration, wait func(context.Context) error) (err error) {
	defer w.r.ShowProgress()
	readProgress := func() serverProgress {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.latest
	}
	_ = poll.WhileAdvancing(ctx, timeout, readProgress, func(ctx context.Context) error {
		err = wait(ctx)
		return err
	})
	return err
}

// refresh asks the node for its progress, at most once a second. It ignores a node that does not answer.
func (w *serverWatch) refresh(ctx context.Context, n fsm.Node) {
	if time.Since(w.fetchedAt) < time.Second {
		return
	}
	if st, err := w.r.FetchStatus(ctx, n); err == nil {
		w.show(st)
	}
	w.fetchedAt = time.Now()
}

func (w *serverWatch) show(st view.Status) {
	now := serverProgress{checkpoint: st.Checkpoint}
	replayer, _ := st.OwnNode()
	if st.Self != nil {
		replayer.Report = st.Self.Report
	}
	if st.State != nil && st.State.Groups[replayer.Group].Lease.Holder == st.Node {
		replayer, _ = FindLaggingCandidate(st.State, replayer.Group)
	}
	switch {
	case st.Checkpoint.IsAwaited:
		stats := progress.Stats{Activity: "writing a checkpoint", Done: st.Checkpoint.Written}
		w.r.ShowProgress(progress.Task{Name: st.Name, Stats: w.meter.Measure(time.Now(), stats)})
	case replayer.Report.ToReplay > 0: // No replay excuses a checkpoint that stands still.
		now.replayed = replayer.Report.Replayed
		w.r.ShowProgress(progress.Task{Name: replayer.Name, Stats: nodeprogress.OfReport(replayer.Report)})
	default:
		w.r.ShowProgress()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.latest = now
}

// FindLaggingCandidate returns the standby whose long WAL replay a switchover of the group may be waiting for. If the
// switchover names no candidate, that is the lagging standby that has replayed the most.
func FindLaggingCandidate(s *fsm.State, g fsm.GroupID) (candidate fsm.Node, isFound bool) {
	op := s.Groups[g].Op
	if op == nil || op.Kind != fsm.Switchover || op.Phase != fsm.Check {
		return candidate, false
	}
	for _, n := range s.Members(g) {
		if n.Report.ToReplay > 0 && (op.To == "" || op.To == n.ID) && n.Report.Replay >= candidate.Report.Replay {
			candidate, isFound = n, true
		}
	}
	return candidate, isFound
}
