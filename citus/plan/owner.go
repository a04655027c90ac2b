package plan

import (
	"slices"

	"matriarch/fsm"
)

// Ownership holds the facts of one server that decide who owns the extension citus in one database. An empty name
// stands for Matriarch's role.
type Ownership struct {
	Owner   string `json:"owner"`
	Initial string `json:"initial"` // the superuser that initdb has created
	// Superusers lists the operator's superusers that can log in, and for which Citus has credentials.
	Superusers []string `json:"superusers"`
	// IsExposed is true if an ordinary role owns the database or a function in it.
	IsExposed bool `json:"is_exposed"`
}

// chooseOwner returns the role that should own the extension citus on group g, or "" for Matriarch's role.
//
// Citus does parts of its work over connections of that owner, and those see the uncommitted objects of a migration
// only if the owner runs it. So the operator's superuser owns the coordinator's extension, as it would without
// Matriarch. But those connections use the database's search_path. Where an ordinary role can change that path, or has
// a function that may be on it, the owner is Matriarch's role, whose search_path is fixed. The right CREATE alone does
// not count, because Citus lets such a role become a superuser regardless of the extension's owner.
func chooseOwner(g fsm.GroupID, actual map[fsm.GroupID]Actual) string {
	if g != 0 {
		return ""
	}
	for _, role := range []string{actual[0].Ownership.Owner, actual[0].Ownership.Initial} {
		isSuitable := true
		for _, a := range actual {
			if a.Extension != "" && (a.Ownership.IsExposed || !slices.Contains(a.Ownership.Superusers, role)) {
				isSuitable = false
			}
		}
		if isSuitable {
			return role
		}
	}
	return ""
}
