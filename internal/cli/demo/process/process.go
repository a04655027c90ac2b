// Package process lists and kills processes of this machine. The demo and the cluster tests use it to simulate the
// failure of a host.
package process

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

// clockTick is the unit of the CPU times in /proc.
const clockTick = 10 * time.Millisecond

// Process describes a process, as read from /proc.
type Process struct {
	PID, Parent int
	Args        []string // never empty
	Cwd         string
	CPU         time.Duration
	ReapedCPU   time.Duration // of the children that the process has waited for
}

// String returns the process id and the command line.
func (p Process) String() string { return fmt.Sprintf("%d %s", p.PID, strings.Join(p.Args, " ")) }

// List returns the processes for which match returns true, except zombies and the calling process.
func List(match func(Process) bool) ([]Process, error) {
	procs, err := procfs.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("could not list processes: %w", err)
	}
	var out []Process
	for _, proc := range procs {
		stat, err := proc.Stat()
		if err != nil || stat.State == "Z" || stat.State == "X" || proc.PID == os.Getpid() {
			continue
		}
		p := Process{
			PID: proc.PID, Parent: stat.PPID,
			CPU:       time.Duration(stat.CPUTime() * float64(time.Second)),
			ReapedCPU: time.Duration(stat.CUTime+stat.CSTime) * clockTick,
		}
		// The process may have exited, or belong to another user.
		p.Args, _ = proc.CmdLine()
		p.Cwd, _ = proc.Cwd()
		if len(p.Args) == 0 {
			p.Args = []string{""}
		}
		if match(p) {
			out = append(out, p)
		}
	}
	return out, nil
}

// killTimeout is how long processes may take to exit after SIGKILL.
const killTimeout = 10 * time.Second

// KillAll kills the processes that list returns, and repeats until list returns none. To simulate a power failure, it
// sends SIGSTOP to all processes before SIGKILL, so that no process can react to the death of another. It fails if
// processes remain after ten seconds. The time that list takes on a busy machine does not count.
func KillAll(list func() ([]Process, error)) error {
	for waited := time.Duration(0); ; {
		left, err := list()
		if err != nil || len(left) == 0 {
			return err
		}
		if waited > killTimeout {
			return fmt.Errorf("some processes have not exited (%d), including %s", len(left), left[0])
		}
		for _, s := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
			for _, p := range left {
				if err := Signal(p.PID, s); err != nil {
					return err
				}
			}
		}
		pause := max(2*time.Millisecond, waited/4)
		time.Sleep(pause) //nolint:forbidigo // polls /proc
		waited += pause
	}
}

// Signal sends a signal. It is not an error if the process has already exited.
func Signal(pid int, s syscall.Signal) error {
	if err := syscall.Kill(pid, s); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("could not send %s to process %d: %w", s, pid, err)
	}
	return nil
}
