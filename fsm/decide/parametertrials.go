package decide

import (
	"strings"
	"time"

	"matriarch/fsm"
)

// EndExpiredTrials ends the trials of settings whose time has come, and those on a node that has become primary.
func EndExpiredTrials(s *fsm.State, now time.Time) (out []fsm.ParametersPut) {
	for scope, p := range s.Cluster.Tuning.Scopes {
		if !scope.Trial() || p.Until.IsZero() {
			continue
		}
		_, id, _ := strings.Cut(string(scope), "/")
		primary, _ := s.Primary(s.Nodes[fsm.NodeID(id)].Group)
		if string(primary.ID) == id || !now.Before(p.Until) {
			out = append(out, fsm.ParametersPut{Scope: scope, Base: s.Cluster.Tuning.Revision, By: "matriarch"})
		}
	}
	return out
}
