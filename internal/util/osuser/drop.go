package osuser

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

// resolverPaths allows name resolution. The rest of /etc may contain the cluster's secrets.
var resolverPaths = AllowedDirs{
	Read:  []string{"/run/systemd/resolve", "/run/resolvconf", "/run/NetworkManager"},
	files: []string{"/etc/hosts", "/etc/resolv.conf", "/etc/nsswitch.conf"},
}

// ErrNotConfined means that a process can still use the files or the sockets of its account.
var ErrNotConfined = errors.New("confinement requires both Landlock and seccomp")

// DropPrivileges permanently turns a root process into a process of the account. Any other process keeps its account.
// Either kind can no longer be traced, dump a core, listen on a new port, or reach Unix sockets, other processes or any
// files but the resolver's. If only this confinement fails, the error wraps ErrNotConfined.
func (a Account) DropPrivileges() error {
	// This fails with cgo, which the released executable does not use.
	_, _, _ = syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0)
	var err error
	readable := resolverPaths
	if os.Geteuid() == 0 {
		err = errors.Join(syscall.Setgroups(nil), syscall.Setgid(int(a.GID)), syscall.Setuid(int(a.UID)))
		// The account cannot read the secrets in /etc. Allowing the directory keeps a replaced /etc/hosts readable.
		readable.Read = append([]string{"/etc"}, readable.Read...)
	}
	if err := errors.Join(err, unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)); err != nil {
		return fmt.Errorf("could not drop privileges: %w", err)
	}
	if err := errors.Join(restrictAllThreads(readable), filterSystemCalls()); err != nil {
		return fmt.Errorf("%w: %w", ErrNotConfined, err)
	}
	return nil
}

// allowedCalls lists the system calls that a network server in Go needs. None of them reaches another process.
var allowedCalls = []uint32{
	// Files and polling
	unix.SYS_READ, unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_PREAD64, unix.SYS_CLOSE,
	unix.SYS_FSTAT, unix.SYS_NEWFSTATAT, unix.SYS_LSEEK, unix.SYS_PIPE2, unix.SYS_EVENTFD2, unix.SYS_PPOLL,
	unix.SYS_EPOLL_CREATE1, unix.SYS_EPOLL_CTL, unix.SYS_EPOLL_PWAIT, unix.SYS_EPOLL_PWAIT2,
	// Sockets
	unix.SYS_ACCEPT4, unix.SYS_BIND, unix.SYS_CONNECT, unix.SYS_SHUTDOWN, unix.SYS_GETSOCKNAME, unix.SYS_GETPEERNAME,
	unix.SYS_GETSOCKOPT, unix.SYS_SETSOCKOPT, unix.SYS_RECVFROM, unix.SYS_RECVMSG, unix.SYS_SENDTO, unix.SYS_SENDMSG,
	// Memory, threads and signals
	unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MPROTECT, unix.SYS_MADVISE, unix.SYS_BRK, unix.SYS_PRCTL, unix.SYS_FUTEX,
	unix.SYS_CLONE, unix.SYS_CLONE3, unix.SYS_RSEQ, unix.SYS_SET_ROBUST_LIST, unix.SYS_EXIT, unix.SYS_EXIT_GROUP,
	unix.SYS_SCHED_YIELD, unix.SYS_SCHED_GETAFFINITY, unix.SYS_GETPID, unix.SYS_GETTID, unix.SYS_RESTART_SYSCALL,
	unix.SYS_RT_SIGACTION, unix.SYS_RT_SIGPROCMASK, unix.SYS_RT_SIGRETURN, unix.SYS_SIGALTSTACK,
	// Time, randomness and the host's name
	unix.SYS_NANOSLEEP, unix.SYS_CLOCK_NANOSLEEP, unix.SYS_CLOCK_GETTIME, unix.SYS_GETRANDOM, unix.SYS_UNAME,
}

// restrictedCall is a system call that is allowed only if one of its arguments has one of the listed values.
type restrictedCall struct {
	number, argumentIndex uint32
	values                []uint32
}

var restrictedCalls = []restrictedCall{
	// Landlock does not cover Unix sockets, and PostgreSQL admits its OS account there as the superuser.
	{unix.SYS_SOCKET, 0, []uint32{unix.AF_INET, unix.AF_INET6, unix.AF_NETLINK}},
	{unix.SYS_TGKILL, 0, []uint32{uint32(os.Getpid())}},
	{unix.SYS_OPENAT, 2, []uint32{unix.O_RDONLY | unix.O_CLOEXEC}}, // Landlock ignores O_TRUNC before Linux 6.2.
	{unix.SYS_IOCTL, 1, []uint32{unix.TIOCINQ}},
	// F_SETOWN would direct signals to another process.
	{unix.SYS_FCNTL, 1, []uint32{unix.F_GETFL, unix.F_SETFL, unix.F_SETFD, unix.F_DUPFD_CLOEXEC}},
}

// filterSystemCalls makes every system call fail with EPERM, except allowedCalls and restrictedCalls.
func filterSystemCalls() error {
	architecture, isKnown := map[string]uint32{
		"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64,
	}[runtime.GOARCH]
	if !isKnown {
		return errors.ErrUnsupported
	}
	const (
		numberOffset, architectureOffset, firstArgumentOffset = 0, 4, 16 // in struct seccomp_data
		load                                                  = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		ifEqual                                               = unix.BPF_JMP | unix.BPF_JEQ
	)
	allow := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}
	deny := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)}
	allowValues := func(offset uint32, values []uint32) []unix.SockFilter {
		block := []unix.SockFilter{{Code: load, K: offset}}
		for _, value := range values {
			block = append(block, unix.SockFilter{Code: ifEqual, K: value, Jf: 1}, allow)
		}
		return append(block, deny)
	}
	filter := []unix.SockFilter{
		{Code: load, K: architectureOffset},
		{Code: ifEqual, K: architecture, Jt: 1},
		deny,
		{Code: load, K: numberOffset},
	}
	for _, call := range restrictedCalls {
		block := allowValues(firstArgumentOffset+8*call.argumentIndex, call.values)
		filter = append(append(filter, unix.SockFilter{Code: ifEqual, K: call.number, Jf: uint8(len(block))}), block...)
	}
	filter = append(filter, allowValues(numberOffset, allowedCalls)...)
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
