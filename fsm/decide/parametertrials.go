package decide

import (
	"time"

	"matriarch/fsm"
)

// EndExpiredTrials ends the trials of settings whose time has come, and those on a node that has become primary.
func EndExpiredTrials(s *fsm.State, now time.Time) (out []fsm.ParametersPut) {
	for scope, p := range s.Cluster.Parameters.Scopes {
		if !scope.IsTrial() || p.Until.IsZero() {
			continue
		}
		primary, _ := s.Primary(s.Nodes[scope.Node()].Group)
		if primary.ID == scope.Node() || !now.Before(p.Until) {
			out = append(out, fsm.ParametersPut{
				Scope: scope, Base: s.Cluster.Parameters.Revision, By: fsm.Author{Kind: fsm.AuthorMatriarch},
			})
		}
	}
	return out
}
