// Package process lists and kills processes of this machine. The demo and the cluster tests use it to simulate the
// failure of a host.
package process

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Process describes a process, as read from /proc.
type Process struct {
	PID, Parent int
	Args        []string
	Cwd         string
	RSS         int64 // kB
	CPU         time.Duration
}

// String returns the process id and the command line.
func (p Process) String() string { return fmt.Sprintf("%d %s", p.PID, strings.Join(p.Args, " ")) }

// tick is the unit of CPU times in /proc; Linux has it at 100 Hz on every platform Go runs on.
const tick = 10 * time.Millisecond

// List returns the processes that match, except zombies and the calling process.
func List(match func(Process) bool) ([]Process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("read processes: %w", err)
	}
	var out []Process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if p, ok := read(pid); ok && match(p) {
			out = append(out, p)
		}
	}
	return out, nil
}

func read(pid int) (p Process, ok bool) {
	dir := filepath.Join("/proc", strconv.Itoa(pid))
	stat, err := os.ReadFile(filepath.Join(dir, "stat"))
	if err != nil {
		return p, false
	}
	// The command name is in parentheses and may contain any character, so the fields are read after the last one.
	f := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(f) < 22 || f[0] == "Z" || f[0] == "X" {
		return p, false
	}
	number := func(i int) int64 { n, _ := strconv.ParseInt(f[i], 10, 64); return n }
	p = Process{PID: pid, Parent: int(number(1)), CPU: time.Duration(number(11)+number(12)) * tick, RSS: number(21) * int64(os.Getpagesize()) / 1024}
	cmdline, _ := os.ReadFile(filepath.Join(dir, "cmdline"))
	p.Args = strings.Split(strings.TrimRight(string(cmdline), "\x00"), "\x00")
	p.Cwd, _ = os.Readlink(filepath.Join(dir, "cwd"))
	return p, true
}

// endLimit is how long processes may take to exit after SIGKILL.
const endLimit = 10 * time.Second

// KillAll simulates a power failure: it stops and then kills the processes that which returns, until none is left.
func KillAll(which func() ([]Process, error)) error {
	for deadline := time.Now().Add(endLimit); ; time.Sleep(2 * time.Millisecond) {
		left, err := which()
		if err != nil || len(left) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%d processes do not end, the first is %s", len(left), left[0])
		}
		for _, s := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
			for _, p := range left {
				if err := Signal(p.PID, s); err != nil {
					return err
				}
			}
		}
	}
}

// Signal sends a signal. It is not an error if the process has already exited.
func Signal(pid int, s syscall.Signal) error {
	if err := syscall.Kill(pid, s); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("send %s to process %d: %w", s, pid, err)
	}
	return nil
}
