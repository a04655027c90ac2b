package account

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// resolverDirs lists the directories in which /etc/hosts and /etc/resolv.conf, or the targets of these links, can be.
var resolverDirs = []string{"/etc", "/run/systemd/resolve", "/run/resolvconf", "/run/NetworkManager"}

// ErrNotConfined means that a process without root can still use the files or the sockets of its account.
var ErrNotConfined = errors.New("the process cannot be confined without root, or else Landlock and seccomp")

// DropPrivileges permanently turns a root process into a process of the account, which cannot be traced and dumps no
// core. A process without root cannot change its account. It instead loses access to Unix sockets, to other processes,
// and to all files except the resolver's. If only that fails, the error wraps ErrNotConfined.
func (a Account) DropPrivileges() error {
	// This fails with cgo, which the released executable does not use.
	_, _, _ = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0)
	var err, confineErr error
	if os.Geteuid() == 0 {
		err = errors.Join(syscall.Setgroups(nil), syscall.Setgid(int(a.GID)), syscall.Setuid(int(a.UID)))
	} else {
		confineErr = errors.Join(restrictAllThreads(AllowedDirs{Read: resolverDirs}), filterSystemCalls())
	}
	if err := errors.Join(err, unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)); err != nil {
		return fmt.Errorf("could not drop privileges: %w", err)
	}
	if confineErr != nil {
		return fmt.Errorf("%w: %w", ErrNotConfined, confineErr)
	}
	return nil
}

// deniedCalls lists the system calls that reach other processes, or that could create a socket unseen.
var deniedCalls = []uint32{
	unix.SYS_EXECVE, unix.SYS_EXECVEAT, unix.SYS_IO_URING_SETUP, unix.SYS_KILL, unix.SYS_TKILL, unix.SYS_PTRACE,
	unix.SYS_PIDFD_OPEN, unix.SYS_PROCESS_VM_READV, unix.SYS_PROCESS_VM_WRITEV, unix.SYS_SHMAT, unix.SYS_SOCKETPAIR,
}

// filterSystemCalls denies deniedCalls and new Unix sockets. Landlock does not cover these sockets, and PostgreSQL
// admits its OS account there as the superuser.
func filterSystemCalls() error {
	architecture, isKnown := map[string]uint32{
		"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64,
	}[runtime.GOARCH]
	if !isKnown {
		return errors.ErrUnsupported
	}
	const (
		numberOffset, architectureOffset, firstArgumentOffset = 0, 4, 16 // in struct seccomp_data
		firstX32Call                                          = 1 << 30
		load, ifEqual                                         = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS,
			unix.BPF_JMP | unix.BPF_JEQ
	)
	deny := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)}
	filter := []unix.SockFilter{
		{Code: load, K: architectureOffset},
		{Code: ifEqual, K: architecture, Jt: 1},
		deny,
		{Code: load, K: numberOffset},
		{Code: unix.BPF_JMP | unix.BPF_JGE, K: firstX32Call, Jf: 1},
		deny,
	}
	for _, number := range deniedCalls {
		filter = append(filter, unix.SockFilter{Code: ifEqual, K: number, Jf: 1}, deny)
	}
	filter = append(filter, []unix.SockFilter{
		{Code: ifEqual, K: unix.SYS_SOCKET, Jf: 3},
		{Code: load, K: firstArgumentOffset},
		{Code: ifEqual, K: unix.AF_UNIX, Jf: 1},
		deny,
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}...)
	runtime.LockOSThread() // The thread that installs the filter needs no_new_privs.
	defer runtime.UnlockOSThread()
	_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := syscall.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_TSYNC|unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}
	return nil
}

func restrictAllThreads(allowed AllowedDirs) error {
	rules, err := allowed.createRuleset()
	if rules == noRuleset {
		return cmp.Or(err, errors.ErrUnsupported)
	}
	defer unix.Close(rules)
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_LANDLOCK_RESTRICT_SELF, uintptr(rules), 0, 0); errno != 0 {
		return errno
	}
	return nil
}
