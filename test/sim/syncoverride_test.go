package sim

import (
	"time"

	"matriarch/fsm"
)

// overriddenThenLost empties synchronous_standby_names while the standbys lag. The agent restores the setting, and the
// primary's host is lost before the standbys have received the commits that did not wait.
func (s *scene) overriddenThenLost() string {
	_, standbys := s.cast(0)
	for _, m := range standbys {
		s.lag(s.old, m, 8*time.Second)
	}
	s.old.overrideSync(fsm.SyncSet{})
	_ = pause(s.ctx, time.Second)
	s.down(s.old, 30*time.Second)
	_ = pause(s.ctx, 12*time.Second)
	for _, m := range standbys {
		s.lag(s.old, m, time.Millisecond)
	}
	return ""
}
