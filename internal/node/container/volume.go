package container

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"matriarch/internal/local/statedir"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// Volume is the directory at which a container's persistent volume is mounted.
type Volume string

// ImageVolume is where the image expects its volume.
const ImageVolume Volume = "/var/lib/matriarch"

// These are the entries of a volume. The node's files are in a subdirectory, because the owner and the mode of a
// mount point belong to the container platform.
const (
	stateDirName = "node"
	lockFileName = "lock"
	// This file in the state directory has the value of MATRIARCH_DATABASE with which the node last became ready.
	databaseFileName = "database"
	// While this file exists, the entry point does not start the agent, so that an operator can run 'matriarch
	// recover'.
	noAgentFileName = "no-agent"
)

func (v Volume) path(names ...string) string {
	return filepath.Join(string(v), filepath.Join(names...))
}

func (v Volume) stateDir() statedir.Dir { return statedir.Dir(v.path(stateDirName)) }

// ConfigFile returns the path of the node's configuration file.
func (v Volume) ConfigFile() string { return v.path(stateDirName, "matriarch.yml") }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// checkMounted returns an error unless a writable file system is mounted at v.
func (v Volume) checkMounted() error {
	mounts, err := procfs.GetMounts()
	if err != nil {
		return fmt.Errorf("could not list the container's mounts: %w", err)
	}
	if !slices.ContainsFunc(mounts, func(m *procfs.MountInfo) bool { return m.MountPoint == string(v) }) {
		return message.Errorf("no volume is mounted at %s, so the data would be lost with the container:"+
			"\nHINT: mount a persistent volume there", v)
	}
	if err := unix.Access(string(v), unix.R_OK|unix.W_OK|unix.X_OK); err != nil {
		return message.Errorf("user %d cannot write to the volume at %s: %w:"+
			"\nHINT: mount it read-write, and change its owner or set fsGroup", os.Getuid(), v, err)
	}
	return nil
}

// checkContents returns an error unless the volume is empty, or belongs to the node that e describes.
func (v Volume) checkContents(e Environment) error {
	id, err := v.stateDir().Load()
	switch {
	case errors.Is(err, statedir.ErrNotMember):
		return v.checkEmpty()
	case err != nil:
		return err
	case id.Name != e.Name:
		return message.Errorf("the volume at %s belongs to node %s, but this container is %s:"+
			"\nHINT: mount this node's own volume, or correct MATRIARCH_NAME", v, id.Name, e.Name)
	case id.Fixed.Group != int(e.Group) || id.Fixed.Citus != e.UsesCitus:
		return message.Errorf("the volume at %s was created with MATRIARCH_GROUP=%d and MATRIARCH_CITUS=%t, which "+
			"cannot change:"+
			"\nHINT: restore these values", v, id.Fixed.Group, id.Fixed.Citus)
	}
	d, _ := e.parseDeclaration() // An invalid declaration must not stop a member.
	// Bootstrap and join write the configuration file after they have moved the restored data into place.
	if d.Restore.From != "" && !exists(v.ConfigFile()) && !exists(v.path(stateDirName, "raft")) {
		return message.Errorf("the first start of node %s was interrupted, perhaps before it had its restored data:"+
			"\nHINT: replace only this node's volume with an empty one", e.Name)
	}
	former, err := os.ReadFile(v.path(stateDirName, databaseFileName))
	if err == nil && string(former) != e.Database && !slices.Contains(d.Databases, e.Database) {
		return message.Errorf("MATRIARCH_DATABASE has changed from %s to %s:"+
			"\nHINT: restore the former value, or first add the new one to the declaration's databases",
			former, e.Database)
	}
	return nil
}

func (v Volume) saveDatabaseName(name string) error {
	return durable.WritePrivateFile(v.path(stateDirName, databaseFileName), []byte(name))
}

// prepareForWAL creates the node's directory on a separate volume for WAL. It does nothing if v is empty.
func (v Volume) prepareForWAL() error {
	if v == "" {
		return nil
	}
	if err := v.checkMounted(); err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(v.path(stateDirName), 0o700), v.restorePermissions())
}

// checkEmpty returns an error if a volume without a node's identity has data. It permits the files that an interrupted
// bootstrap or join leaves, and the hidden directories of storage systems.
func (v Volume) checkEmpty() error {
	entries, err := os.ReadDir(string(v))
	if err != nil {
		return fmt.Errorf("could not read the volume: %w", err)
	}
	permitted := []string{stateDirName, lockFileName, noAgentFileName, "lost+found"}
	for _, entry := range entries {
		if name := entry.Name(); !slices.Contains(permitted, name) && !strings.HasPrefix(name, ".") {
			return message.Errorf("the volume at %s contains %s, but no Matriarch node:\nHINT: mount an empty volume",
				v, name)
		}
	}
	for _, path := range []string{v.path(stateDirName, "pgdata"), v.path(stateDirName, "raft"), v.ConfigFile()} {
		if exists(path) {
			return message.Errorf("%s exists, but %s is missing:\nHINT: restore that file, or mount an empty volume",
				path,
				v.stateDir().File())
		}
	}
	return nil
}

// lock waits until no other container uses the volume. The lock lasts until the returned file is closed. PostgreSQL's
// own lock file does not protect the data, because it names a process of another PID namespace.
func (v Volume) lock(ctx context.Context, log *slog.Logger) (*os.File, error) {
	file, err := os.OpenFile(v.path(lockFileName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("could not lock the volume: %w", err)
	}
	logOnce := sync.OnceFunc(func() { log.Warn("waiting for another container to release the volume", "path", v) })
	err = poll.Until(ctx, retryInterval, func() (bool, error) {
		err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if errors.Is(err, unix.EWOULDBLOCK) {
			logOnce()
			return false, nil
		}
		return true, err
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("could not lock the volume: %w", err), file.Close())
	}
	return file, nil
}

// restorePermissions undoes the effect of Kubernetes' fsGroup, which makes every file writable for the group.
// PostgreSQL refuses such a data directory and such keys. The state directory's own mode shows whether that has
// happened, and is restored last, so that an interrupted call is repeated.
func (v Volume) restorePermissions() error {
	root := string(v.stateDir())
	info, err := os.Stat(root)
	if v == "" || errors.Is(err, fs.ErrNotExist) || err == nil && info.Mode()&0o020 == 0 {
		return nil
	}
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		if err == nil && path != root && entry.Type() != fs.ModeSymlink {
			err = os.Chmod(path, info.Mode()&0o700)
		}
		if errors.Is(err, fs.ErrNotExist) { // A running server removes files.
			return nil
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("could not restore the permissions on the volume: %w", err)
	}
	return os.Chmod(root, 0o700)
}
