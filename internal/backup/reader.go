package backup

import (
	"context"

	"matriarch/fsm"
)

// Reader is the part of a Tool that changes nothing in the repository.
type Reader interface {
	Get(ctx context.Context, name, path string) error
	List(ctx context.Context) ([]Backup, error)
	Segments(ctx context.Context) ([]string, error)
	Tablespaces(ctx context.Context, label string) (map[string]string, error)
	Restore(ctx context.Context, label string, to Place) error
}

// NewReader opens a group of another cluster. Unless systemID is 0, Get needs a control file with that identifier in s.DataDir: pgBackRest finds the archive by it.
func NewReader(ctx context.Context, kind string, s Server, run Runner) (r Reader, systemID uint64, err error) {
	if r, err = New(kind, s, run); err != nil || kind != fsm.PgBackRest {
		return r, 0, err
	}
	i, err := pgBackRest{Server: s, run: run}.info(ctx)
	for _, db := range i.DB {
		if err == nil && db.Repo == i.readable()[0] {
			systemID = db.SystemID
		}
	}
	return r, systemID, err
}
