package osuser

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/message"
)

// ErrNotRegular means that a path refers to a pipe, a device or a directory where a regular file is expected.
var ErrNotRegular = errors.New("not a regular file")

// ErrTooLarge means that a file exceeds the caller's size limit.
var ErrTooLarge = errors.New("the file is too large")

// Open opens a regular file for reading, with the account's permissions. It opens nothing else, because opening a pipe
// would block and opening a device may have effects. It follows links, as PostgreSQL does for its configuration and its
// log, except those of /proc.
func (a Account) Open(path string) (f *os.File, err error) {
	err = a.Do(func() error {
		f, err = openRegular(path, a.UID == 0)
		return err
	})
	return f, err
}

func openRegular(path string, own bool) (*os.File, error) {
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_MAGICLINKS}
	at, err := unix.Openat2(unix.AT_FDCWD, path, &how)
	if errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM) {
		// openat2 is missing before Linux 5.6, and a seccomp filter may refuse it.
		at, err = unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(at)
	var st unix.Stat_t
	var on unix.Statfs_t
	if err := errors.Join(unix.Fstat(at, &st), unix.Fstatfs(at, &on)); err != nil {
		return nil, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG || (on.Type == unix.PROC_SUPER_MAGIC && !own) {
		// Files in /proc could reveal this process's secrets to another account.
		return nil, &fs.PathError{Op: "open", Path: path, Err: ErrNotRegular}
	}
	// Reopening through /proc yields the inode that was checked, even if the path has changed since.
	fd, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", at), unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// ReadFile reads a regular file of at most limit bytes.
func (a Account) ReadFile(path string, limit int64) ([]byte, error) {
	f, err := a.Open(path)
	if err != nil {
		return nil, err
	}
	return readAll(f, limit)
}

func readAll(f *os.File, limit int64) ([]byte, error) {
	defer f.Close()
	var buf bytes.Buffer
	if st, err := f.Stat(); err == nil { // A buffer of the right size saves reads and allocations.
		buf.Grow(int(min(st.Size(), limit)) + bytes.MinRead)
	}
	_, err := buf.ReadFrom(io.LimitReader(f, limit+1))
	b := buf.Bytes()
	if err == nil && int64(len(b)) > limit {
		err = &fs.PathError{Op: "read", Path: f.Name(), Err: fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit)}
	}
	if err != nil {
		return nil, err
	}
	return b, nil
}

// Tail returns at most limit bytes from the end of a regular file, read with the account's permissions. It returns no
// bytes that lie before minOffset.
func (a Account) Tail(path string, minOffset, limit int64) ([]byte, error) {
	f, err := a.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if _, err := f.Seek(max(minOffset, st.Size()-limit, 0), io.SeekStart); err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(f, limit))
}

// Stat is os.Stat with the rights of the account.
func (a Account) Stat(path string) (st fs.FileInfo, err error) {
	err = a.Do(func() error {
		st, err = os.Stat(path)
		return err
	})
	return st, err
}

// ReadDir is os.ReadDir with the rights of the account.
func (a Account) ReadDir(path string) (entries []fs.DirEntry, err error) {
	err = a.Do(func() error {
		entries, err = os.ReadDir(path)
		return err
	})
	return entries, err
}

// WithDirRights runs f, which creates, renames or removes entries of dir. If only root can modify dir, f runs with this
// process's own user ID. Otherwise f runs with the account's user ID, so that a symbolic link in dir cannot redirect an
// operation of root. The caller must take dir from the node's configuration, never from untrusted input.
func (a Account) WithDirRights(dir string, f func() error) error {
	if decides, err := ControllingUID(dir); err == nil && decides == 0 {
		return WithOwnRights(f)
	}
	return a.Do(f)
}

// MkdirAllTraversable durably creates a directory and its missing parents with mode 0755, regardless of the umask, so
// that all accounts can traverse them.
func MkdirAllTraversable(path string) error {
	there := func() bool { st, err := os.Stat(path); return err == nil && st.IsDir() }
	if there() {
		return nil
	}
	if err := MkdirAllTraversable(filepath.Dir(path)); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o755); err != nil {
		if there() { // Another process has created it meanwhile.
			return nil
		}
		return err
	}
	parent, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(os.Chmod(path, 0o755), parent.Sync(), parent.Close())
}

// ReadConfigured reads a regular file of at most limit bytes, whose path comes from the node's configuration file. It
// reads with the permissions of the account that controls the path, which may be root. The path must therefore never
// come from PostgreSQL's files, a parameter or a request. Use Account.ReadFile for such paths.
func ReadConfigured(path string, limit int64) ([]byte, error) {
	as, err := controllingAccount(path)
	if err != nil {
		return nil, err
	}
	if as.UID == 0 {
		if f, err := openRegular(path, true); err == nil { // Most of root's files are world-readable.
			return readAll(f, limit)
		}
	}
	return as.ReadFile(path, limit)
}

// OpenConfigured opens a regular file with the permissions of the account that controls the path. As for
// ReadConfigured, the path must come from the node's configuration file.
func OpenConfigured(path string) (*os.File, error) {
	as, err := controllingAccount(path)
	if err != nil {
		return nil, err
	}
	return as.Open(path)
}

// controllingAccount returns the account that can change which file a path refers to. It returns an error if several
// accounts can.
func controllingAccount(path string) (Account, error) {
	if os.Geteuid() != 0 {
		return Account{}, nil
	}
	uid, err := ControllingUID(path)
	if err != nil || uid == 0 {
		return Account{}, err
	}
	if uid == MultipleAccounts {
		return Account{}, CheckOnlyRootCanChange(path)
	}
	return LookupUID(uid)
}

// MultipleAccounts is the UID that ControllingUID returns if several accounts can change which file a path refers to.
const MultipleAccounts = ^uint32(0)

// CheckOnlyRootCanChange returns an error if an account other than root can change where an absolute path leads, or can
// write to the file or directory there. It refuses nothing if this process does not run as root.
func CheckOnlyRootCanChange(path string) error {
	w, err := resolvePath(path)
	if err != nil || os.Geteuid() != 0 || w.uid == 0 && !w.writableFile {
		return err
	}
	who := "other accounts"
	if w.uid != MultipleAccounts && !w.writableFile {
		who = fmt.Sprintf("uid %d", w.uid)
	}
	return message.Errorf("%s can be modified by %s, which would allow gaining root privileges:"+
		"\nHINT: choose a path in which every component is owned by root and not writable by others", path, who)
}

// CheckOnlyRootCanChangeOnceCreated returns an error if an account other than root could redirect or modify a path that
// root is about to create. It accepts an unused name in a sticky directory such as /tmp. Another account could take
// that name first, so the caller must check the path again before it trusts the content.
func CheckOnlyRootCanChangeOnceCreated(path string) error {
	if w, err := resolvePath(path); err == nil && w.uid == MultipleAccounts {
		next, _ := cutFirstComponent(w.rest)
		_, missing := os.Lstat(filepath.Join(w.at, next))
		if dir, err := os.Stat(w.at); err == nil && dir.Mode()&fs.ModeSticky != 0 && os.IsNotExist(missing) {
			return nil
		}
	}
	return CheckOnlyRootCanChange(path)
}

// maxLinks is Linux's limit for the number of symbolic links in one path lookup.
const maxLinks = 40

// ControllingUID returns the UID of the account that can redirect an absolute path, or change the entries of the
// directory at that path. It follows the path from the root, including symbolic links, and returns the first owner that
// is not root. The result is 0 if root owns all existing components, and MultipleAccounts if a directory on the path is
// writable by other accounts.
func ControllingUID(path string) (uid uint32, err error) {
	w, err := resolvePath(path)
	return w.uid, err
}

// CheckControls returns an error if an account other than a and root could replace the file at an absolute path. A
// process that was not started by root has no separate accounts, and accepts every path.
func (a Account) CheckControls(path string) error {
	if a.UID == uint32(os.Getuid()) {
		return nil
	}
	var w pathWalk
	err := a.Do(func() (err error) { // Under systemd, root cannot enter the account's private directories.
		w, err = walkPath(path, a.UID)
		return err
	})
	if err == nil && (w.uid != 0 || w.writableFile) {
		return fmt.Errorf("only root and user %s may be able to change %s, but other users can change %s", a.Name, path,
			w.at)
	}
	return err
}

// ResolveRootOwnedLinks resolves the symbolic links in an absolute path if only root controls the links and directories
// that lead to the target. The target itself may have any owner. Otherwise it returns the path unchanged, and resolved
// is false.
func ResolveRootOwnedLinks(path string) (real string, resolved bool, err error) {
	w, err := resolvePath(path)
	if err != nil {
		return "", false, err
	}
	if next, _ := cutFirstComponent(w.rest); next == "" && !w.link {
		return w.at, true, nil
	}
	return path, false, nil
}

// pathWalk is the result of resolving a path up to the first component that an account other than root controls.
type pathWalk struct {
	uid  uint32
	at   string // the component at which the walk stopped; its parents contain no links
	link bool   // the component is another account's symbolic link, and was not followed
	rest string // the unresolved remainder of the path

	writableFile bool // the component is a regular file of root's that other accounts can write to
}

func resolvePath(path string) (w pathWalk, err error) {
	w, err = walkPath(path, 0)
	if errors.Is(err, fs.ErrPermission) { // A directory on the path is accessible only to root.
		err = WithOwnRights(func() error {
			w, err = walkPath(path, 0)
			return err
		})
	}
	return w, err
}

// walkPath resolves a path, and treats the files of trustedUID like those of root.
func walkPath(path string, trustedUID uint32) (pathWalk, error) {
	// The resolved prefix contains no symbolic link, so its parent is the directory that the kernel would use for "..".
	// Cleaning the path beforehand would resolve ".." wrongly.
	at := "/"
	rest := path
	links := 0
	for {
		var st unix.Stat_t
		if err := unix.Lstat(at, &st); err != nil {
			if errors.Is(err, unix.ENOENT) {
				return pathWalk{at: filepath.Join(at, rest)}, nil
			}
			return pathWalk{}, &fs.PathError{Op: "stat", Path: at, Err: err}
		}
		switch kind := st.Mode & unix.S_IFMT; {
		case st.Uid != 0 && st.Uid != trustedUID:
			return pathWalk{uid: st.Uid, at: at, link: kind == unix.S_IFLNK, rest: rest}, nil
		case kind == unix.S_IFLNK:
			links++
			if links > maxLinks {
				return pathWalk{}, &fs.PathError{Op: "stat", Path: path, Err: unix.ELOOP}
			}
			to, err := os.Readlink(at)
			if err != nil {
				return pathWalk{}, err
			}
			at, rest = filepath.Dir(at), to+"/"+rest
			if filepath.IsAbs(to) {
				at = "/"
			}
			continue
		case kind != unix.S_IFDIR:
			return pathWalk{at: at, rest: rest, writableFile: kind == unix.S_IFREG && isWritableByOthers(at, &st)}, nil
		case isWritableByOthers(at, &st) && (st.Mode&unix.S_ISVTX == 0 || !rootOwnsNextEntry(at, rest)):
			return pathWalk{uid: MultipleAccounts, at: at, rest: rest}, nil
		}
		next, more := cutFirstComponent(rest)
		if next == "" {
			return pathWalk{at: at}, nil
		}
		at, rest = filepath.Join(at, next), more // Join also resolves "..".
	}
}

// isWritableByOthers reports whether accounts other than root and root's group may write to a file or directory. If the
// file has a POSIX ACL, the group's write bit may apply to any account that the ACL names.
func isWritableByOthers(path string, st *unix.Stat_t) bool {
	switch {
	case st.Mode&0o002 != 0:
		return true
	case st.Mode&0o020 == 0:
		return false
	}
	list, err := unix.Lgetxattr(path, "system.posix_acl_access", nil)
	return st.Gid != 0 || (err == nil && list > 0)
}

// rootOwnsNextEntry reports whether root owns the entry of dir that the relative path rest begins with. In a sticky
// directory, no other account can then remove or rename that entry.
func rootOwnsNextEntry(dir, rest string) bool {
	next, _ := cutFirstComponent(rest)
	var st unix.Stat_t
	return next != "" && unix.Lstat(filepath.Join(dir, next), &st) == nil && st.Uid == 0
}

// cutFirstComponent splits a path into its first component and the rest. It skips empty components and ".".
func cutFirstComponent(path string) (first, rest string) {
	for first, rest = ".", path; rest != "" && (first == "" || first == "."); {
		first, rest, _ = strings.Cut(rest, "/")
	}
	if first == "." {
		first = ""
	}
	return first, rest
}

// Owner returns the UID of a file's owner.
func Owner(st fs.FileInfo) uint32 { return st.Sys().(*syscall.Stat_t).Uid }

// Group returns the GID of a file's group.
func Group(st fs.FileInfo) uint32 { return st.Sys().(*syscall.Stat_t).Gid }
