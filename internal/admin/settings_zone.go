package admin

import (
	"cmp"
	"fmt"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func syncZonePreference() Setting {
	return Setting{
		"synchronous_zone_preference", "prefer synchronous standbys outside the primary's zone: other or none",
		func(s fsm.Settings) string { return cmp.Or(s.SyncZone, "none") },
		func(s *fsm.Settings, v string) error {
			if v != decide.ZoneOther && v != "none" {
				return fmt.Errorf("%q must be other or none", v)
			}
			s.SyncZone = strings.TrimSuffix(v, "none")
			return nil
		},
	}
}
