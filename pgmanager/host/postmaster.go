package host

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/internal/util/message"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// ErrRunning means that the server has to be stopped first.
var ErrRunning = errors.New("PostgreSQL is running")

// Postmaster finds the postmaster process of the data directory, and signals the process and its children.
type Postmaster struct {
	host    *Host
	lastPID atomic.Int64 // the process that last ran on the data directory, or 0

	cachedPidFile fileCache[pgformat.PidFile]
}

// NewPostmaster returns a Postmaster for h. Only code that builds a Host without calling New needs it.
func NewPostmaster(h *Host) *Postmaster { return &Postmaster{host: h} }

// Running returns the PID of the postmaster that runs on the data directory, and whether there is one. The process must
// belong to PostgreSQL's OS account and have the data directory as its working directory, so a stale postmaster.pid
// whose PID was reused does not count.
func (pm *Postmaster) Running() (pid int, ok bool) {
	p, ok := pm.Read()
	return p.PID, ok
}

// Read returns the contents of postmaster.pid, and whether a postmaster is running on the data directory. If that file
// is removed or overwritten, PostgreSQL takes up to a minute to notice and shut down. During that time Read still
// reports a running server, but returns only the PID, which it remembers from an earlier call.
func (pm *Postmaster) Read() (p pgformat.PidFile, ok bool) {
	var err error
	p = pm.cachedPidFile.get(pm.host.Account, func() (pgformat.PidFile, bool) {
		p, err = pm.ReadPidFile(pm.host.DataDir)
		return p, err == nil && (p.Status == "ready" || p.Status == "standby")
	}, pm.host.DataPath("postmaster.pid"))
	if err == nil && pm.servesDataDir(p.PID, pm.host.DataDir) {
		pm.lastPID.Store(int64(p.PID))
		return p, true
	}
	if pid := pm.lastPID.Load(); pid != 0 {
		if pm.servesDataDir(int(pid), pm.host.DataDir) {
			return pgformat.PidFile{PID: int(pid)}, true
		}
		pm.lastPID.CompareAndSwap(pid, 0) // The PID may be reused.
	}
	return p, false
}

// servesDataDir reports whether a process belongs to PostgreSQL's account and has dataDir as its working directory.
func (pm *Postmaster) servesDataDir(pid int, dataDir string) bool {
	if !pm.host.Account.OwnsProcess(pid) {
		return false
	}
	cwd, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
	if err != nil {
		return errors.Is(err, fs.ErrPermission) && mayBePostgres(pid)
	}
	dir, err := pm.host.Account.Stat(dataDir)
	return err == nil && os.SameFile(cwd, dir)
}

// mayBePostgres reports whether a process that cannot be inspected has PostgreSQL's name, or an unknown name. The proxy
// forbids inspection, and in a new container one of its threads can get the PID of the previous postmaster.
func mayBePostgres(pid int) bool {
	name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	return err != nil || bytes.Contains(name, []byte("postgres")) || bytes.Contains(name, []byte("postmaster"))
}

// noProcess is a PID that Linux never assigns.
const noProcess = 1 << 22

// ReleaseStaleLocks repairs postmaster.pid and the socket's lock file after a crash, so that the server can start.
// PostgreSQL refuses to start if a lock file is empty, or if any process of its account has the PID in the file. Both
// can happen after a power failure. Only the PID is replaced, because PostgreSQL needs the other lines to find shared
// memory that is still in use.
func (pm *Postmaster) ReleaseStaleLocks() error {
	socket := filepath.Join(pm.host.SocketDir, fmt.Sprintf(".s.PGSQL.%d.lock", pm.host.Port))
	return errors.Join(pm.releaseStaleLock(pm.host.DataPath("postmaster.pid"), pm.host.DataDir),
		pm.releaseStaleLock(socket, ""))
}

// releaseStaleLock replaces the PID in one lock file with an impossible PID, if the file is unparsable or an unrelated
// process has reused the PID. If dataDir is empty, the data directory is taken from the lock file.
func (pm *Postmaster) releaseStaleLock(path, dataDir string) error {
	b, err := pm.host.ReadSmallFile(path)
	if err != nil {
		return errutil.Wrap(errutil.IgnoreNotExist(err), "could not read the lock file left by the previous "+
			"PostgreSQL server")
	}
	p, err := pgformat.ParsePidFile(b)
	if err == nil && (!pm.host.Account.OwnsProcess(p.PID) || pm.servesDataDir(p.PID, cmp.Or(dataDir, p.DataDir))) {
		return nil // PostgreSQL handles these cases correctly.
	}
	_, rest, _ := strings.Cut(string(b), "\n")
	pm.host.Log.Info("releasing the stale lock file of an earlier server, so that PostgreSQL can start",
		"path", path, "pid", p.PID)
	err = pm.host.ReplaceFile(path, []byte(strconv.Itoa(noProcess)+"\n"+rest))
	return errutil.Wrap(err, "could not release the lock file left by the previous PostgreSQL server")
}

// SendSIGHUP sends SIGHUP to the postmaster. It returns os.ErrProcessDone if pid is no longer the postmaster.
func (pm *Postmaster) SendSIGHUP(pid int) error { return pm.signal(pid, syscall.SIGHUP) }

// BeginSmartShutdown makes the server refuse new connections, and shut down once its last session has ended.
func (pm *Postmaster) BeginSmartShutdown() error {
	pid, _ := pm.Running()
	return pm.signal(pid, syscall.SIGTERM)
}

func (pm *Postmaster) signal(pid int, signal syscall.Signal) error {
	p, err := os.FindProcess(pid) // The handle stays with the process if the PID is reused.
	if err != nil {
		return err
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	if now, ok := pm.Running(); !ok || now != pid {
		return os.ErrProcessDone
	}
	return p.Signal(signal)
}

// terminatePollInterval is how often terminateChildren checks whether the signalled processes have exited.
const terminatePollInterval = 2 * time.Millisecond

// TerminateWALReceiver terminates the walreceiver and waits until it has exited. PostgreSQL restarts the walreceiver
// automatically. To stop the standby from acknowledging commits, the caller must therefore first clear primary_conninfo
// and remove the files with which the standby logs in.
func (pm *Postmaster) TerminateWALReceiver(ctx context.Context) error {
	return pm.terminateChildren(ctx, "walreceiver", spareNone)
}

// EndHungWALReceiver terminates a walreceiver that may be stopped by a signal. If kills is set, it kills the process
// instead, which the postmaster treats as a crash. It does not wait.
func (*Postmaster) EndHungWALReceiver(pid int, kills bool) error {
	const kind = "walreceiver"
	if kills {
		return signalChild(pid, kind, syscall.SIGKILL)
	}
	return errors.Join(signalChild(pid, kind, syscall.SIGTERM), signalChild(pid, kind, syscall.SIGCONT))
}

// TerminateWALSenders terminates all walsenders with signals, without using SQL. This speeds up a fast shutdown, which
// otherwise waits until the walsenders have sent all WAL.
func (pm *Postmaster) TerminateWALSenders(ctx context.Context) error {
	return pm.terminateChildren(ctx, "walsender", spareNone)
}

// TerminateWALSendersByPID terminates the listed walsenders. It ignores a PID that is not a walsender of this server.
func (pm *Postmaster) TerminateWALSendersByPID(ctx context.Context, pids []int) error {
	return pm.terminateChildren(ctx, "walsender", func(pid int) bool { return !slices.Contains(pids, pid) })
}

func spareNone(int) bool { return false }

// terminateChildren sends SIGTERM to the postmaster's children of one kind, such as "walsender", until only those are
// left for which isSpared is true. It repeats the signal, because a walsender with a full socket buffer blocks while
// sending its error message.
func (pm *Postmaster) terminateChildren(ctx context.Context, kind string, isSpared func(pid int) bool) (err error) {
	defer errutil.WrapResult(&err, "could not terminate the %s process", kind)
	tick := time.NewTicker(terminatePollInterval)
	defer tick.Stop()
	for {
		pids, err := pm.FindChildren(kind)
		pids = slices.DeleteFunc(pids, isSpared)
		if err != nil || len(pids) == 0 {
			return err
		}
		for _, pid := range pids {
			if err := signalChild(pid, kind, syscall.SIGTERM); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("still running (pid %v): %w", pids, context.Cause(ctx))
		case <-tick.C:
		}
	}
}

// signalChild sends a signal if the PID still belongs to a PostgreSQL process of the given kind, such as "walsender".
func signalChild(pid int, kind string, signal syscall.Signal) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil // gone
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	if !isProcessOfKind(pid, kind) {
		return nil
	}
	if err := p.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}

// FindChildren returns the PIDs of the postmaster's live children of one kind, such as "startup" or "walsender". It
// reads the process titles in /proc, because SQL is unavailable during recovery, during a shutdown, and when all
// connections are in use.
func (pm *Postmaster) FindChildren(kind string) ([]int, error) {
	parent, ok := pm.Running()
	if !ok {
		return nil, nil
	}
	children, err := ListChildren(parent)
	var out []int
	for _, child := range children {
		if isProcessOfKind(child.PID, kind) {
			out = append(out, child.PID)
		}
	}
	return out, err
}

// LastPID returns the PID of the postmaster that was last seen running, or 0. Unlike Running, it accesses no disk.
func (pm *Postmaster) LastPID() int { return int(pm.lastPID.Load()) }

// TerminateSession sends SIGTERM to a child of the postmaster, as pg_terminate_backend does, but needs no catalog. The
// caller must know that the process serves a client. TerminateSession reports whether it has sent the signal.
func (pm *Postmaster) TerminateSession(pid int) bool {
	p, err := os.FindProcess(pid) // The handle stays with the process if the PID is reused.
	if err != nil {
		return false
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	parent, isRunning := pm.Running()
	child, isAlive := ReadProcess(pid)
	return isRunning && isAlive && child.parent == parent && p.Signal(syscall.SIGTERM) == nil
}

// isProcessOfKind reports whether the title of a process has the form "postgres: <cluster_name>: <kind> ...".
func isProcessOfKind(pid int, kind string) bool { return TitleHasKind(ReadProcessTitle(pid), kind) }

// ReadProcessTitle returns the command line of a process, or "" if the process has ended.
func ReadProcessTitle(pid int) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.TrimRight(strings.ReplaceAll(string(b), "\x00", " "), " ")
}

// TitleHasKind reports whether a PostgreSQL process title names the given kind of process. It accepts any cluster_name,
// because an adopted server keeps its old name until it is restarted.
func TitleHasKind(title, kind string) bool {
	rest, ok := strings.CutPrefix(title, "postgres: ")
	return ok && (strings.HasPrefix(rest+" ", kind+" ") || strings.Contains(rest+" ", ": "+kind+" "))
}

// RequireStopped returns ErrRunning if a postmaster runs on the data directory.
func (pm *Postmaster) RequireStopped() error {
	if pid, ok := pm.Running(); ok {
		return message.Errorf("%w (pid %d):\nHINT: stop it first", ErrRunning, pid)
	}
	return nil
}

// SignalReload sends SIGHUP to the postmaster, which may still be starting, so that it reloads its configuration. It
// does not wait for the reload, and does nothing if no server is running.
func (pm *Postmaster) SignalReload() error {
	if pid, ok := pm.Running(); ok {
		return pm.SendSIGHUP(pid)
	}
	return nil
}

// ReadPidFile reads postmaster.pid in the data directory dir.
func (pm *Postmaster) ReadPidFile(dir string) (pgformat.PidFile, error) {
	b, err := pm.host.ReadSmallFile(filepath.Join(dir, "postmaster.pid"))
	if err != nil {
		return pgformat.PidFile{}, err
	}
	return pgformat.ParsePidFile(b)
}
