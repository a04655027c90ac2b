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
	"syscall"
	"time"

	"matriarch/pgmanager/pgconf"
)

// ErrRunning means that the server has to be stopped first.
var ErrRunning = errors.New("PostgreSQL is running")

// RunningPostmaster returns the postmaster of the data directory. The process must belong to PostgreSQL's account and
// have the data directory as its working directory, so a stale postmaster.pid whose PID was reused does not count.
func (h *Host) RunningPostmaster() (pid int, ok bool) {
	p, ok := h.ReadPostmaster()
	return p.PID, ok
}

// ReadPostmaster is RunningPostmaster with the contents of postmaster.pid. A server whose file was removed or
// overwritten runs for up to a minute longer. Only the remembered PID is returned for such a server.
func (h *Host) ReadPostmaster() (p pgconf.PidFile, ok bool) {
	p, err := h.ReadPidFile(h.DataDir)
	if err == nil && h.servesDataDir(p.PID, h.DataDir) {
		h.lastPID.Store(int64(p.PID))
		return p, true
	}
	if pid := h.lastPID.Load(); pid != 0 {
		if h.servesDataDir(int(pid), h.DataDir) {
			return pgconf.PidFile{PID: int(pid)}, true
		}
		h.lastPID.CompareAndSwap(pid, 0) // The PID may be reused.
	}
	return p, false
}

// servesDataDir reports whether a process belongs to PostgreSQL's account and has dataDir as its working directory.
func (h *Host) servesDataDir(pid int, dataDir string) bool {
	if !h.Account.Runs(pid) {
		return false
	}
	cwd, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
	if errors.Is(err, fs.ErrPermission) {
		return true // The process is alive and cannot be inspected, so this is the safe answer.
	}
	if err != nil {
		return false
	}
	dir, err := h.Account.Stat(dataDir)
	return err == nil && os.SameFile(cwd, dir)
}

// noProcess is a PID that Linux never assigns.
const noProcess = 1 << 22

// ReleaseStaleLocks lets a server start that ended without removing its lock files. PostgreSQL refuses to start while
// any process of its account has the PID in such a file, or if the file is empty. Both happen after a power cut. Only
// the PID is replaced, because PostgreSQL needs the rest to find shared memory that is still in use.
func (h *Host) ReleaseStaleLocks() error {
	socket := filepath.Join(h.SocketDir, fmt.Sprintf(".s.PGSQL.%d.lock", h.Port))
	return errors.Join(h.releaseStaleLock(h.DataPath("postmaster.pid"), h.DataDir), h.releaseStaleLock(socket, ""))
}

// releaseStaleLock releases one lock file. If dataDir is empty, the file names the data directory of its holder.
func (h *Host) releaseStaleLock(path, dataDir string) error {
	b, err := h.Account.ReadFile(path, MaxSmallFileSize)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the lock file of the last start: %w", err)
	}
	p, err := pgconf.ParsePidFile(b)
	if err == nil && (!h.Account.Runs(p.PID) || h.servesDataDir(p.PID, cmp.Or(dataDir, p.DataDir))) {
		return nil // PostgreSQL handles these cases correctly.
	}
	_, rest, _ := strings.Cut(string(b), "\n")
	h.Log.Info("releasing the stale lock file of an earlier server", "path", path, "pid", p.PID)
	if err := h.ReplaceFile(path, []byte(strconv.Itoa(noProcess)+"\n"+rest), 0o600); err != nil {
		return fmt.Errorf("free the lock of the last start: %w", err)
	}
	return nil
}

// SendSIGHUP sends SIGHUP to the postmaster.
func (h *Host) SendSIGHUP(pid int) error {
	p, err := os.FindProcess(pid) // The handle stays with the process if the PID is reused.
	if err != nil {
		return err
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	if now, ok := h.RunningPostmaster(); !ok || now != pid {
		return os.ErrProcessDone
	}
	return p.Signal(syscall.SIGHUP)
}

// endPoll is how often a terminated process is checked.
const endPoll = 2 * time.Millisecond

// EndReceiver terminates the walreceiver and waits until it is gone. If the credentials were dropped and the upstream
// was cleared before, no walreceiver that could confirm a write comes back.
func (h *Host) EndReceiver(ctx context.Context) error { return h.endChildren(ctx, "walreceiver") }

// EndSenders terminates all walsenders without using SQL. A fast shutdown would wait for them.
func (h *Host) EndSenders(ctx context.Context) error { return h.endChildren(ctx, "walsender") }

// endChildren terminates the postmaster's children of one kind until a scan finds none. It repeats the signal: after the first one,
// a walsender with a full socket waits to send its error message.
func (h *Host) endChildren(ctx context.Context, kind string) error {
	tick := time.NewTicker(endPoll)
	defer tick.Stop()
	for {
		pids, err := h.FindChildren(kind)
		if err != nil {
			return fmt.Errorf("end the %s: %w", kind, err)
		}
		if len(pids) == 0 {
			return nil
		}
		for _, pid := range pids {
			if err := h.terminate(pid, kind); err != nil {
				return fmt.Errorf("end the %s: %w", kind, err)
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("end the %s: process %v is still there: %w", kind, pids, context.Cause(ctx))
		case <-tick.C:
		}
	}
}

// terminate sends SIGTERM if the PID still belongs to a process of that kind.
func (h *Host) terminate(pid int, kind string) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil // gone
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	if !h.isKind(pid, kind) {
		return nil
	}
	if err := p.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}

// FindChildren returns the living children of the postmaster whose title names a kind of process. It reads /proc,
// because SQL is unavailable during recovery, during a shutdown, and when all connections are in use.
func (h *Host) FindChildren(kind string) ([]int, error) {
	parent, ok := h.RunningPostmaster()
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
		if err == nil && isLivingChild(pid, parent) && h.isKind(pid, kind) {
			out = append(out, pid)
		}
	}
	return out, nil
}

// isLivingChild reports whether pid is a child of parent and no zombie.
func isLivingChild(pid, parent int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return false
	}
	i := bytes.LastIndexByte(b, ')') // The process name before it may contain any character.
	if i < 0 {
		return false
	}
	f := strings.Fields(string(b[i+1:]))
	return len(f) > 1 && f[0] != "Z" && f[0] != "X" && f[1] == strconv.Itoa(parent)
}

// isKind looks at the process title, which is "postgres: <cluster_name>: <kind> ...".
func (h *Host) isKind(pid int, kind string) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return false
	}
	return titleIs(string(bytes.TrimRight(bytes.ReplaceAll(b, []byte{0}, []byte{' '}), " ")), kind)
}

// titleIs accepts any cluster name, since an adopted server runs under its old one until its restart.
func titleIs(title, kind string) bool {
	rest, ok := strings.CutPrefix(title, "postgres: ")
	return ok && (strings.HasPrefix(rest+" ", kind+" ") || strings.Contains(rest+" ", ": "+kind+" "))
}

// RequireStopped returns ErrRunning if a postmaster runs on the data directory.
func (h *Host) RequireStopped() error {
	if pid, ok := h.RunningPostmaster(); ok {
		return fmt.Errorf("%w (pid %d): stop it first", ErrRunning, pid)
	}
	return nil
}

// SignalReload signals a server, which may still be starting, to reload its configuration. It does not wait. Without a
// server it does nothing.
func (h *Host) SignalReload() error {
	if pid, ok := h.RunningPostmaster(); ok {
		return h.SendSIGHUP(pid)
	}
	return nil
}

// ReadPidFile reads postmaster.pid in the data directory dir.
func (h *Host) ReadPidFile(dir string) (pgconf.PidFile, error) {
	b, err := h.Account.ReadFile(filepath.Join(dir, "postmaster.pid"), MaxSmallFileSize)
	if err != nil {
		return pgconf.PidFile{}, err
	}
	return pgconf.ParsePidFile(b)
}
