package newcluster

import (
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"sync"

	"matriarch/fsm"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// NewCopier returns a Copier for the empty data directory of a configuration. It writes its progress to out. The caller
// must close Copier.PG.
func NewCopier(pgcfg host.Config, from fsm.Source, out io.Writer) (_ *Copier, err error) {
	if id, err := datadir.DataSystemID(pgcfg.User, pgcfg.DataDir); err != nil {
		return nil, err
	} else if id != "" {
		return nil, message.Errorf("data directory %s is not empty:"+
			"\nHINT: move it away, or choose another directory with --data-dir", pgcfg.DataDir)
	}
	if err := osuser.MkdirAllTraversable(filepath.Dir(pgcfg.RunDir)); err != nil {
		return nil, fmt.Errorf("could not create the state directory: %w", err)
	}
	pgcfg.Superuser, pgcfg.TLS, pgcfg.QuotesPrograms = pgformat.ManagerRole, false, true
	pgcfg.WALClient, err = serverconfig.WALClientCommand(pgcfg)
	if err != nil {
		return nil, err
	}
	m, err := pgmanager.New(pgcfg, slog.New(slog.NewTextHandler(out, nil)))
	var mu sync.Mutex // guards live
	live := tty.NewLive(out)
	say := func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		live = tty.NewLive(out) // The last progress line stays on the screen.
		tty.Of(out).Linef(format, args...)
	}
	show := func(stats progress.Stats) {
		mu.Lock()
		defer mu.Unlock()
		live.Show(progress.Task{Name: "copy", Stats: stats})
	}
	return &Copier{
		PG: m, Socket: serverconfig.WALSocket(pgcfg), From: from, Printf: say, ShowProgress: show,
	}, err
}
