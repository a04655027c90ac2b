package sim

import (
	"time"

	"matriarch/fsm"
)

// overriddenThenLost empties synchronous_standby_names while the standbys lag. The agent restores the setting, and the
// primary's host is lost before the standbys have received the commits that did not wait.
func (s *scenario) overriddenThenLost() string {
	_, standbys := s.primaryAndStandbys(0)
	for _, m := range standbys {
		s.setReplicationDelay(s.primary, m, 8*time.Second)
	}
	s.primary.overrideSync(fsm.SyncSet{})
	_ = sleep(s.ctx, time.Second)
	s.powerOffFor(s.primary, 30*time.Second)
	_ = sleep(s.ctx, 12*time.Second)
	for _, m := range standbys {
		s.setReplicationDelay(s.primary, m, time.Millisecond)
	}
	return ""
}
