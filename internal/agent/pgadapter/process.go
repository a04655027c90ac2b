package pgadapter

import (
	"os"
	"slices"
	"syscall"

	"github.com/prometheus/procfs"

	"matriarch/pgmanager/host"
)

// killSentinel kills a sentinel that does not answer. A sentinel that is only frozen could otherwise wake up later and
// act on stale state. The PID may have been reused, so the process is killed only if its command line shows a sentinel
// with the given socket.
func killSentinel(pid int, socket string) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return
	}
	if args, _ := p.CmdLine(); slices.Contains(args, "sentinel") && slices.Contains(args, socket) {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
}

// reapSentinel waits for the sentinel's process to exit, so that it does not remain a zombie. This is needed if the
// agent started the sentinel and later replaced itself with execve.
func reapSentinel(pid int) {
	if p, err := os.FindProcess(pid); err == nil {
		_, _ = p.Wait() // Wait fails at once if the sentinel is the child of another process.
	}
}

// isFrozen reports whether a process exists and is stopped by a signal. It reads only /proc, because a disk may hang.
func isFrozen(pid int) bool {
	p, _ := host.ReadProcess(pid)
	return p.IsFrozen
}
