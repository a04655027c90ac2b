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

	"matriarch/internal/util/osuser"
)

// tick is the unit of times in /proc/PID/stat, the same on every Linux.
const tick = time.Second / 100

// proc describes a process, as read from /proc/PID/stat. PIDs are reused, but pid and start together are unique.
type proc struct {
	pid, ppid int
	comm      string
	state     byte
	tty       int
	start     uint64 // ticks since boot
}

// isPostgres reports whether the process runs PostgreSQL's server executable.
func (p proc) isPostgres() bool { return p.comm == "postgres" || p.comm == "postmaster" }

// isLogCollector reports whether the process is PostgreSQL's logging collector. No other PostgreSQL process ignores all
// of SIGINT, SIGQUIT and SIGTERM.
func (p proc) isLogCollector() bool {
	const requests = 1<<(unix.SIGINT-1) | 1<<(unix.SIGQUIT-1) | 1<<(unix.SIGTERM-1)
	return p.isPostgres() && p.signalMask("SigIgn")&requests == requests
}

// isStuckAfterKill reports whether the process is in uninterruptible sleep with a pending SIGKILL, like an
// archive_command on a hung file system. Such a process never runs its own code again.
func (p proc) isStuckAfterKill() bool {
	return p.state == 'D' && (p.signalMask("SigPnd")|p.signalMask("ShdPnd"))&(1<<(unix.SIGKILL-1)) != 0
}

// signalMask returns the named signal mask from /proc/PID/status, or 0 if the mask cannot be read.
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

// startedAt returns when the process started, computed as the current wall-clock time minus the age of the process.
func (p proc) startedAt() time.Time {
	return time.Now().Add(time.Duration(p.start)*tick - Clock().Boot)
}

// newInstance generates the random ID of a sentinel. The part before the dash is a hash of the kernel's boot ID and the
// start time of process 1. It identifies this boot of this host or container, and differs on a machine that runs from a
// copy of the disk.
func newInstance() string {
	id := make([]byte, 16)
	_, _ = rand.Read(id) // cannot fail
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return hex.EncodeToString(id)
	}
	first, _ := readProc(1) // With hidepid, process 1 is invisible and the boot ID alone is used.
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

// parseStat parses /proc/PID/stat. The command name may contain spaces and parentheses.
func parseStat(b []byte) (proc, error) {
	open, end := bytes.IndexByte(b, '('), bytes.LastIndexByte(b, ')')
	if open < 1 || end < open {
		return proc{}, fmt.Errorf("could not parse process status %q: the process name is missing", b)
	}
	f := strings.Fields(string(b[end+1:]))
	if len(f) < 20 {
		return proc{}, fmt.Errorf("could not parse process status %q: too few fields after the name (%d)", b, len(f))
	}
	pid, err1 := strconv.Atoi(string(bytes.TrimSpace(b[:open])))
	ppid, err2 := strconv.Atoi(f[1])
	tty, err3 := strconv.Atoi(f[4])
	start, err4 := strconv.ParseUint(f[19], 10, 64)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return proc{}, fmt.Errorf("could not parse process status: %w", err)
	}
	return proc{pid: pid, ppid: ppid, comm: string(b[open+1 : end]), state: f[0][0], tty: tty, start: start}, nil
}

// listPIDs returns the PIDs of all processes that are visible in /proc.
func listPIDs() ([]int, error) {
	d, err := os.Open("/proc")
	if err != nil {
		return nil, fmt.Errorf("could not list processes: %w", err)
	}
	defer d.Close()
	names, err := d.Readdirnames(-1)
	if err != nil {
		return nil, fmt.Errorf("could not list processes: %w", err)
	}
	var out []int
	for _, n := range names {
		if pid, err := strconv.Atoi(n); err == nil {
			out = append(out, pid)
		}
	}
	return out, nil
}

// listDescendants returns the descendants of the process with the PID root, parents before their children.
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

// listProcessesInDir returns an OS account's processes whose working directory is dir. These are PostgreSQL's processes
// and the programs that they started. The calling process and zombies are omitted. A program other than postgres is
// also omitted in two cases: it has a terminal, like an operator's shell, or it hangs in the kernel after SIGKILL.
func listProcessesInDir(as osuser.Account, dir string) ([]proc, error) {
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

// withoutOtherContainers removes the processes of other PID namespaces from the list. A Matriarch node that runs
// directly on the host can see the processes of containers, but must not kill them: they belong to the node in that
// container.
func withoutOtherContainers(ps []proc) []proc {
	return slices.DeleteFunc(ps,
		func(p proc) bool { return !isSameFile(procPath(os.Getpid(), "ns/pid"), procPath(p.pid, "ns/pid")) })
}

// isSameFile reports whether two paths refer to the same file. It returns false if either path cannot be examined.
func isSameFile(a, b string) bool {
	x, err1 := os.Stat(a)
	y, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(x, y)
}

// directory identifies a directory by its inode, for comparison with the working directories of processes. The path
// alone is ambiguous, because different containers use the same paths.
type directory struct {
	path string
	info os.FileInfo // nil if stat failed
}

func newDirectory(as osuser.Account, path string) directory {
	d := directory{path: filepath.Clean(path)}
	_ = as.Do(func() error { // If these calls fail, only the path is compared.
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
	// A server keeps running after its directory is deleted, and a recreated directory has another inode.
	left, deleted := strings.CutSuffix(name, " (deleted)")
	// A directory that only this process cannot see may be another node's, in another mount namespace.
	isHidden := d.info == nil && isSameFile("/proc/self/ns/mnt", procPath(pid, "ns/mnt"))
	return left == d.path && (deleted || isHidden || err != nil) && isSameFile("/", procPath(pid, "root"))
}

// signal sends a signal to the process, but never to a later process that reuses the PID. It returns nil if the process
// has exited.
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
		return fmt.Errorf("could not send a signal to process %d (%s): %w", p.pid, p.comm, err)
	}
	return nil
}
