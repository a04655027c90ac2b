package backupjob

import (
	"context"
	"errors"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/pgmanager/rebuild"
)

// OpenBackup returns the specification with which a clone restores a backup.
func (jobs *Runner) OpenBackup(ctx context.Context, b fsm.Backup) (p rebuild.RestoreSpec, err error) {
	s := jobs.State()
	t, err := jobs.tools.Tool(s)
	if err != nil {
		return p, err
	}
	if t == nil {
		return p, errors.New("backups were switched off")
	}
	last, _ := s.Groups[jobs.Group()].LastGrant()
	p.Timeline, p.Size = last.Timeline, b.Size
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		return t.Restore(ctx, b.Label, backup.Place{Dir: dir, WAL: wal, Spaces: spaces})
	}
	p.Tablespaces, err = t.Tablespaces(ctx, b.Label)
	return p, err
}
