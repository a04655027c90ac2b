package preflight

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

var (
	errNotDirectory = errors.New("is not a directory")
	errKernelFS     = errors.New("is on a kernel file system, which cannot store files")
)

// kernelFileSystems lists the file systems in which even root cannot create files, whatever their permissions say.
var kernelFileSystems = []int64{
	unix.PROC_SUPER_MAGIC, unix.SYSFS_MAGIC, unix.DEVPTS_SUPER_MAGIC, unix.CGROUP_SUPER_MAGIC, unix.CGROUP2_SUPER_MAGIC,
}

// checkDirectory returns an error unless the calling thread can create files in dir, or can create dir and its missing
// parents. The result exists reports whether dir is an existing directory. Nothing is written.
func checkDirectory(dir string) (exists bool, err error) {
	at := dir
	st, err := os.Stat(at)
	for errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		if _, err := os.Lstat(at); err == nil {
			return false, fmt.Errorf("%s is a symbolic link whose target does not exist", at)
		}
		at = filepath.Dir(at)
		st, err = os.Stat(at)
	}
	if err != nil {
		return false, err
	}
	var mount unix.Statfs_t
	_ = unix.Statfs(at, &mount) // After a failure, the permissions decide.
	switch {
	case !st.IsDir():
		err = errNotDirectory
	case slices.Contains(kernelFileSystems, int64(mount.Type)): //nolint:unconvert // The type depends on the platform.
		err = errKernelFS
	default:
		if err = unix.Faccessat(unix.AT_FDCWD, at, unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
			err = fmt.Errorf("is not writable: %w", err)
		}
	}
	switch {
	case err == nil:
		return at == dir, nil
	case at == dir:
		return st.IsDir(), fmt.Errorf("%s %w", dir, err)
	}
	return false, fmt.Errorf("cannot create directory %s: %s %w", dir, at, err)
}

// addPathError records the error of a key whose value is a path. An unusable state directory is reported only once,
// and not for each path inside it.
func (c *checker) addPathError(key, path string, isFatal bool, err error) {
	if err == nil || c.invalid.Concerns(key) || c.isStateDirUnusable && strings.HasPrefix(path, c.cfg.StateDir+"/") {
		return
	}
	if errors.Is(err, fs.ErrPermission) && c.isOwnedByOtherAccount() {
		c.skip("%s, because the node belongs to another account (%v)", key, err)
		return
	}
	err = fmt.Errorf("%s: %w", key, err)
	if isFatal {
		c.addFatal(err)
	} else {
		c.addDefect(err)
	}
}

// isOwnedByOtherAccount reports whether this process is unprivileged and does not own the existing node, so that its
// permissions differ from the agent's.
func (c *checker) isOwnedByOtherAccount() bool {
	st, err := os.Stat(c.cfg.StateDir)
	return c.o.MayBeElsewhere && os.Geteuid() != 0 && err == nil && int(osuser.Owner(st)) != os.Geteuid()
}

// checkAgentDirectory is checkDirectory with the permissions of a starting agent. A running agent has dropped some of
// root's permissions, and regains them in a reload, so a permission error is ignored if the process runs as root.
func checkAgentDirectory(dir string) (exists bool, err error) {
	exists, err = checkDirectory(dir)
	if os.Geteuid() == 0 && errors.Is(err, fs.ErrPermission) {
		return exists, nil
	}
	return exists, err
}

// checkAgentPaths checks the directories to which the agent and the sentinel write.
func (c *checker) checkAgentPaths() {
	exists, err := checkAgentDirectory(c.cfg.StateDir)
	if !c.o.IsNewNode { // bootstrap and join name the flag --state-dir in an error of their own.
		c.addPathError("state_dir", c.cfg.StateDir, !exists, err)
	}
	c.isStateDirUnusable = err != nil && !exists
	_, err = checkAgentDirectory(c.cfg.RaftDir)
	c.addPathError("raft_dir", c.cfg.RaftDir, true, err)
	if c.cfg.Node.Arbiter {
		return
	}
	socket, dir := c.cfg.Sentinel.Socket, filepath.Dir(c.cfg.Sentinel.Socket)
	exists, err = checkAgentDirectory(dir)
	c.addPathError("sentinel.socket", socket, !exists, err)
	if err == nil && !exists && dir != c.cfg.StateDir && dir != c.cfg.RaftDir {
		c.addPathError("sentinel.socket", socket, false, message.Errorf("directory %s does not exist:\nHINT: create it",
			dir))
	}
	if st, err := os.Lstat(socket); err == nil && st.Mode()&fs.ModeSocket == 0 { // The sentinel would delete the file.
		c.addPathError("sentinel.socket", socket, true, fmt.Errorf("%s exists and is not a socket", socket))
	}
}

// checkServerPaths checks the paths to which PostgreSQL's account writes. The agent cannot start without the
// directories of the socket and the log. The other errors keep only PostgreSQL from starting or from being cloned.
func (c *checker) checkServerPaths(as osuser.Account) {
	pg := c.cfg.PostgreSQL
	exists, err := checkServerDirectory(as, pg.SocketDir)
	if exists && err == nil && !c.o.IsNewNode { // An adoption replaces the directory with that of the existing server.
		err = checkDirectoryAs(as, pg.SocketDir)
	}
	c.addPathError("postgresql.socket_dir", pg.SocketDir, !exists, err)
	exists, err = checkServerDirectory(as, filepath.Dir(pg.LogFile))
	if exists {
		err = checkLogFile(as, pg.LogFile, err)
	}
	c.addPathError("postgresql.log_file", pg.LogFile, !exists, err)
	_, err = checkServerDirectory(as, pg.DataDir)
	c.addPathError("postgresql.data_dir", pg.DataDir, false, err)
	if c.o.IsAgentStart {
		return
	}
	if pg.WALDir != "" {
		c.addPathError("postgresql.wal_dir", pg.WALDir, false, checkDirectoryAs(as, pg.WALDir))
	}
	for _, dir := range slices.Sorted(maps.Values(pg.TablespaceMap)) {
		c.addPathError("postgresql.tablespace_map", dir, false, checkDirectoryAs(as, dir))
	}
}

// checkDirectoryAs is checkDirectory with the permissions of the account.
func checkDirectoryAs(as osuser.Account, dir string) error {
	err := as.Do(func() error { _, err := checkDirectory(dir); return err })
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w for user %s", err, as.Name)
	}
	return err
}

// checkServerDirectory checks a directory in which the agent creates entries for PostgreSQL's account. The account must
// be able to reach the directory. The agent uses root's permissions only if no other account controls the path.
func checkServerDirectory(as osuser.Account, dir string) (exists bool, err error) {
	st, err := as.Stat(dir)
	if errors.Is(err, fs.ErrPermission) {
		return false, fmt.Errorf("user %s cannot reach %s: %w", as.Name, dir, err)
	}
	exists = err == nil && st.IsDir()
	if uid, err := osuser.ControllingUID(dir); err == nil && uid == 0 {
		_, err = checkAgentDirectory(dir)
		return exists, err
	}
	return exists, checkDirectoryAs(as, dir)
}

// checkLogFile returns an error unless the account can append to the file. If the file does not exist, the result is
// dirErr, the reason why no file can be created in its directory.
func checkLogFile(as osuser.Account, path string, dirErr error) error {
	return as.Do(func() error {
		switch st, err := os.Lstat(path); {
		case errors.Is(err, fs.ErrNotExist):
			return dirErr
		case err != nil:
			return err
		case !st.Mode().IsRegular():
			return fmt.Errorf("%s is not a regular file", path)
		}
		if err := unix.Faccessat(unix.AT_FDCWD, path, unix.W_OK, unix.AT_EACCESS); err != nil {
			return fmt.Errorf("user %s cannot write to %s: %w", as.Name, path, err)
		}
		return nil
	})
}
