package decide

import (
	"time"

	"matriarch/fsm"
)

// lostAfter is how long a member must be silent before an operator may declare its data lost.
const lostAfter = 5 * time.Second

// FindRespondingDataHolder returns a member of group g that responds and may have usable data, preferring the lease
// holder. A group with such a member is not lost. The function silence returns the time since a node's last keepalive.
// A member whose PostgreSQL fails to start counts, because the cause may be a missing library or a bad parameter.
func FindRespondingDataHolder(
	s *fsm.State, g fsm.GroupID, silence func(fsm.NodeID) time.Duration,
) (holder fsm.Node, found bool) {
	for _, n := range s.Members(g) {
		hasData := n.Report.RuleClass != ClassNoData && n.Report.RuleClass != ClassDamagedData
		if hasData && silence(n.ID) < lostAfter && (!found || n.ID == s.Groups[g].Lease.Holder) {
			holder, found = n, true
		}
	}
	return holder, found
}
