package decide

import (
	"time"

	"matriarch/fsm"
)

// EndExpiredTrials returns the commands that end parameter trials. In a trial, one standby tests PostgreSQL parameters
// for a limited time. The trial ends when that time is over, or when the standby has become primary.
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
