package enroll

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"matriarch/consensus"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
)

// checkHost verifies that a node with the configuration cfg could run on this host, and returns PostgreSQL's programs.
// The error lists all problems, such as ports that are in use. If adopt is true, PostgreSQL's port may be in use.
// Nothing is changed.
func checkHost(ctx context.Context, cfg config.Config, adopt bool) (pghost.Tools, error) {
	full := cfg.Complete()
	full.Node.ID = "00000000-0000-4000-8000-000000000000" // The real id is generated later.
	var res preflight.Result
	o := preflight.Options{IsNewNode: true, IgnoresFixedKeys: true} // An interrupted bootstrap has recorded some.
	if err := full.Validate(); err != nil {
		res = preflight.CheckRemainingKeys(ctx, err, o)
	} else {
		res = preflight.Check(ctx, full, o)
	}
	errs := []error{res.Err()}
	ports := [][2]string{{"--listen", full.Listen}, {"--api", full.API.Listen}}
	for kind, addr := range full.Proxy.Listeners() {
		ports = append(ports, [2]string{"--proxy-" + kind, addr})
	}
	// An adopted data directory works even on a mount point, so the operator only gets a note about that.
	if !cfg.Node.Arbiter && !adopt {
		errs = append(errs, datadir.CheckNotMountPoint(full.PostgreSQL.User, full.PostgreSQL.DataDir))
		ports = append(ports, [2]string{"--pg-listen", full.PostgreSQL.Listen})
	}
	for _, l := range ports {
		ln, err := net.Listen("tcp", l[1]) //nolint:noctx // only tests whether the port is free
		if adopt && l[0] == "--api" && errors.Is(err, syscall.EADDRINUSE) && hasPatroniFile(full.PostgreSQL.DataDir) {
			errs = append(errs, message.Errorf("the server is managed by Patroni, and %s is in use:"+
				"\nHINT: leave Patroni running, and use 'matriarch takeover' instead of --adopt", l[1]))
			continue
		}
		if err != nil {
			errs = append(errs, config.ListenError(err, l[0], l[1]))
			continue
		}
		errs = append(errs, ln.Close())
	}
	errs = append(errs, cmp.Or(statedir.CheckDirectories(full), checkWritable(full.StateDir)))
	return res.Tools, errlist.Join(errs...)
}

func hasPatroniFile(dataDir string) bool {
	_, err := os.Lstat(filepath.Join(dataDir, "patroni.dynamic.json"))
	return err == nil
}

// checkWritable returns an error unless dir, or its nearest existing parent, can be written.
func checkWritable(dir string) error {
	for p := dir; ; p = filepath.Dir(p) {
		st, err := os.Stat(p)
		if errors.Is(err, fs.ErrNotExist) && p != "/" {
			continue
		}
		if err != nil {
			return fmt.Errorf("could not access state directory %s: %w", dir, err)
		}
		if !st.IsDir() {
			return fmt.Errorf("state directory %s: %s is not a directory", dir, p)
		}
		probe, err := os.CreateTemp(p, ".matriarch-probe-")
		if err != nil {
			return message.Errorf("cannot use state directory %s: %s is not writable: %w:"+
				"\nHINT: run as root, or choose another directory with --state-dir", dir, p, err)
		}
		return errors.Join(probe.Close(), os.Remove(probe.Name()))
	}
}

// CheckNotMember returns an error if the host already belongs to a cluster.
func CheckNotMember(dir statedir.Dir) error {
	if !dir.Exists() {
		return nil
	}
	id, err := dir.Load()
	if err != nil {
		return err
	}
	return message.Errorf("this host is already node %s of cluster %s (state directory %s):"+
		"\nDETAIL: nothing was changed;"+
		"\nHINT: see 'matriarch status', or choose another --state-dir and --config for a new cluster", id.Name,
		id.ClusterID, dir)
}

// CheckNotRunning returns an error if a running node uses the Raft directory.
func CheckNotRunning(raftDir string) error {
	_, _, _, err := consensus.Inspect(raftDir)
	if errors.Is(err, consensus.ErrRunning) {
		return err
	}
	return nil // A damaged or missing directory is no obstacle.
}
