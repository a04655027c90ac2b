package fence

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/account"
)

// tick is the unit of times in /proc/PID/stat, the same on every Linux.
const tick = time.Second / 100

// proc is one line of the process table. pid and start together never name two processes.
type proc struct {
	pid, ppid int
	comm      string
	state     byte
	tty       int
	start     uint64 // ticks since boot
}

// isPostgres reports whether the program is the server's.
func (p proc) isPostgres() bool { return p.comm == "postgres" || p.comm == "postmaster" }

// isLogCollector reports whether it is the server's logging collector, the only one that ignores every request to end.
func (p proc) isLogCollector() bool {
	const requests = 1<<(unix.SIGINT-1) | 1<<(unix.SIGQUIT-1) | 1<<(unix.SIGTERM-1)
	return p.isPostgres() && p.signalMask("SigIgn")&requests == requests
}

// isStuckAfterKill reports whether it was killed and waits in the kernel, as an archive_command does on a file system that hangs.
// It never runs again.
func (p proc) isStuckAfterKill() bool {
	return p.state == 'D' && (p.signalMask("SigPnd")|p.signalMask("ShdPnd"))&(1<<(unix.SIGKILL-1)) != 0
}

// signalMask reads one of the masks in /proc/PID/status; 0: it cannot be read.
func (p proc) signalMask(name string) uint64 {
	b, _ := os.ReadFile(procPath(p.pid, "status"))
	_, text, _ := strings.Cut(string(b), "\n"+name+":")
	text, _, _ = strings.Cut(strings.TrimSpace(text), "\n")
	mask, err := strconv.ParseUint(text, 16, 64)
	if err != nil {
		return 0
	}
	return mask
}

// startedAt returns the wall time of the process's start, as the present wall clock counts back.
func (p proc) startedAt() time.Time {
	return time.Now().Add(time.Duration(p.start)*tick - Clock().Boot)
}

// newInstance generates a sentinel's ID. The part before the dash identifies this boot of this host or container: a
// copied disk has neither the kernel's boot ID nor the start time of process 1.
func newInstance() string {
	id := make([]byte, 16)
	_, _ = rand.Read(id) // cannot fail
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return hex.EncodeToString(id)
	}
	first, _ := readProc(1) // hidden where /proc is mounted so; the kernel's number remains
	sum := sha256.Sum256(fmt.Appendf(boot, "%d", first.start))
	return hex.EncodeToString(sum[:8]) + "-" + hex.EncodeToString(id)
}

func procPath(pid int, name string) string { return "/proc/" + strconv.Itoa(pid) + "/" + name }

func readProc(pid int) (proc, error) {
	b, err := os.ReadFile(procPath(pid, "stat"))
	if err != nil {
		return proc{}, err
	}
	return parseStat(b)
}

// parseStat reads /proc/PID/stat. The name may hold blanks and parentheses.
func parseStat(b []byte) (proc, error) {
	open, end := bytes.IndexByte(b, '('), bytes.LastIndexByte(b, ')')
	if open < 1 || end < open {
		return proc{}, fmt.Errorf("parse process status %q: no name in it", b)
	}
	f := strings.Fields(string(b[end+1:]))
	if len(f) < 20 {
		return proc{}, fmt.Errorf("parse process status %q: %d fields after the name", b, len(f))
	}
	pid, err1 := strconv.Atoi(string(bytes.TrimSpace(b[:open])))
	ppid, err2 := strconv.Atoi(f[1])
	tty, err3 := strconv.Atoi(f[4])
	start, err4 := strconv.ParseUint(f[19], 10, 64)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return proc{}, fmt.Errorf("parse process status: %w", err)
	}
	return proc{pid: pid, ppid: ppid, comm: string(b[open+1 : end]), state: f[0][0], tty: tty, start: start}, nil
}

// listPIDs lists all processes that can be seen.
func listPIDs() ([]int, error) {
	d, err := os.Open("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	defer d.Close()
	names, err := d.Readdirnames(-1)
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	var out []int
	for _, n := range names {
		if pid, err := strconv.Atoi(n); err == nil {
			out = append(out, pid)
		}
	}
	return out, nil
}

// listDescendants lists the processes below root, parents before their children.
func listDescendants(root int) ([]proc, error) {
	all, err := listPIDs()
	if err != nil {
		return nil, err
	}
	below := map[int][]proc{}
	for _, pid := range all {
		if p, err := readProc(pid); err == nil {
			below[p.ppid] = append(below[p.ppid], p)
		}
	}
	out := below[root]
	for i := 0; i < len(out); i++ {
		out = append(out, below[out[i].pid]...)
	}
	return out, nil
}

// listProcessesInDir lists the processes of an account whose working directory is dir: PostgreSQL's, and the programs that they
// started. It omits the caller, operators' shells (which have a terminal and are not postgres), zombies, and stuck
// programs other than postgres.
func listProcessesInDir(as account.Account, dir string) ([]proc, error) {
	all, err := listPIDs()
	if err != nil {
		return nil, err
	}
	here := newDirectory(as, dir)
	var out []proc
	for _, pid := range all {
		if pid == os.Getpid() || !here.isWorkingDirOf(pid) || !as.OwnsProcess(pid) {
			continue
		}
		p, err := readProc(pid)
		if err == nil && p.state != 'Z' && (p.isPostgres() || p.tty == 0 && !p.isStuckAfterKill()) {
			out = append(out, p)
		}
	}
	return out, nil
}

// withoutOtherContainers omits the processes of other containers, which are visible if containers share the host's PID
// namespace. Their own node must end them.
func withoutOtherContainers(ps []proc) []proc {
	return slices.DeleteFunc(ps,
		func(p proc) bool { return !isSameFile(procPath(os.Getpid(), "ns/pid"), procPath(p.pid, "ns/pid")) })
}

// isSameFile reports whether two paths lead to one and the same thing. In doubt they do not.
func isSameFile(a, b string) bool {
	x, err1 := os.Stat(a)
	y, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(x, y)
}

// directory recognises the working directory of processes by its inode. A name says little: containers have the same
// ones.
type directory struct {
	path string
	info os.FileInfo // nil when it is gone, or its disk does not answer
}

func newDirectory(as account.Account, path string) directory {
	d := directory{path: filepath.Clean(path)}
	_ = as.Do(func() error { // without an answer the name has to do
		if real, err := filepath.EvalSymlinks(path); err == nil {
			d.path = real
		}
		d.info, _ = os.Stat(path)
		return nil
	})
	return d
}

func (d directory) isWorkingDirOf(pid int) bool {
	link := procPath(pid, "cwd")
	name, err := os.Readlink(link)
	if err != nil {
		return false
	}
	info, err := os.Stat(link)
	if err == nil && d.info != nil && os.SameFile(info, d.info) {
		return true
	}
	// A server outlives its directory, and one that was made anew has another inode.
	left, deleted := strings.CutSuffix(name, " (deleted)")
	return left == d.path && (deleted || d.info == nil || err != nil) && isSameFile("/", procPath(pid, "root"))
}

// signal sends to the very process that was seen, never to a later one of the same pid. A process that is gone is no
// error.
func (p proc) signal(sig unix.Signal) error {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err == unix.ESRCH {
		return nil
	}
	if err == nil {
		defer unix.Close(fd)
	}
	if now, rerr := readProc(p.pid); rerr != nil || now.start != p.start {
		return nil
	}
	if err == nil {
		err = unix.PidfdSendSignal(fd, sig, nil, 0)
	} else { // a kernel before 5.3
		err = unix.Kill(p.pid, sig)
	}
	if err != nil && err != unix.ESRCH {
		return fmt.Errorf("signal %d (%s): %w", p.pid, p.comm, err)
	}
	return nil
}
