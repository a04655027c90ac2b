package fsm

import (
	"slices"
)

// Repository is what the last check found in one of the places that hold a group's WAL and backups.
type Repository struct {
	// ID is pgBackRest's number of the repository. The only repository of any other tool has the ID 0.
	ID int `json:"id"`
	// Unavailable is the error with which the repository could not be found or read.
	Unavailable string `json:"unavailable,omitempty"`
	// MissingHistory is the newest archived timeline, if the repository does not have its history file.
	MissingHistory Timeline `json:"missing_history,omitempty"`
}

// Repository returns the record of one repository. It has no findings if the repository was never checked.
func (b GroupBackups) Repository(id int) Repository {
	if i := slices.IndexFunc(b.Repositories, func(r Repository) bool { return r.ID == id }); i >= 0 {
		return b.Repositories[i]
	}
	return Repository{ID: id}
}
