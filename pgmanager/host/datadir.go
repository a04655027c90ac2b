package host

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// HasData reports whether the data directory holds a database cluster.
func (h *Host) HasData() bool {
	return h.Exists(h.DataDir+"/PG_VERSION") && h.Exists(h.DataDir+"/global/pg_control")
}

// DataIdentity is what the files PG_VERSION and global/pg_control say about the data directory. It is zero if neither
// file exists.
type DataIdentity struct {
	SystemID string // empty unless pg_control is intact
	Damage   error  // why PostgreSQL could not start with these files
}

// IdentifyData reads and verifies the two files that identify the database cluster in the data directory. It returns an
// error if a shortage of resources prevents that, which says nothing about the files.
func (h *Host) IdentifyData() (data DataIdentity, err error) {
	version, control := h.DataPath("PG_VERSION"), h.DataPath("global", "pg_control")
	data = h.cachedIdentity.get(h.Account, func() (DataIdentity, bool) {
		data, err = identifyData(version, control, h.ReadSmallFile)
		return data, data.SystemID != "" && data.Damage == nil
	}, version, control)
	return data, err
}

func identifyData(versionPath, controlPath string, read func(string) ([]byte, error)) (DataIdentity, error) {
	version, versionErr := read(versionPath)
	id, controlErr := readVerifiedSystemID(controlPath, read)
	if errors.Is(versionErr, fs.ErrNotExist) && errors.Is(controlErr, fs.ErrNotExist) {
		return DataIdentity{}, nil
	}
	for _, err := range []error{controlErr, versionErr} {
		if errno, ok := errors.AsType[syscall.Errno](err); ok && (errno.Temporary() || errno == syscall.ENOMEM) {
			return DataIdentity{}, fmt.Errorf("could not identify the data directory: %w", err)
		}
	}
	if _, err := pgformat.ParseVersion(string(version)); err != nil && versionErr == nil {
		versionErr = fmt.Errorf("%s contains no version number", versionPath)
	}
	return DataIdentity{SystemID: id, Damage: cmp.Or(controlErr, versionErr)}, nil
}

// readVerifiedSystemID returns the system identifier in a control file that has a valid checksum. A read can overlap a
// write by the server. Like PostgreSQL's tools, the function therefore rereads an invalid file until it stops changing.
func readVerifiedSystemID(path string, read func(string) ([]byte, error)) (string, error) {
	const maxReads, rereadDelay = 10, 10 * time.Millisecond
	var previous []byte
	for reads := 1; ; reads++ {
		control, err := read(path)
		if err != nil {
			return "", err
		}
		if id, ok := pgformat.ParseSystemID(control); ok {
			return id, nil
		}
		if reads == maxReads || bytes.Equal(control, previous) {
			return "", fmt.Errorf("%s has no valid checksum (size: %d)", path, len(control))
		}
		previous = control
		time.Sleep(rereadDelay) //nolint:forbidigo // PostgreSQL does not signal the end of its write.
	}
}

// CheckDataDirIfPresent returns an error if PostgreSQL would refuse the owner, the mode or the version of the data
// directory. An empty or missing directory is accepted. So is a damaged one, because the agent must run to replace it.
func (h *Host) CheckDataDirIfPresent() error {
	empty, err := IsEmptyDir(h.Account, h.DataDir)
	if empty {
		return nil
	}
	if data, _ := h.IdentifyData(); err == nil && data.Damage != nil { // After an error, the full check applies.
		return h.CheckOwnerAndMode()
	}
	return cmp.Or(h.CheckDataDir(), err) // The first error explains why the account cannot read the directory.
}

// CheckOwnerAndMode returns an error if PostgreSQL would refuse the owner or the mode of the data directory.
func (h *Host) CheckOwnerAndMode() error {
	st, err := h.Account.Stat(h.DataDir)
	if err != nil {
		return fmt.Errorf("could not check the data directory: %w", err)
	}
	if uid := osuser.Owner(st); uid != h.Account.UID {
		return message.Errorf("data directory %s is owned by uid %d, but PostgreSQL runs as %s (uid %d):"+
			"\nHINT: run 'chown -R %s %s', or set postgresql.user to the owner",
			h.DataDir, uid, h.Account.Name, h.Account.UID, h.Account.Name, h.DataDir)
	}
	if perm := st.Mode().Perm(); perm&^0o750 != 0 {
		return message.Errorf("data directory %s has mode %04o, but PostgreSQL requires 0700 or 0750:"+
			"\nHINT: run 'chmod 0700 %s'", h.DataDir, perm, h.DataDir)
	}
	return nil
}

// CheckDataDir returns an error if PostgreSQL would refuse the owner, the mode or the version of the data directory.
func (h *Host) CheckDataDir() error {
	if err := h.CheckOwnerAndMode(); err != nil {
		return err
	}
	if _, err := h.Account.Stat(h.DataPath("PG_VERSION")); err != nil {
		return fmt.Errorf("data directory %s contains no PostgreSQL cluster: %w", h.DataDir, err)
	}
	if major := h.ReadMajorVersion(h.DataDir); major != h.Tools().Version.Major() {
		return message.Errorf("data directory %s was created by PostgreSQL %d, but the binaries in %s are version "+
			"%s:"+
			"\nHINT: specify the matching directory with --pg-bin", h.DataDir, major, h.Tools().Dir, h.Tools().Version)
	}
	return nil
}

// HasStandbySignal reports whether the data directory has standby.signal.
func (h *Host) HasStandbySignal() bool { return h.Exists(h.DataPath("standby.signal")) }

// WriteStandbySignal creates standby.signal in the data directory dir.
func (h *Host) WriteStandbySignal(dir string) error {
	path := filepath.Join(dir, "standby.signal")
	old, err := h.ReadConfFile(path)
	if errutil.IgnoreNotExist(err) != nil || err == nil && len(old) == 0 {
		return errutil.Wrap(err, "could not read %s", path)
	}
	return h.ReplaceFile(path, nil)
}

// ReadMajorVersion returns the major version in the PG_VERSION file of data directory dir, or 0 if it is unreadable.
func (h *Host) ReadMajorVersion(dir string) int {
	b, _ := h.ReadSmallFile(filepath.Join(dir, "PG_VERSION")) // An unreadable file fails to parse below.
	v, err := pgformat.ParseVersion(string(b))
	if err != nil {
		return 0
	}
	return v.Major()
}

// ReadSystemID returns the system identifier of the data directory, from its control file.
func (h *Host) ReadSystemID() (string, error) { return SystemIDOf(h.Account, h.DataDir) }

// SystemIDOf reads the system identifier from the control file of the data directory dir.
func SystemIDOf(osAccount osuser.Account, dir string) (_ string, err error) {
	defer errutil.WrapResult(&err, "could not read the system identifier")
	b, err := osAccount.ReadFile(filepath.Join(dir, "global", "pg_control"), MaxSmallFileSize)
	if err != nil {
		return "", err
	}
	if len(b) < 8 {
		return "", message.Errorf("%s/global/pg_control is truncated (size: %d):"+
			"\nHINT: restore or clone this data directory", dir, len(b))
	}
	return strconv.FormatUint(binary.NativeEndian.Uint64(b), 10), nil
}

// ControlData runs pg_controldata on the data directory. The result is cached while the server is stopped.
func (h *Host) ControlData(ctx context.Context) (pgformat.ControlData, error) {
	_, running := h.Postmaster.Running()
	st, err := h.Account.Stat(h.DataPath("global", "pg_control"))
	if last := h.cachedControl.Load(); err == nil && !running && last != nil && os.SameFile(last.file, st) &&
		last.file.ModTime().Equal(st.ModTime()) {
		return last.data, nil
	}
	c, err := h.ControlDataOf(ctx, h.DataDir)
	if err == nil && !running && st != nil {
		h.cachedControl.Store(&controlCache{st, c})
	}
	return c, err
}

// controlCache caches the output of pg_controldata for a stopped server, with the file information of pg_control.
// Nothing is cached for a running server, because the modification time is too coarse to show every change.
type controlCache struct {
	file fs.FileInfo
	data pgformat.ControlData
}

// ControlDataOf runs pg_controldata on the data directory dir.
func (h *Host) ControlDataOf(ctx context.Context, dir string) (pgformat.ControlData, error) {
	out, err := h.RunTool(ctx, "pg_controldata", "-D", dir)
	if err != nil {
		return pgformat.ControlData{}, err
	}
	return pgformat.ParseControlData(out)
}

// ReadShutdownState returns the timeline and the position of the last checkpoint of a stopped server, and whether the
// server was shut down cleanly as a primary.
func (h *Host) ReadShutdownState(ctx context.Context) (fsm.Timeline, fsm.LSN, bool, error) {
	c, err := h.ControlData(ctx)
	if err != nil {
		return 0, 0, false, fmt.Errorf("could not determine whether PostgreSQL shut down cleanly: %w", err)
	}
	return c.Timeline, c.Checkpoint, c.State == "shut down", nil
}

// WritesShutdownCheckpoint reports whether all sessions of a stopping primary have ended and the server is writing its
// dirty pages.
func (h *Host) WritesShutdownCheckpoint(ctx context.Context) bool {
	c, err := h.ControlData(ctx)
	return err == nil && c.State == "shutting down"
}

// ListBackends returns the PIDs of the processes that must exit before the shutdown checkpoint can begin.
func (h *Host) ListBackends() (pids []int) {
	outlastCheckpoint := []string{"checkpointer", "walsender", "archiver", "logger", "io worker", "stats collector"}
	postmaster, _ := h.Postmaster.Running()
	children, _ := ListChildren(postmaster) // Without /proc, no backend extends a shutdown.
	for _, child := range children {
		title := ReadProcessTitle(child.PID)
		if !slices.ContainsFunc(outlastCheckpoint, func(kind string) bool { return TitleHasKind(title, kind) }) {
			pids = append(pids, child.PID)
		}
	}
	return pids
}

// ReadBackupLabel returns one value from the backup_label of the data directory dir.
func (h *Host) ReadBackupLabel(dir, key string) (_ string, err error) {
	defer errutil.WrapResult(&err, "could not read backup_label")
	b, err := h.ReadSmallFile(filepath.Join(dir, "backup_label"))
	if err != nil {
		return "", err
	}
	for line := range strings.SplitSeq(string(b), "\n") {
		if v, ok := strings.CutPrefix(line, key+": "); ok {
			return strings.TrimSpace(v), nil
		}
	}
	return "", fmt.Errorf("the file has no %s line", key)
}

// ReadReplicationOrigins returns the IDs of the replication origins in the last checkpoint of data directory dir. An
// unreadable file yields no origins, and PostgreSQL reports that error when it starts.
func (h *Host) ReadReplicationOrigins(dir string) []uint16 {
	file, _ := h.ReadConfFile(filepath.Join(dir, "pg_logical", "replorigin_checkpoint"))
	return pgformat.ParseOriginCheckpoint(file)
}

// ErrForeignCluster means that the data directory holds a cluster that Matriarch did not create.
var ErrForeignCluster = errors.New("the data directory belongs to a different PostgreSQL cluster")
