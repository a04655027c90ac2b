package ops

import (
	"context"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/pgmanager"
)

// serverWatch shows the progress of one server's checkpoint or WAL replay, and lets a procedure wait for as long as
// that work advances.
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
	var stats progress.Stats
	if st.Self != nil {
		now.replayed, stats = st.Self.Report.Replayed, progress.OfReport(st.Self.Report)
	}
	if st.Checkpoint.IsAwaited {
		stats = progress.Stats{Activity: "writing a checkpoint", Done: st.Checkpoint.Written}
		stats = w.meter.Measure(time.Now(), stats)
	}
	if stats.Activity == "" {
		w.r.ShowProgress()
	} else {
		w.r.ShowProgress(progress.Task{Name: st.Name, Stats: stats})
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.latest = now
}
