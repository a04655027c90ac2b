package fence

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

// ioprioProcess is IOPRIO_WHO_PROCESS, with which ioprio_set(2) applies to one process. I/O priority 0 lets the
// process's nice value decide.
const ioprioProcess = 1

// startTimeTolerance is how far the start time in postmaster.pid may differ from the start time in /proc. The two
// differ if the wall clock has been stepped.
const startTimeTolerance = 10 * time.Second

// postmaster is the supervised PostgreSQL server: a child of the sentinel, or an adopted process.
type postmaster struct {
	proc
	dir     string
	as      osuser.Account // runs the server and owns the data directory
	pidfd   int            // adopted only, else -1
	gone    chan struct{}  // adopted only: closed when it has ended
	started time.Time
}

func (p *postmaster) adopted() bool { return p.pidfd >= 0 }

// signal sends a signal to the postmaster. A reused PID cannot receive it: a child keeps its PID until it is reaped,
// and an adopted process is addressed by its pidfd.
func (p *postmaster) signal(sig unix.Signal) error {
	err := error(nil)
	if p.adopted() {
		err = unix.PidfdSendSignal(p.pidfd, sig, nil, 0)
	} else {
		err = unix.Kill(p.pid, sig)
	}
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("could not send a signal to the postmaster (pid %d): %w", p.pid, err)
	}
	return nil
}

// isStandby reports whether dir contains standby.signal. After any error it returns false, which is the safe answer:
// the server is then treated as writable and is subject to fencing.
func isStandby(as osuser.Account, dir string) bool {
	return as.Do(func() error {
		_, err := os.Lstat(filepath.Join(dir, "standby.signal"))
		return err
	}) == nil
}

// spawn starts a postmaster as a child process. The calling thread must live as long as the sentinel, because the
// kernel sends the postmaster SIGQUIT when that thread exits (PR_SET_PDEATHSIG).
func spawn(r StartRequest) (*postmaster, error) {
	as := osuser.Account{UID: r.UID, GID: r.GID, Groups: r.Groups}
	if err := checkStartRequest(as, r); err != nil {
		return nil, err
	}
	log, err := openLog(as, r.LogFile)
	if err != nil {
		return nil, refuse(ErrFailed, "could not open the PostgreSQL log file: %v", err)
	}
	defer log.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, refuse(ErrFailed, "could not start PostgreSQL: %v", err)
	}
	defer null.Close()
	attr := &syscall.ProcAttr{
		Dir:   r.Dir,
		Env:   r.Env,
		Files: []uintptr{null.Fd(), log.Fd(), log.Fd()},
		Sys:   &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGQUIT, Credential: as.Credential()},
	}
	pid, err := syscall.ForkExec(r.Argv[0], r.Argv, attr)
	if err != nil {
		return nil, refuse(ErrFailed, "could not start %s as uid %d: %v", r.Argv[0], r.UID, err)
	}
	p := &postmaster{pid: pid, dir: r.Dir, as: as, pidfd: -1, started: time.Now()}
	if seen, err := readProc(pid); err == nil {
		p.proc = seen
	}
	// The server must not inherit the sentinel's OOM score and I/O priority. Errors are ignored: a sentinel that may
	// not change these values has not raised its own either.
	_ = as.Do(func() error { return setOOMScore(pid, 0) })
	_, _, _ = unix.Syscall(unix.SYS_IOPRIO_SET, ioprioProcess, uintptr(pid), 0)
	return p, nil
}

func checkStartRequest(as osuser.Account, r StartRequest) error {
	if len(r.Argv) == 0 || !filepath.IsAbs(r.Argv[0]) || !filepath.IsAbs(r.Dir) || !filepath.IsAbs(r.LogFile) {
		return refuse(ErrInvalid, "internal error: the start request needs absolute paths for the postgres "+
			"executable, the data directory and the log file")
	}
	i := slices.Index(r.Argv, "-D")
	if i < 0 || i+1 >= len(r.Argv) || filepath.Clean(r.Argv[i+1]) != filepath.Clean(r.Dir) {
		return refuse(ErrInvalid, "internal error: the start request must include the arguments -D %s", r.Dir)
	}
	if !isStandby(as, r.Dir) {
		return refuse(ErrNotStandby,
			"%s/standby.signal is missing: the sentinel starts PostgreSQL only as a standby", r.Dir)
	}
	left, err := listProcessesInDir(as, r.Dir)
	if err != nil {
		return refuse(ErrFailed, "%v", err)
	}
	for _, p := range left {
		if p.isPostgres() {
			return refuse(ErrRunning, "PostgreSQL process %d is still running in %s: stop it first", p.pid, r.Dir)
		}
	}
	return nil
}

// openLog opens the server's log file for appending. A missing file is created and given to the server's OS account.
// Root's permissions are used for that only if no other account can change the directory.
func openLog(as osuser.Account, path string) (log *os.File, err error) {
	// O_NONBLOCK keeps a FIFO without a reader from blocking the sentinel.
	const flags = os.O_WRONLY | os.O_APPEND | unix.O_NOFOLLOW | unix.O_NONBLOCK
	err = as.WithDirRights(filepath.Dir(path), func() error {
		log, err = os.OpenFile(path, flags|os.O_CREATE|os.O_EXCL, 0o600)
		if err == nil {
			err = log.Chown(int(as.UID), int(as.GID))
		}
		return err
	})
	if errors.Is(err, fs.ErrExist) {
		err = as.Do(func() error {
			log, err = os.OpenFile(path, flags, 0)
			return err
		})
	}
	if err != nil {
		return nil, err
	}
	if st, err := log.Stat(); err != nil || !st.Mode().IsRegular() {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, osuser.ErrNotRegular), err, log.Close())
	}
	return log, nil
}

// orderPromotion creates the file "promote" and sends SIGUSR1 to the postmaster, as pg_ctl promote does. It does
// nothing and returns false if the postmaster is still initializing. At that stage SIGUSR1 would kill the postmaster,
// and its start-up code would delete the file. Creating the file may be slow, so the callback leaseIsValid is checked
// just before the signal is sent.
func (p *postmaster) orderPromotion(leaseIsValid func() bool) (done bool, err error) {
	f, err := readPidFile(p.as, p.dir)
	if err != nil || f.pid != p.pid || f.state == "" {
		return false, nil //nolint:nilerr // The postmaster is not ready yet.
	}
	trigger := filepath.Join(p.dir, "promote")
	if err := p.createEmptyFile(trigger); err != nil {
		return false, fmt.Errorf("could not request the promotion: %w", err)
	}
	if !leaseIsValid() {
		return false, p.as.Do(func() error { return os.Remove(trigger) })
	}
	return true, p.signal(unix.SIGUSR1)
}

// createEmptyFile creates an empty file that PostgreSQL's account owns. It leaves an existing file unchanged, and never
// follows a symbolic link.
func (p *postmaster) createEmptyFile(path string) error {
	return p.as.Do(func() error {
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(err, fs.ErrExist) {
			return nil
		}
		if err != nil {
			return err
		}
		return f.Close()
	})
}

const maxPidFileSize = 64 << 10 // bytes; PostgreSQL's account could make the file arbitrarily large

// pidFile holds the fields of postmaster.pid that the sentinel needs.
type pidFile struct {
	pid   int
	dir   string
	start time.Time
	state string // starting, standby, ready, stopping; empty before recovery begins
}

func readPidFile(as osuser.Account, dir string) (pidFile, error) {
	b, err := as.ReadFile(filepath.Join(dir, "postmaster.pid"), maxPidFileSize)
	if err != nil {
		return pidFile{}, err
	}
	return parsePidFile(string(b))
}

func parsePidFile(s string) (pidFile, error) {
	l := strings.Split(s, "\n")
	if len(l) < 3 {
		return pidFile{}, fmt.Errorf("postmaster.pid is incomplete: expected at least 3 lines, found %d", len(l))
	}
	pid, err1 := strconv.Atoi(l[0])
	start, err2 := strconv.ParseInt(l[2], 10, 64)
	if err := errors.Join(err1, err2); err != nil {
		return pidFile{}, fmt.Errorf("could not parse postmaster.pid: %w", err)
	}
	f := pidFile{pid: pid, dir: l[1], start: time.Unix(start, 0)}
	if len(l) > 7 {
		f.state = strings.TrimSpace(l[7])
	}
	return f, nil
}

// adopt returns a handle for a running postmaster that the sentinel did not start. It opens the pidfd before it
// verifies the process, so that a reused PID cannot pass the verification.
func adopt(r AdoptRequest) (*postmaster, error) {
	if r.PID < 2 || !filepath.IsAbs(r.Dir) || r.GraceMS < 0 {
		return nil, refuse(ErrInvalid,
			"the adopt request needs a pid, the absolute path of the data directory, "+
				"and a grace period that is not negative")
	}
	fd, err := unix.PidfdOpen(r.PID, 0)
	if err != nil {
		return nil, refuse(ErrIdentity, "could not open a pidfd for process %d (requires Linux 5.3 or later): %v",
			r.PID, err)
	}
	p, err := verifyPostmaster(r)
	if err == nil && waitForExit(fd, 0) {
		err = refuse(ErrIdentity, "process %d has exited", r.PID)
	}
	if err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	p.pidfd = fd
	return p, nil
}

// watchForExit starts a goroutine that closes p.gone when the adopted process exits. The pidfd must stay open until
// then.
func (p *postmaster) watchForExit() {
	p.gone = make(chan struct{})
	go func() {
		for !waitForExit(p.pidfd, -1) {
		}
		close(p.gone)
	}()
}

// verifyPostmaster checks that process r.PID is the postmaster of the data directory r.Dir, and returns its
// description.
func verifyPostmaster(r AdoptRequest) (*postmaster, error) {
	as, err := osuser.OfProcess(r.PID)
	if err != nil {
		return nil, refuse(ErrIdentity, "could not inspect process %d: %v", r.PID, err)
	}
	if as.UID == 0 {
		return nil, refuse(ErrIdentity, "process %d runs as root, so it cannot be a PostgreSQL server", r.PID)
	}
	f, err := readPidFile(as, r.Dir)
	if err != nil {
		return nil, refuse(ErrIdentity, "no PostgreSQL server is running in %s: %v", r.Dir, err)
	}
	seen, err := readProc(r.PID)
	switch {
	case err != nil:
		return nil, refuse(ErrIdentity, "could not inspect process %d: %v", r.PID, err)
	case f.pid != r.PID:
		return nil, refuse(ErrIdentity, "the postmaster of data directory %s has pid %d, not %d", r.Dir, f.pid, r.PID)
	case !seen.isPostgres():
		return nil, refuse(ErrIdentity, "process %d is %s, not postgres: postmaster.pid is stale", r.PID, seen.comm)
	case !newDirectory(as, r.Dir).isWorkingDirOf(r.PID):
		return nil, refuse(ErrIdentity, "the working directory of process %d is not %s: postmaster.pid is stale",
			r.PID, r.Dir)
	case math.Abs(float64(seen.startedAt().Sub(f.start))) > float64(startTimeTolerance):
		return nil,
			refuse(ErrIdentity, "process %d started at %s, but postmaster.pid records %s: "+
				"the file is stale or the system clock was changed; restart PostgreSQL",
				r.PID, seen.startedAt().UTC().Format(time.RFC3339), f.start.UTC().Format(time.RFC3339))
	}
	return &postmaster{proc: seen, dir: r.Dir, as: as, started: f.start}, nil
}

// waitForExit reports whether the process of a pidfd exits within timeout milliseconds. A timeout of -1 waits
// indefinitely.
func waitForExit(pidfd, timeout int) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, timeout)
	return n == 1 || (err != nil && err != unix.EINTR)
}
