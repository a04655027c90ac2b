// Package osuser accesses files with the permissions of PostgreSQL's account, even in a process that runs as root.
//
// A database superuser controls that account, and may replace any file that it can write by a link, a pipe or a device.
// So root must not follow a path that the account could have changed. Here the kernel checks each step with the
// account's permissions, and only regular files are opened. pgmanager, the sentinel and all other code that looks into
// PostgreSQL's directories use this package.
//
// It must never open a file of the account as root, nor start a process while a thread has the account's identity.
package osuser

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/user"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"
)

// Account is an account of the operating system. The zero value is root.
type Account struct {
	Name   string
	Home   string
	UID    uint32
	GID    uint32
	Groups []uint32 // supplementary
}

// Nobody returns the unprivileged account with UID 65534, which owns no files.
func Nobody() Account { return Account{Name: "nobody", UID: nobody, GID: nobody} }

// LookupName returns the operating system account with the given user name.
func LookupName(name string) (Account, error) { return fromUser(user.Lookup(name)) }

// LookupUID returns the operating system account with the given UID.
func LookupUID(uid uint32) (Account, error) {
	return fromUser(user.LookupId(strconv.FormatUint(uint64(uid), 10)))
}

// Current returns the account that this process runs as.
func Current() (Account, error) { return fromUser(user.Current()) }

func fromUser(u *user.User, err error) (Account, error) {
	if err != nil {
		return Account{}, err
	}
	uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
	ids, err3 := u.GroupIds()
	if err := errors.Join(err1, err2, err3); err != nil {
		return Account{}, fmt.Errorf("could not read OS account %s: %w", u.Username, err)
	}
	a := Account{Name: u.Username, Home: u.HomeDir, UID: uint32(uid), GID: uint32(gid)}
	for _, id := range ids {
		if g, err := strconv.ParseUint(id, 10, 32); err == nil {
			a.Groups = append(a.Groups, uint32(g))
		}
	}
	return a, nil
}

// Credential returns the credential with which a child process runs as the account. It returns nil if this process
// already runs as the account.
func (a Account) Credential() *syscall.Credential {
	if os.Geteuid() == int(a.UID) {
		return nil
	}
	return &syscall.Credential{Uid: a.UID, Gid: a.GID, Groups: a.Groups}
}

// ProcessAttributes returns the attributes with which a child process runs as the account, in a new session (setsid). A
// child that shared the controlling terminal of root's shell could read from it, and type commands into it (TIOCSTI).
func (a Account) ProcessAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Credential: a.Credential(), Setsid: true}
}

// Environment returns a minimal environment for a child process that runs as the account. Nothing is inherited, because
// this process's environment may contain root's secrets.
func (a Account) Environment() []string {
	return []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8",
		"HOME=" + a.Home, "USER=" + a.Name, "LOGNAME=" + a.Name,
	}
}

// Do runs f with the account's file permissions. The function has a thread to itself, whose file system UID and GID are
// the account's. Other threads are not affected, and the account cannot signal or trace the thread. The function must
// not start a process or a goroutine, because those would not have the account's identity.
func (a Account) Do(f func() error) error {
	switch {
	case os.Geteuid() != 0: // An unprivileged process cannot switch accounts.
		return f()
	case a.UID == 0:
		return WithOwnRights(f)
	case confined.Load() != nil && a.UID != nobody && readID(syscall.SYS_SETFSUID) == nobody:
		return a.doOnThisThread(f)
	}
	done := make(chan error, 1)
	go func() {
		err := errors.New("the file operation was interrupted")
		defer func() { done <- err }()
		runtime.LockOSThread()
		back, gerr := saveIdentity()
		if gerr == nil {
			gerr = setFileIdentity(a.UID, a.GID, a.Groups)
		}
		if gerr != nil {
			err = fmt.Errorf("could not switch to the file permissions of uid %d: %w", a.UID, gerr)
			return // the thread ends with the goroutine
		}
		err = f()
		if back() == nil {
			runtime.UnlockOSThread()
		}
	}()
	return <-done
}

// doOnThisThread implements Do in a confined process, unless the caller is itself within Do or WithOwnRights. Another
// goroutine would wake an idle thread, which costs more than most calls of f.
func (a Account) doOnThisThread(f func() error) error {
	runtime.LockOSThread()
	defer func() {
		if err := setFileIdentity(nobody, nobody, nil); err != nil { // The caller must not keep the account's rights.
			panic(fmt.Errorf("could not drop the file permissions of uid %d: %w", a.UID, err))
		}
		runtime.UnlockOSThread()
	}()
	if err := setFileIdentity(a.UID, a.GID, a.Groups); err != nil {
		return fmt.Errorf("could not switch to the file permissions of uid %d: %w", a.UID, err)
	}
	return f()
}

// saveIdentity returns a function that restores the calling thread's file system identity to that of the process's
// other threads.
func saveIdentity() (restore func() error, err error) {
	if confined.Load() != nil {
		return func() error { return setFileIdentity(nobody, nobody, nil) }, nil
	}
	groups, err := syscall.Getgroups()
	return func() error {
		ids := make([]uint32, len(groups))
		for i, g := range groups {
			ids[i] = uint32(g)
		}
		return setFileIdentity(0, uint32(os.Getegid()), ids)
	}, err
}

// setFileIdentity sets the file system UID, the file system GID and the supplementary groups of the calling thread
// only.
func setFileIdentity(uid, gid uint32, groups []uint32) error {
	return cmp.Or(setGroups(groups), setID(syscall.SYS_SETFSGID, gid), setID(syscall.SYS_SETFSUID, uid))
}

// setGroups changes the supplementary groups of this thread; syscall.Setgroups would change those of all.
func setGroups(groups []uint32) error {
	var first unsafe.Pointer
	if len(groups) > 0 {
		first = unsafe.Pointer(&groups[0])
	}
	if _, _, errno := syscall.RawSyscall(syscall.SYS_SETGROUPS, uintptr(len(groups)), uintptr(first), 0); errno != 0 {
		return errno
	}
	return nil
}

// setID calls setfsuid or setfsgid. These system calls never report a failure: they always return the previous ID.
// setID therefore reads the current ID back.
func setID(call uintptr, id uint32) error {
	_, _, _ = syscall.RawSyscall(call, uintptr(id), 0, 0)
	if readID(call) != id {
		return syscall.EPERM
	}
	return nil
}

// readID returns the ID that setfsuid or setfsgid would change. It passes an invalid ID, and so changes nothing.
func readID(call uintptr) uint32 {
	id, _, _ := syscall.RawSyscall(call, ^uintptr(0), 0, 0)
	return uint32(id)
}
