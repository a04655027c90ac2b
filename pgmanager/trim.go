package pgmanager

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// TrimWAL makes the WAL of a stopped standby end at fork, where its primary left timeline tl. The rest is set aside first, as before a rewind.
// If the data files depend on any of it, nothing changes: only a rewind helps then. It may be repeated after a crash.
func (m *Manager) TrimWAL(ctx context.Context, tl fsm.Timeline, fork fsm.LSN) error {
	if err := m.trimWAL(ctx, tl, fork); err != nil {
		return fmt.Errorf("set aside the WAL after %s: %w", fork, err)
	}
	return nil
}

func (m *Manager) trimWAL(ctx context.Context, tl fsm.Timeline, fork fsm.LSN) error {
	if pid, ok := m.RunningPostmaster(); ok {
		return fmt.Errorf("%w (pid %d): stop it first", ErrRunning, pid)
	}
	c, err := m.ControlData(ctx)
	if err != nil {
		return err
	}
	if c.MinRecoveryEnd == 0 || c.MinRecoveryEnd > fork || c.Checkpoint >= fork { // 0: it last ran as a primary
		return nil
	}
	if err := m.saveLog(ctx, fork); err != nil {
		return err
	}
	if err := m.change(func(l *Local) error { l.Flushed = FlushRecord{}; return nil }); err != nil {
		return err
	}
	names, _, err := m.logBehind(ctx, fork)
	if err != nil {
		return err
	}
	for _, name := range slices.Backward(names) { // the newest first: what a crash leaves has no hole
		if of, start, ok := pgconf.ParseSegmentName(name, c.SegmentSize); ok && of == tl {
			if err := m.TrimSegment(filepath.Join(m.cfg.DataDir, walDir, name), fork-min(start, fork)); err != nil {
				return err
			}
		}
	}
	return nil
}

// TrimSegment keeps the first bytes of a segment, and fills it up with zeros.
func (m *Manager) TrimSegment(path string, keep fsm.LSN) error {
	if keep == 0 {
		return m.os.Do(func() error {
			if err := os.Remove(path); err != nil {
				return err
			}
			return syncDir(filepath.Dir(path))
		})
	}
	b, err := m.os.ReadFile(path, mostSegment)
	if err != nil {
		return err
	}
	clear(b[min(keep, fsm.LSN(len(b))):])
	return m.replace(path, b, 0o600)
}
