package rebuild

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// Initializer creates a new database cluster.
type Initializer struct {
	Host     *host.Host
	State    *host.StateStore
	Sessions *host.Sessions
	Data     *datadir.Dir
}

// InitSpec describes a new data directory.
type InitSpec struct {
	fsm.InitOptions

	Cluster settings.ClusterParameters // the parameters with which the server will first start
}

// InitDB is InitDBWith with the default options.
func (i *Initializer) InitDB(ctx context.Context) (systemID string, err error) {
	return i.InitDBWith(ctx, InitSpec{})
}

// InitDBWith runs initdb and the post-init script, and returns the new cluster's system identifier. It builds the
// cluster next to the data directory and then renames it, so a failed run leaves nothing that looks finished. If an
// earlier call has already created the cluster, InitDBWith only returns its identifier.
func (i *Initializer) InitDBWith(ctx context.Context, o InitSpec) (systemID string, err error) {
	if id, done, err := i.checkExisting(); done || err != nil {
		return id, err
	}
	defer errutil.WrapResult(&err, "could not initialize data directory %s", i.Host.DataDir)
	p, err := i.Data.Locate()
	if err == nil {
		err = i.Data.CheckReplaceable(p)
	}
	if err != nil {
		return "", err
	}
	tmp := p.Path + ".initdb"
	if err := errors.Join(i.Data.Discard(p, tmp), i.Data.CreateSibling(tmp)); err != nil {
		return "", err
	}
	if err := i.CreateCluster(ctx, tmp, o); err != nil {
		return "", err
	}
	if err := settings.MakeStandby(i.Host, tmp); err != nil {
		return "", err
	}
	id, err := host.SystemIDOf(i.Host.Account, tmp)
	if err != nil {
		return "", err
	}
	// Save the local state first. A crash then leaves a state without data, which the next run overwrites.
	if err := i.State.MarkFinished(id, nil); err != nil {
		return "", err
	}
	if err := i.Data.MoveIntoPlace(tmp); err != nil {
		return "", err
	}
	i.Host.Log.Info("data directory initialized", "path", i.Host.DataDir, "system_id", id)
	return id, nil
}

// checkExisting reports whether the data directory already holds a cluster that InitDB or Clone has completed, and
// returns its system identifier. Any other content is an error.
func (i *Initializer) checkExisting() (id string, done bool, err error) {
	empty, err := host.IsEmptyDir(i.Host.Account, i.Host.DataDir)
	if err != nil || empty {
		return "", false, err
	}
	l, err := i.State.Read()
	if err != nil {
		return "", false, err
	}
	id, err = i.Host.ReadSystemID()
	if err != nil || id != l.SystemID || l.Unfinished != nil {
		return "", false, fmt.Errorf("cannot initialize data directory %s: %w: adopt it, choose another data_dir, "+
			"or move it away",
			i.Host.DataDir, host.ErrForeignCluster)
	}
	return id, true, nil
}

func (i *Initializer) initdb(ctx context.Context, dir string, options map[string]string) error {
	pwfile, done, err := i.Host.WriteSecretFile(i.Sessions.Passwords().Superuser + "\n")
	if err != nil {
		return err
	}
	defer done()
	args := []string{"-D", dir, "--username=" + i.Host.Superuser, "--pwfile=" + pwfile, "--auth=scram-sha-256"}
	if i.Host.WALDir != "" {
		args = append(args, "--waldir="+datadir.ManagedDirFor(i.Host.WALDir, "wal", host.Timestamp(time.Now())))
	}
	return runInitDB(ctx, i.Host, options, args...)
}

// runInitDB runs initdb with the arguments, the operator's options, and Matriarch's defaults for the other options.
func runInitDB(ctx context.Context, h *host.Host, options map[string]string, args ...string) error {
	run := func(defaultLocale string) error {
		all := map[string]string{"encoding": "UTF8", "locale": defaultLocale}
		maps.Copy(all, options)
		flags := []string{"--data-checksums"}
		for _, name := range slices.Sorted(maps.Keys(all)) {
			flags = append(flags, "--"+name+"="+all[name])
		}
		_, err := h.RunTool(ctx, "initdb", append(flags, args...)...)
		return err
	}
	// initdb checks the locale before it creates any file.
	err := run("C.UTF-8")
	if err == nil || options["locale"] != "" || !strings.Contains(err.Error(), "invalid locale") {
		return err
	}
	h.Log.Warn("a locale is not installed: running initdb with the default locale C instead of C.UTF-8")
	return run("C")
}

// TryInitDB returns an error if initdb refuses the options on this host. It runs initdb in a temporary directory.
func TryInitDB(ctx context.Context, h *host.Host, options map[string]string) error {
	options = maps.Clone(options)
	delete(options, fsm.SegmentSizeOption) // A large segment could fill the temporary directory.
	if len(options) == 0 {
		return nil
	}
	var dir string
	err := h.Account.Do(func() (err error) {
		dir, err = os.MkdirTemp("/tmp", "matriarch-initdb-") // The caller's TMPDIR may be private.
		return err
	})
	if err != nil {
		return fmt.Errorf("could not test the initdb options: %w", err)
	}
	err = runInitDB(ctx, h, options, "-D", dir, "--no-sync", "--auth=reject")
	return errors.Join(errutil.Wrap(err, "cannot use the initdb options"), h.RemoveAll(dir))
}

// CreateCluster runs initdb in the empty directory dir. It then starts the new cluster once in single-user mode, so
// that pg_control records this node's values of max_connections and similar parameters instead of initdb's. This
// matters because Matriarch always starts PostgreSQL as a standby, and a standby refuses to start with lower values
// than those in pg_control. If there is a post-init script, the server for that script records the values instead.
func (i *Initializer) CreateCluster(ctx context.Context, dir string, o InitSpec) error {
	if err := i.initdb(ctx, dir, o.InitDB); err != nil {
		return err
	}
	// initdb has vacuumed and analyzed template1, but its statistics would make autovacuum repeat that within a minute.
	if err := i.Host.RemoveAll(filepath.Join(dir, "pg_stat", "pgstat.stat")); err != nil {
		return err
	}
	var args []string
	managed := pgformat.Settings{Parameters: i.Host.Parameters, Citus: i.Host.Citus}.Managed()
	effective := settings.FromConfig(i.Host.Config, settings.Desired{Cluster: o.Cluster}).Managed()
	for _, l := range settings.Limits {
		if v, ok := effective[l.Name]; ok {
			args = append(args, "-c", l.Name+"="+v)
		}
	}
	if o.PostInit != "" {
		args = append(args, "-c", "shared_preload_libraries="+managed["shared_preload_libraries"])
		return i.runPostInit(ctx, dir, o.PostInit, args)
	}
	args = append([]string{"--single", "-D", dir, "-c", "shared_preload_libraries="}, args...)
	_, err := i.Host.RunTool(ctx, "postgres", append(args, host.MaintenanceDB)...)
	return errutil.Wrap(err, "could not record max_connections and related parameters in pg_control")
}

// CreateScratchCluster runs initdb in a temporary directory next to the data directory. It returns that directory, the
// contents of its pg_control, and a function that removes the directory.
func (i *Initializer) CreateScratchCluster(
	ctx context.Context,
) (dir string, control []byte, remove func() error, err error) {
	p, err := i.Data.Locate()
	if err != nil {
		return "", nil, nil, err
	}
	dir = p.Path + ".initdb"
	if err := i.Data.CreateSibling(dir); err != nil {
		return "", nil, nil, err
	}
	remove = func() error { return i.Data.RemoveSibling(p, dir) }
	_, err = i.Host.RunTool(ctx, "initdb", "--no-sync", "-D", dir)
	if err == nil {
		control, err = i.Host.ReadSmallFile(filepath.Join(dir, "global", "pg_control"))
	}
	if err != nil {
		return "", nil, nil, errors.Join(err, remove())
	}
	return dir, control, remove, nil
}
