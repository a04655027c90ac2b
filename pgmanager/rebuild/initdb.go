package rebuild

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// Initializer creates a new database cluster.
type Initializer struct {
	host     *host.Host
	state    *host.StateStore
	sessions *host.Sessions
	data     *datadir.Dir
}

// NewInitializer returns the Initializer of a server. A server must have only one.
func NewInitializer(h *host.Host, state *host.StateStore, sessions *host.Sessions, data *datadir.Dir) *Initializer {
	return &Initializer{host: h, state: state, sessions: sessions, data: data}
}

// InitDB creates a database cluster and returns its system identifier. It works beside the data directory and renames
// the result, so an interrupted run leaves nothing that looks finished. It does nothing if it has created the cluster
// before.
func (i *Initializer) InitDB(ctx context.Context) (systemID string, err error) {
	if id, done, err := i.checkExisting(); done || err != nil {
		return id, err
	}
	defer errutil.WrapResult(&err, "initialise %s", i.host.DataDir)
	p, err := i.data.Locate()
	if err == nil {
		err = i.data.CheckReplaceable(p)
	}
	if err != nil {
		return "", err
	}
	tmp := p.Path + ".initdb"
	if err := errors.Join(i.data.Discard(p, tmp), i.data.CreateSibling(tmp)); err != nil {
		return "", err
	}
	if err := i.CreateCluster(ctx, tmp); err != nil {
		return "", err
	}
	if err := settings.MakeStandby(i.host, tmp); err != nil {
		return "", err
	}
	id, err := host.SystemIDOf(i.host.Account, tmp)
	if err != nil {
		return "", err
	}
	// The record comes first. A crash then leaves a record without data, which the next run overwrites.
	if err := i.state.MarkFinished(id, nil); err != nil {
		return "", err
	}
	if err := i.data.MoveIn(tmp); err != nil {
		return "", err
	}
	i.host.Log.Info("data directory initialised", "path", i.host.DataDir, "system_id", id)
	return id, nil
}

// checkExisting reports whether the data directory is one that InitDB or Clone has finished. Other data is an error.
func (i *Initializer) checkExisting() (id string, done bool, err error) {
	empty, err := host.IsEmptyDir(i.host.Account, i.host.DataDir)
	if err != nil || empty {
		return "", false, err
	}
	l, err := i.state.Read()
	if err != nil {
		return "", false, err
	}
	id, err = i.host.ReadSystemID()
	if err != nil || id != l.SystemID || l.Unfinished != nil {
		return "", false, fmt.Errorf("initialise %s: %w: adopt it, choose another data_dir, or move it away",
			i.host.DataDir, host.ErrForeignCluster)
	}
	return id, true, nil
}

func (i *Initializer) initdb(ctx context.Context, dir string) error {
	pwfile, done, err := i.host.WriteSecretFile(i.sessions.Passwords().Superuser + "\n")
	if err != nil {
		return err
	}
	defer done()
	args := func(locale string) []string {
		all := []string{
			"-D", dir, "--username=" + i.host.Superuser, "--pwfile=" + pwfile, "--auth=scram-sha-256",
			"--encoding=UTF8", "--locale=" + locale, "--data-checksums",
		}
		if i.host.WALDir != "" {
			all = append(all, "--waldir="+datadir.ManagedDirFor(i.host.WALDir, "wal", host.Timestamp(time.Now())))
		}
		return all
	}
	_, err = i.host.RunTool(ctx, "initdb", args("C.UTF-8")...)
	if err == nil || !strings.Contains(err.Error(), "invalid locale") {
		return err
	}
	i.host.Log.Warn("locale C.UTF-8 is not installed, the cluster gets locale C")
	if err := i.data.CreateSibling(dir); err != nil {
		return err
	}
	_, err = i.host.RunTool(ctx, "initdb", args("C")...)
	return err
}

// setInitialLimits replaces the limits that initdb wrote to the control file with the node's. PostgreSQL is always
// started as a standby, and a standby cannot start with lower limits.
func (i *Initializer) setInitialLimits(ctx context.Context, dir string) error {
	args := []string{"--single", "-D", dir, "-c", "shared_preload_libraries="}
	managed := pgconf.Settings{Parameters: i.host.Parameters, Citus: i.host.Citus}.Managed()
	for _, l := range settings.Limits {
		if v, ok := managed[l.Name]; ok {
			args = append(args, "-c", l.Name+"="+v)
		}
	}
	_, err := i.host.RunTool(ctx, "postgres", append(args, host.MaintenanceDB)...)
	return errutil.Wrap(err, "set the first limits")
}

// CreateCluster creates a database cluster with the node's limits in the empty directory dir.
func (i *Initializer) CreateCluster(ctx context.Context, dir string) error {
	if err := i.initdb(ctx, dir); err != nil {
		return err
	}
	return i.setInitialLimits(ctx, dir)
}

// CreateScratchCluster creates a temporary cluster beside the data directory, and returns its path and its control
// file.
func (i *Initializer) CreateScratchCluster(
	ctx context.Context,
) (dir string, control []byte, remove func() error, err error) {
	p, err := i.data.Locate()
	if err != nil {
		return "", nil, nil, err
	}
	dir = p.Path + ".initdb"
	if err := i.data.CreateSibling(dir); err != nil {
		return "", nil, nil, err
	}
	remove = func() error { return i.data.RemoveBeside(p, dir) }
	if _, err = i.host.RunTool(ctx, "initdb", "--no-sync", "-D", dir); err == nil {
		control, err = i.host.ReadSmallFile(filepath.Join(dir, "global", "pg_control"))
	}
	if err != nil {
		return "", nil, nil, errors.Join(err, remove())
	}
	return dir, control, remove, nil
}
