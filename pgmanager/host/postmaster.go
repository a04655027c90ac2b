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
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
)

// ErrRunning means that the server has to be stopped first.
var ErrRunning = errors.New("PostgreSQL is running")

// Postmaster finds the postmaster process of the data directory, and signals the process and its children.
type Postmaster struct {
	host    *Host
	lastPID atomic.Int64 // the process that last ran on the data directory, or 0
}

// NewPostmaster returns the Postmaster of a host that New did not create.
func NewPostmaster(h *Host) *Postmaster { return &Postmaster{host: h} }

// Running returns the postmaster of the data directory. The process must belong to PostgreSQL's account and
// have the data directory as its working directory, so a stale postmaster.pid whose PID was reused does not count.
func (pm *Postmaster) Running() (pid int, ok bool) {
	p, ok := pm.Read()
	return p.PID, ok
}

// Read is Running with the contents of postmaster.pid. A server whose file was removed or
// overwritten runs for up to a minute longer. Only the remembered PID is returned for such a server.
func (pm *Postmaster) Read() (p pgconf.PidFile, ok bool) {
	p, err := pm.ReadPidFile(pm.host.DataDir)
	if err == nil && pm.servesDataDir(p.PID, pm.host.DataDir) {
		pm.lastPID.Store(int64(p.PID))
		return p, true
	}
	if pid := pm.lastPID.Load(); pid != 0 {
		if pm.servesDataDir(int(pid), pm.host.DataDir) {
			return pgconf.PidFile{PID: int(pid)}, true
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
	if err != nil { // If the process is alive and cannot be inspected, yes is the safe answer.
		return errors.Is(err, fs.ErrPermission)
	}
	dir, err := pm.host.Account.Stat(dataDir)
	return err == nil && os.SameFile(cwd, dir)
}

// noProcess is a PID that Linux never assigns.
const noProcess = 1 << 22

// ReleaseStaleLocks lets a server start that ended without removing its lock files. PostgreSQL refuses to start while
// any process of its account has the PID in such a file, or if the file is empty. Both happen after a power cut. Only
// the PID is replaced, because PostgreSQL needs the rest to find shared memory that is still in use.
func (pm *Postmaster) ReleaseStaleLocks() error {
	socket := filepath.Join(pm.host.SocketDir, fmt.Sprintf(".s.PGSQL.%d.lock", pm.host.Port))
	return errors.Join(pm.releaseStaleLock(pm.host.DataPath("postmaster.pid"), pm.host.DataDir),
		pm.releaseStaleLock(socket, ""))
}

// releaseStaleLock releases one lock file. If dataDir is empty, the file names the data directory of its holder.
func (pm *Postmaster) releaseStaleLock(path, dataDir string) error {
	b, err := pm.host.ReadSmallFile(path)
	if err != nil {
		return errutil.Wrap(errutil.IgnoreNotExist(err), "read the lock file of the last start")
	}
	p, err := pgconf.ParsePidFile(b)
	if err == nil && (!pm.host.Account.OwnsProcess(p.PID) || pm.servesDataDir(p.PID, cmp.Or(dataDir, p.DataDir))) {
		return nil // PostgreSQL handles these cases correctly.
	}
	_, rest, _ := strings.Cut(string(b), "\n")
	pm.host.Log.Info("releasing the stale lock file of an earlier server", "path", path, "pid", p.PID)
	err = pm.host.ReplaceFile(path, []byte(strconv.Itoa(noProcess)+"\n"+rest))
	return errutil.Wrap(err, "free the lock of the last start")
}

// SendSIGHUP sends SIGHUP to the postmaster.
func (pm *Postmaster) SendSIGHUP(pid int) error {
	p, err := os.FindProcess(pid) // The handle stays with the process if the PID is reused.
	if err != nil {
		return err
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	if now, ok := pm.Running(); !ok || now != pid {
		return os.ErrProcessDone
	}
	return p.Signal(syscall.SIGHUP)
}

// endPoll is how often a terminated process is checked.
const endPoll = 2 * time.Millisecond

// EndReceiver terminates the walreceiver and waits until it is gone. If the credentials were dropped and the upstream
// was cleared before, no walreceiver that could confirm a write comes back.
func (pm *Postmaster) EndReceiver(ctx context.Context) error {
	return pm.endChildren(ctx, "walreceiver")
}

// EndSenders terminates all walsenders without using SQL. A fast shutdown would wait for them.
func (pm *Postmaster) EndSenders(ctx context.Context) error { return pm.endChildren(ctx, "walsender") }

// endChildren terminates the postmaster's children of one kind until none is left. It repeats the signal, because after
// the first one a walsender with a full socket waits to send its error message.
func (pm *Postmaster) endChildren(ctx context.Context, kind string) (err error) {
	defer errutil.WrapResult(&err, "end the %s", kind)
	tick := time.NewTicker(endPoll)
	defer tick.Stop()
	for {
		pids, err := pm.FindChildren(kind)
		if err != nil || len(pids) == 0 {
			return err
		}
		for _, pid := range pids {
			if err := terminate(pid, kind); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("process %v is still there: %w", pids, context.Cause(ctx))
		case <-tick.C:
		}
	}
}

// terminate sends SIGTERM if the PID still belongs to a process of that kind.
func terminate(pid int, kind string) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil // gone
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	if !isKind(pid, kind) {
		return nil
	}
	if err := p.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}

// FindChildren returns the living children of the postmaster whose title names a kind of process. It reads /proc,
// because SQL is unavailable during recovery, during a shutdown, and when all connections are in use.
func (pm *Postmaster) FindChildren(kind string) ([]int, error) {
	parent, ok := pm.Running()
	if !ok {
		return nil, nil
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	var out []int
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err == nil && isLivingChild(pid, parent) && isKind(pid, kind) {
			out = append(out, pid)
		}
	}
	return out, nil
}

// isLivingChild reports whether pid is a child of parent and no zombie.
func isLivingChild(pid, parent int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	f := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:])) // The process name may contain any character.
	return err == nil && len(f) > 1 && f[0] != "Z" && f[0] != "X" && f[1] == strconv.Itoa(parent)
}

// isKind looks at the process title, which is "postgres: <cluster_name>: <kind> ...".
func isKind(pid int, kind string) bool { return titleIs(ReadProcessTitle(pid), kind) }

// ReadProcessTitle returns the command line of a process, or "" if the process has ended.
func ReadProcessTitle(pid int) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.TrimRight(strings.ReplaceAll(string(b), "\x00", " "), " ")
}

// titleIs accepts any cluster name, since an adopted server runs under its old one until its restart.
func titleIs(title, kind string) bool {
	rest, ok := strings.CutPrefix(title, "postgres: ")
	return ok && (strings.HasPrefix(rest+" ", kind+" ") || strings.Contains(rest+" ", ": "+kind+" "))
}

// RequireStopped returns ErrRunning if a postmaster runs on the data directory.
func (pm *Postmaster) RequireStopped() error {
	if pid, ok := pm.Running(); ok {
		return fmt.Errorf("%w (pid %d): stop it first", ErrRunning, pid)
	}
	return nil
}

// SignalReload signals a server, which may still be starting, to reload its configuration. It does not wait. Without a
// server it does nothing.
func (pm *Postmaster) SignalReload() error {
	if pid, ok := pm.Running(); ok {
		return pm.SendSIGHUP(pid)
	}
	return nil
}

// ReadPidFile reads postmaster.pid in the data directory dir.
func (pm *Postmaster) ReadPidFile(dir string) (pgconf.PidFile, error) {
	b, err := pm.host.ReadSmallFile(filepath.Join(dir, "postmaster.pid"))
	if err != nil {
		return pgconf.PidFile{}, err
	}
	return pgconf.ParsePidFile(b)
}
