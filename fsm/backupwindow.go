package fsm

import (
	"cmp"
	"time"
)

const defaultWindow = 7 * day

// backupWindowProtocol is the protocol version from which the state lists the full backups of the whole window, and has
// GroupBackups.FirstEnded.
const backupWindowProtocol = 4

// Window returns the setting backup_window, which is 0 if that is off.
func (b Backups) Window() time.Duration { return max(cmp.Or(b.CustomWindow, defaultWindow), 0) }

// windowValue returns the parser and formatter of the setting backup_window.
func windowValue(b *Backups) settingValue {
	window := b.Window()
	value := orOff(&window, durationValue(&window, time.Hour, 3660*day))
	return settingValue{
		Get: func() string { window = b.Window(); return value.Get() },
		set: func(text string) error {
			err := value.set(text)
			if err == nil && window == defaultWindow {
				b.CustomWindow = 0
			} else if err == nil {
				b.CustomWindow = cmp.Or(window, -1)
			}
			return err
		},
	}
}

// WindowStart returns the time by which a group's oldest backup must have ended, so that the cluster can be restored to
// any time within backup_window. Citus restores a time from the last restore point before it. The result is the zero
// time if backup_window is off.
func (s *State) WindowStart(now time.Time) time.Time {
	b := s.Cluster.Settings.Backups
	if b.Window() == 0 {
		return time.Time{}
	}
	start := now.Add(-b.Window())
	if point, ok := s.PointBefore(start); ok && b.PointEvery != 0 && s.NeedsCommonRestorePoint() {
		return point.From
	}
	return start
}

// FindShortWindow returns the beginning of the restorable range if that has lost a part of backup_window. The time
// before the first backups does not count, and neither does a group that cannot be restored at all.
func (s *State) FindShortWindow(now time.Time) (from time.Time, isShort bool) {
	b := s.Cluster.Settings.Backups
	start := now.Add(-b.Window())
	for _, id := range s.ActiveGroups() {
		g := s.Groups[id]
		first := g.Backups.FirstEnded
		ownFrom, _ := g.RecoverableRange()
		if at, _ := s.RecoverableRange(g); !first.IsZero() && (first.Before(start) || first.Before(ownFrom)) {
			from = later(from, at)
		}
	}
	return from, b.Window() != 0 && from.After(start)
}
