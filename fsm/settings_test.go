package fsm

import (
	"testing"
	"time"
)

func TestOutdatedSettingsAreRefused(t *testing.T) {
	s, _ := play(t, NewState(), boot)
	first := s.Cluster.ReplaceSettings(with(s.Cluster.Settings, func(s *Settings) { s.TTL = time.Minute }), "anna")
	second := s.Cluster.ReplaceSettings(with(s.Cluster.Settings, func(s *Settings) { s.CheckTimeline = true }), "bob")
	s, res := play(t, s, first, second)
	if res.OK || !res.Conflict || s.Cluster.Settings.TTL != time.Minute || s.Cluster.Settings.CheckTimeline {
		t.Errorf("result %+v, settings %+v", res, s.Cluster.Settings)
	}
}
