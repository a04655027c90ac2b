package account

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrNotRegular means that something else than a file is where a file is expected: a pipe, a device, a folder.
var ErrNotRegular = errors.New("this is not a regular file")

// ErrTooLarge means that a file is larger than one of its kind can be.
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
		// before Linux 5.6, or a filter that does not know it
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
		// what the kernel says of this process is not for others
		return nil, &fs.PathError{Op: "open", Path: path, Err: ErrNotRegular}
	}
	// The same inode, whatever the path leads to by now.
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
	b, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err == nil && int64(len(b)) > limit {
		err = &fs.PathError{Op: "read", Path: f.Name(), Err: fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit)}
	}
	if err != nil {
		return nil, err
	}
	return b, nil
}

// Tail reads the last bytes of a regular file, at most limit, and not what stands before from.
func (a Account) Tail(path string, from, limit int64) ([]byte, error) {
	f, err := a.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if _, err := f.Seek(max(from, st.Size()-limit, 0), io.SeekStart); err != nil {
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

// WithDirRights runs f, which creates, renames or removes entries of dir. It uses this process's permissions if only root controls
// dir and its entries, and otherwise the account's. dir must come from the node's configuration.
func (a Account) WithDirRights(dir string, f func() error) error {
	if decides, err := ControllingUID(dir); err == nil && decides == 0 {
		return WithOwnRights(f)
	}
	return a.Do(f)
}

// MkdirAllTraversable creates a directory and its missing parents so that all accounts can traverse them, whatever the umask.
func MkdirAllTraversable(path string) error {
	there := func() bool { st, err := os.Stat(path); return err == nil && st.IsDir() }
	if there() {
		return nil
	}
	if err := MkdirAllTraversable(filepath.Dir(path)); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o755); err != nil {
		if there() { // by now
			return nil
		}
		return err
	}
	return os.Chmod(path, 0o755)
}

// ReadConfigured reads a regular file of at most limit bytes that the node's file names. It has the rights of the
// account that can change where the path leads, which may be root. So the path must never come from PostgreSQL's
// files, a parameter or a request: Account.ReadFile is for those.
func ReadConfigured(path string, limit int64) ([]byte, error) {
	as, err := controllingAccount(path)
	if err != nil {
		return nil, err
	}
	if as.UID == 0 {
		if f, err := openRegular(path, true); err == nil { // most files of root's are for all to read
			return readAll(f, limit)
		}
	}
	return as.ReadFile(path, limit)
}

// controllingAccount returns the account that Decides finds, or an error if several accounts can change the path.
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

// MultipleAccounts is what Decides answers where several accounts may change what a path leads to.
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
	return fmt.Errorf("%s can be changed by %s, who could become root by it: "+
		"choose a path that belongs to root all the way and is not writable by others", path, who)
}

// CheckOnlyRootCanChangeOnceCreated is CheckOnlyRootCanChange for a path that root is about to create. It also accepts
// an unused name in a sticky directory such as /tmp, so the path must be checked again before its content is trusted.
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

// maxLinks is where the kernel gives up, too.
const maxLinks = 40

// ControllingUID returns the account that can change what an absolute path leads to, or the entries of that directory. That is
// the owner of the first component, links included, that root does not own, or 0 if there is none. A missing component
// belongs to the account that controls its parent.
func ControllingUID(path string) (uid uint32, err error) {
	w, err := resolvePath(path)
	return w.uid, err
}

// ResolveRootOwnedLinks resolves the links of an absolute path. sure is true if root owns every link and directory on the way, whoever
// owns the target. In an unprivileged process the distinction does not matter.
func ResolveRootOwnedLinks(path string) (real string, sure bool, err error) {
	w, err := resolvePath(path)
	if err != nil {
		return "", false, err
	}
	if next, _ := cutFirstComponent(w.rest); next == "" && !w.link {
		return w.at, true, nil
	}
	return path, false, nil
}

// pathWalk is how far a path was followed.
type pathWalk struct {
	uid  uint32
	at   string // without links
	link bool   // at is a link of another account's, and was not followed
	rest string // of the path, from at on

	writableFile bool // at is a regular file of root's that other accounts can write to
}

func resolvePath(path string) (w pathWalk, err error) {
	w, err = walkPath(path)
	if errors.Is(err, fs.ErrPermission) { // folders of root's that are closed to others
		err = WithOwnRights(func() error {
			w, err = walkPath(path)
			return err
		})
	}
	return w, err
}

func walkPath(path string) (pathWalk, error) {
	// at has no link in it, so that its parent is what the kernel takes for "..": a path must not be cleaned before.
	at, rest, links := "/", path, 0
	for {
		var st unix.Stat_t
		if err := unix.Lstat(at, &st); err != nil {
			if errors.Is(err, unix.ENOENT) {
				return pathWalk{at: filepath.Join(at, rest)}, nil
			}
			return pathWalk{}, &fs.PathError{Op: "look at", Path: at, Err: err}
		}
		switch kind := st.Mode & unix.S_IFMT; {
		case st.Uid != 0:
			return pathWalk{uid: st.Uid, at: at, link: kind == unix.S_IFLNK, rest: rest}, nil
		case kind == unix.S_IFLNK:
			if links++; links > maxLinks {
				return pathWalk{}, &fs.PathError{Op: "look at", Path: path, Err: unix.ELOOP}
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
		at, rest = filepath.Join(at, next), more // of ".." too
	}
}

// isWritableByOthers reports whether accounts other than root and its group may write to a file or directory. With an access
// control list, the group's write bit stands for every account that the list names.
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

// rootOwnsNextEntry reports whether the next entry is root's: in a folder with the sticky bit nobody else can then remove it.
func rootOwnsNextEntry(dir, rest string) bool {
	next, _ := cutFirstComponent(rest)
	var st unix.Stat_t
	return next != "" && unix.Lstat(filepath.Join(dir, next), &st) == nil && st.Uid == 0
}

// cutFirstComponent takes the first name off a path.
func cutFirstComponent(path string) (first, rest string) {
	for first, rest = ".", path; rest != "" && (first == "" || first == "."); {
		first, rest, _ = strings.Cut(rest, "/")
	}
	if first == "." {
		first = ""
	}
	return first, rest
}

// Owner is the number of the account that a file belongs to.
func Owner(st fs.FileInfo) uint32 { return st.Sys().(*syscall.Stat_t).Uid }

// Group is the number of a file's group.
func Group(st fs.FileInfo) uint32 { return st.Sys().(*syscall.Stat_t).Gid }
