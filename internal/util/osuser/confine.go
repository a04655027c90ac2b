package osuser

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// AllowedDirs lists the directories in which a process still needs root's file permissions after Confine. Directories
// that do not exist are skipped.
type AllowedDirs struct {
	Own     []string // the process's own directories, with full access
	Entries []string // directories in which it may only create, rename and remove entries for PostgreSQL's account
	Read    []string // directories with configured files, for reading only
	Create  []string // the exact directories that WithCreateRights may create; they need not exist

	files []string // single readable files; a rule belongs to the inode, so a replaced file is unreadable
}

// nobody is the UID and GID of the account that owns no files, and so can read only world-readable files.
const nobody = 65534

// confined is nil until Confine has dropped root's file permissions. It then holds the restrictions for threads that
// temporarily regain them.
var confined atomic.Pointer[confinement]

// noRuleset means that Landlock does not restrict a thread, either by choice or because the kernel has no Landlock.
const noRuleset = -1

type confinement struct {
	rules     int      // the descriptor of a Landlock ruleset, or noRuleset
	creatable []string // see AllowedDirs.Create
}

// keptCapabilities lists the capabilities that the process keeps after Confine. It needs them to act as PostgreSQL's
// account, chown files to that account, signal and inspect its processes, and bind low ports. The last three are for a
// sentinel that this process may have to start.
var keptCapabilities = []uint{
	unix.CAP_CHOWN, unix.CAP_SETUID, unix.CAP_SETGID, unix.CAP_KILL, unix.CAP_SYS_PTRACE, unix.CAP_NET_BIND_SERVICE,
	unix.CAP_IPC_LOCK, unix.CAP_SYS_NICE,
	unix.CAP_SYS_RESOURCE,
}

// Confine permanently drops root's file permissions from every thread of this process. WithOwnRights restores them for
// one function call. If the kernel has Landlock (Linux 5.13), which hasLandlock reports, the restored permissions apply
// only within the allowed directories. Child processes regain root's permissions, except for the dropped capabilities.
//
// Confine does nothing in an unprivileged process, and returns syscall.ENOTSUP in a process that uses cgo.
func Confine(allowed AllowedDirs) (hasLandlock bool, err error) {
	if os.Geteuid() != 0 || confined.Load() != nil {
		return false, nil
	}
	rules, err := allowed.createRuleset()
	if err != nil {
		return false, fmt.Errorf("could not drop file access privileges: %w", err)
	}
	for _, call := range [][3]uintptr{
		{syscall.SYS_SETGROUPS, 0, 0}, // comes first, because a container may refuse it
		{syscall.SYS_SETFSGID, nobody, 0},
		{syscall.SYS_SETFSUID, nobody, 0},
	} {
		if _, _, errno := syscall.AllThreadsSyscall(call[0], call[1], call[2], 0); errno != 0 {
			return false, fmt.Errorf("could not drop file access privileges: %w", errno)
		}
	}
	// The pointers must be converted within the call's arguments. A uintptr that is stored elsewhere becomes invalid
	// when the stack moves.
	head, data := capabilities(keptCapabilities)
	_, _, errno := syscall.AllThreadsSyscall(
		syscall.SYS_CAPSET, uintptr(unsafe.Pointer(&head)), uintptr(unsafe.Pointer(&data)), 0)
	if errno != 0 {
		return false, fmt.Errorf("could not drop file access privileges: %w", errno)
	}
	confined.Store(&confinement{rules, allowed.Create})
	return rules != noRuleset, nil
}

func capabilities(kept []uint) (unix.CapUserHeader, [2]unix.CapUserData) {
	var data [2]unix.CapUserData
	for _, c := range kept {
		data[c/32].Permitted |= 1 << (c % 32)
	}
	var now [2]unix.CapUserData
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	// In a container the process may have fewer capabilities, and it cannot gain any.
	if unix.Capget(&head, &now[0]) == nil {
		for i := range data {
			data[i].Permitted &= now[i].Permitted
		}
	}
	for i := range data {
		data[i].Effective = data[i].Permitted
	}
	// The kernel makes CAP_CHOWN effective in a thread whose file system UID returns to 0, as in WithOwnRights.
	data[unix.CAP_CHOWN/32].Effective &^= 1 << (unix.CAP_CHOWN % 32)
	return unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, data
}

// WithOwnRights runs f with the file permissions that Confine has dropped, limited by Landlock to the allowed
// directories. Before Confine it simply calls f. It is meant for the process's own files, as opposed to PostgreSQL's. f
// must start no process and no goroutine.
func WithOwnRights(f func() error) error {
	w := confined.Load()
	if w == nil {
		return f()
	}
	return w.run(f)
}

// WithCreateRights runs the callback create, which is expected to create dir and its parents for the account. The
// callback has root's file permissions if only root can change the parent of dir, and otherwise the account's. The
// caller must take dir from the node's configuration file, never from untrusted input.
//
// Once the process has dropped root's file permissions (Confine), they are restored only if dir is listed in
// AllowedDirs.Create. Landlock cannot enforce this, because a rule that allows creating /run/postgresql would open all
// of /run.
func (a Account) WithCreateRights(dir string, create func() error) error {
	w := confined.Load()
	switch {
	case CheckOnlyRootCanChange(filepath.Dir(dir)) != nil, w != nil && !slices.Contains(w.creatable, dir):
		return a.Do(create)
	case w == nil:
		return create()
	}
	unrestricted := confinement{rules: noRuleset}
	return unrestricted.run(create)
}

// run calls f on a new thread that has root's file system identity, restricted by the Landlock ruleset.
func (w *confinement) run(f func() error) error {
	done := make(chan error, 1)
	go func() {
		err := errors.New("the file operation was interrupted")
		defer func() { done <- err }()
		runtime.LockOSThread() // Never unlocked: Landlock rules are permanent, so the thread must exit.
		err = w.enter()
		if err == nil {
			err = f()
		}
	}()
	return <-done
}

func (w *confinement) enter() error {
	if err := setFileIdentity(0, 0, nil); err != nil {
		return fmt.Errorf("could not switch to root's file permissions: %w", err)
	}
	if w.rules == noRuleset {
		return nil
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("could not switch to root's file permissions: %w", err)
	}
	if _, _, errno := syscall.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, uintptr(w.rules), 0, 0); errno != 0 {
		return fmt.Errorf("could not restrict root's file access with Landlock: %w", errno)
	}
	return nil
}

// These are sets of Landlock access rights.
const (
	readAccess  = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR
	entryAccess = unix.LANDLOCK_ACCESS_FS_READ_DIR | unix.LANDLOCK_ACCESS_FS_MAKE_DIR |
		unix.LANDLOCK_ACCESS_FS_REMOVE_DIR | unix.LANDLOCK_ACCESS_FS_MAKE_SYM |
		unix.LANDLOCK_ACCESS_FS_REMOVE_FILE // a data directory may be a link
	landlockV1Access = 1<<13 - 1 // all rights of Landlock ABI version 1
)

// createRuleset returns the descriptor of a Landlock ruleset that allows access to the directories. It returns
// noRuleset if the kernel has no Landlock.
func (p AllowedDirs) createRuleset() (int, error) {
	version, _, errno := syscall.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return noRuleset, nil //nolint:nilerr // The kernel has no Landlock.
	}
	all := uint64(landlockV1Access)
	if version >= 2 {
		all |= unix.LANDLOCK_ACCESS_FS_REFER
	}
	if version >= 3 {
		all |= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}
	attr := unix.LandlockRulesetAttr{Handled_access_fs: all}
	set, _, errno := syscall.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)),
		unsafe.Sizeof(attr.Handled_access_fs), 0)
	if errno != 0 {
		return -1, errno
	}
	for _, group := range []struct {
		paths  []string
		access uint64
	}{{p.Own, all}, {p.Entries, entryAccess}, {p.Read, readAccess}, {p.files, unix.LANDLOCK_ACCESS_FS_READ_FILE}} {
		for _, path := range group.paths {
			if err := addLandlockRule(int(set), path, group.access); err != nil {
				_ = unix.Close(int(set))
				return -1, err
			}
		}
	}
	return int(set), nil
}

func addLandlockRule(set int, path string, access uint64) error {
	at, err := unix.Open(filepath.Clean(path), unix.O_PATH|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(at)
	rule := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(at)}
	if _, _, errno := syscall.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, uintptr(set), unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&rule)), 0, 0, 0); errno != 0 {
		return &os.PathError{Op: "allow", Path: path, Err: errno}
	}
	return nil
}
