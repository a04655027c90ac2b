package pgmanager

import (
	"context"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
)

// keepAge notices when an older data directory has taken the place of the one that ran here: one restored from a copy, or a former data_dir. It
// lacks what this node confirmed in the other until it has received all that its primary has. What tells is the latest checkpoint, which only a
// clone or a rewind takes back.
func (m *Manager) keepAge(o Observation, checkpoint fsm.LSN) error {
	l, err := m.Local()
	if err != nil {
		return err
	}
	isOriginalRestored := false
	if l.Older && l.Copy != "" && checkpoint >= l.Checkpoint && !l.wasShortenedOn(o.Flushed.Timeline) {
		now := m.directoryIdentity()
		isOriginalRestored = now != "" && now != l.Copy && (l.Directory == "" || now == l.Directory)
	}
	switch {
	case !l.Older && checkpoint == l.Checkpoint, l.Older && !isOriginalRestored && !l.isProvedCompleteBy(o):
		return nil
	case !l.Older && checkpoint < l.Checkpoint:
		m.log.Warn("the data directory is older than the one that ran here before", "checkpoint", checkpoint.String(), "before", l.Checkpoint.String())
		err := m.change(func(l *Local) error { l.Older, l.Copy = true, m.directoryIdentity(); return nil })
		if err != nil {
			return fmt.Errorf("record that the data directory is an older copy: %w", err)
		}
		return nil
	}
	select {
	case m.aging <- struct{}{}:
		go func() { // a slow disk must not make a healthy server seem silent
			defer func() { <-m.aging }()
			err := m.change(func(now *Local) error {
				if now.Checkpoint == l.Checkpoint && now.Older == l.Older { // else the data directory is another by now
					now.Checkpoint, now.Older, now.Copy = checkpoint, false, ""
					now.Directory = m.directoryIdentity()
				}
				return nil
			})
			if err != nil { // an older copy would be noticed later; nothing that works is to end for that
				m.log.Warn("could not record the data directory's WAL position", "error", err)
			}
		}()
	default:
	}
	return nil
}

// detectHotCopy marks the data directory as an older copy if it was copied from a server that was not shut down. The
// original may have confirmed commits after the copy was made, even if both have the same latest checkpoint. A copy of
// a server that was shut down is an ordinary move to another disk or host.
func (m *Manager) detectHotCopy(ctx context.Context, l Local) error {
	current := m.directoryIdentity()
	if current == "" || current == l.Directory {
		return nil
	}
	isHotCopy := false
	if l.Directory != "" {
		c, err := m.ControlData(ctx)
		if err != nil {
			return err
		}
		if isHotCopy = !c.Clean(); !isHotCopy && c.Checkpoint < l.Checkpoint {
			return nil // keepAge will mark this directory, and the record still has to recognize the original.
		}
	}
	return m.change(func(l *Local) error {
		switch {
		case isHotCopy:
			m.log.Warn("the data directory was copied from a server that was not shut down: " +
				"this node does not count in elections until it has caught up with a primary")
			l.Older, l.Copy = true, current
		case !l.Older:
			l.Directory = current
		}
		return nil
	})
}

// directoryIdentity tells a data directory from its copies, wherever they are moved. PG_VERSION is written once, and
// that of a copy is another file with another birth time. The result is empty if the birth time is unknown.
func (m *Manager) directoryIdentity() (id string) {
	_ = m.os.Do(func() error { // nothing may be concluded from a failed look
		var st unix.Statx_t
		err := unix.Statx(unix.AT_FDCWD, filepath.Join(m.cfg.DataDir, "PG_VERSION"), 0, unix.STATX_BTIME, &st)
		if err == nil && st.Mask&unix.STATX_BTIME != 0 {
			id = fmt.Sprintf("%d.%09d", st.Btime.Sec, st.Btime.Nsec)
		}
		return err
	})
	return id
}

// complete reports whether the server has everything that its group has: it is the primary, or has received what the primary had to send.
func (o Observation) complete() bool {
	r := o.Receiver
	return !o.InRecovery || r != nil && r.Status == "streaming" && r.LatestLSN > 0 && r.FlushedLSN >= r.LatestLSN && r.FlushedLSN >= o.ReplayLSN
}
