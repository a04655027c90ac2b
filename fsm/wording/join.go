package wording

import (
	"fmt"

	"matriarch/fsm"
)

// JoinHint returns the 'matriarch join' command that adds the first node of a Citus group that Matriarch does not
// manage yet. If the cluster was restored from a backup, the command restores this group too. Otherwise the command
// takes over the group's running PostgreSQL server.
func JoinHint(o fsm.Origin, g fsm.GroupID) string {
	if o.Source != nil {
		return fmt.Sprintf("'matriarch join --from-backup --group %d' on a new host", g)
	}
	return "'matriarch join --adopt' on the host of its primary"
}
