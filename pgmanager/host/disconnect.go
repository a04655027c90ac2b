package host

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"matriarch/pgmanager/internal/errutil"
)

// Disconnect shuts down the TCP connections from PostgreSQL's processes to remoteAddrs, and returns how many it closed.
// This frees a backend that is blocked in libpq's PQcancel, which no signal interrupts. That needs Linux 5.6 and
// permission to ptrace the processes. Otherwise, as in most containers, Disconnect terminates the backends, which at
// least frees their clients.
func (pm *Postmaster) Disconnect(remoteAddrs []netip.AddrPort) (n int, err error) {
	postmaster, ok := pm.Running()
	if !ok {
		return 0, nil
	}
	err = pm.host.Account.Do(func() (err error) {
		n, err = disconnect(postmaster, remoteAddrs)
		return err
	})
	return n, errutil.Wrap(err, "could not close PostgreSQL's connections to %v", remoteAddrs)
}

// DisconnectSession shuts down the sockets of one session, and reports whether it could. That ends a backend which is
// sending an error to a client that does not read, and which handles no signal meanwhile. It needs what Disconnect
// needs.
func (pm *Postmaster) DisconnectSession(pid int) (isDone bool) {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false
	}
	defer unix.Close(process)
	if !pm.TerminateSession(pid) {
		return false
	}
	_ = pm.host.Account.Do(func() error { // The result says whether it has worked.
		p, err := procfs.NewProc(pid)
		fds, _ := p.FileDescriptors()
		for _, fd := range fds {
			if socket, err := pidfdGetfd(process, int(fd), 0); err == nil {
				// All backends may share the journal's socket as their output, and on PostgreSQL 14 a datagram socket.
				kind, _ := unix.GetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_TYPE)
				if int(fd) > unix.Stderr && kind == unix.SOCK_STREAM && unix.Shutdown(socket, unix.SHUT_RDWR) == nil {
					isDone = true
				}
				_ = unix.Close(socket)
			}
		}
		return err
	})
	return isDone
}

func disconnect(parent int, remoteAddrs []netip.AddrPort) (n int, err error) {
	sockets, err := findSocketsTo(remoteAddrs)
	if err != nil || len(sockets) == 0 {
		return 0, err
	}
	all, err := procfs.AllProcs()
	for _, p := range all {
		if child, isAlive := ReadProcess(p.PID); !isAlive || child.parent != parent {
			continue
		}
		fds, _ := p.FileDescriptors() // The process may have exited.
		for _, fd := range fds {
			if name := readFDTarget(p.PID, int(fd)); sockets[name] {
				switch failed := shutdownSocket(p.PID, int(fd), name); {
				case failed == nil:
					n++
				case !errors.Is(failed, unix.ESRCH) && !errors.Is(failed, unix.EBADF) &&
					!errors.Is(failed, unix.ENOTCONN):
					err = failed
				}
			}
		}
	}
	return n, err
}

// findSocketsTo returns the TCP sockets that are connected or connecting to addrs. Each key is a socket's link target
// in /proc/PID/fd.
func findSocketsTo(addrs []netip.AddrPort) (map[string]bool, error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil, err
	}
	found := map[string]bool{}
	//nolint:staticcheck // Netlink, the suggested replacement, needs a kernel module.
	for _, table := range []func() (procfs.NetTCP, error){proc.NetTCP, proc.NetTCP6} {
		lines, err := table()
		if errutil.IgnoreNotExist(err) != nil { // IPv6 may be off
			return nil, err
		}
		for _, l := range lines {
			ip, _ := netip.AddrFromSlice(l.RemAddr)
			if (l.St == unix.BPF_TCP_ESTABLISHED || l.St == unix.BPF_TCP_SYN_SENT) &&
				slices.Contains(addrs, netip.AddrPortFrom(ip.Unmap(), uint16(l.RemPort))) {
				found[socketName(l.Inode)] = true
			}
		}
	}
	return found, nil
}

func socketName(inode uint64) string { return fmt.Sprintf("socket:[%d]", inode) }

func readFDTarget(pid, fd int) string {
	name, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
	return name
}

// pidfdGetfd is a variable, so that a test can deny the call.
var pidfdGetfd = unix.PidfdGetfd

// shutdownSocket shuts down a socket of another process, or terminates that process if its socket is inaccessible. It
// returns EBADF if the descriptor has been reused.
func shutdownSocket(pid, fd int, name string) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(process)
	socket, err := pidfdGetfd(process, fd, 0)
	if (errors.Is(err, unix.EPERM) || errors.Is(err, unix.ENOSYS)) && readFDTarget(pid, fd) == name {
		// SIGINT would be unsafe, because it acknowledges a commit that still waits for a standby.
		return unix.PidfdSendSignal(process, unix.SIGTERM, nil, 0)
	}
	if err != nil {
		return os.NewSyscallError("pidfd_getfd", err)
	}
	defer unix.Close(socket)
	var st unix.Stat_t
	if err := unix.Fstat(socket, &st); err != nil || socketName(st.Ino) != name {
		return unix.EBADF
	}
	return unix.Shutdown(socket, unix.SHUT_RDWR)
}
