package admin

import (
	"fmt"
	"time"

	"matriarch/fsm"
)

func pointEvery() Setting {
	return Setting{
		"restore_point_every", "how often a Citus cluster writes a restore point; it can be restored to these only; off: only with 'matriarch backup point'",
		func(s fsm.Settings) string {
			if s.Backups.PointEvery() == 0 {
				return off
			}
			return s.Backups.PointEvery().String()
		},
		func(s *fsm.Settings, v string) error {
			d, err := time.ParseDuration(v)
			switch {
			case v == off:
				d = -1
			case err != nil || d < time.Second || d > 24*time.Hour || d%time.Second != 0:
				return fmt.Errorf("%q: write whole seconds from 1s to 24h, or off", v)
			}
			s.Backups.Points = d
			return nil
		},
	}
}

// restoreTestEvery is "once", "off" or an interval. An interval includes the test after the first backup.
func restoreTestEvery() Setting {
	const once = "once"
	return Setting{
		"restore_test_every",
		"how often a restore is tested beside a member's data; once: after the first backup in each repository; " +
			"off: only with 'matriarch backup test'",
		func(s fsm.Settings) string {
			switch {
			case s.Backups.Test != 0:
				return s.Backups.Test.String()
			case s.Backups.SkipFirstTest:
				return off
			}
			return once
		},
		func(s *fsm.Settings, v string) error {
			d, err := time.ParseDuration(v)
			if v != off && v != once && (err != nil || d < time.Hour || d > 366*24*time.Hour) {
				return fmt.Errorf("%q must be once, off, or a duration from 1h to 8784h", v)
			}
			s.Backups.Test, s.Backups.SkipFirstTest = d, v == off
			return nil
		},
	}
}
