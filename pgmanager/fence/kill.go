package fence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/account"
)

// Backoff between two looks at what a kill has left.
const (
	minBackoff = 2 * time.Millisecond
	maxBackoff = 50 * time.Millisecond
)

// Processes lists the pids of an account whose working directory is dataDir, which is where PostgreSQL's processes
// stay. The caller must be allowed to look at them: root, or their own user. It is for an agent whose sentinel does not
// answer; otherwise the sentinel knows better.
func Processes(as account.Account, dataDir string) ([]int, error) {
	ps, err := listProcessesInDir(as, dataDir)
	if err != nil {
		return nil, err
	}
	out := make([]int, 0, len(ps))
	for _, p := range withoutOtherContainers(ps) {
		out = append(out, p.pid)
	}
	return out, nil
}

// KillAll kills every process of the PostgreSQL that runs as an account in dataDir, whatever its parent is, and returns
// nil once none is left. When ctx ends first, the error tells how many are.
func KillAll(ctx context.Context, as account.Account, dataDir string) error {
	nap := minBackoff
	for {
		left, err := killInDir(as, dataDir)
		if left == 0 && err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("kill PostgreSQL in %s: %d processes left: %w", dataDir, left,
				errors.Join(ctx.Err(), err))
		case <-time.After(nap):
			nap = min(2*nap, maxBackoff)
		}
	}
}

// killInDir kills the processes in dir and returns their number. It stops the postmaster first, which could otherwise
// fork between the scan and the kill, and whose death would signal children that should be killed instead.
func killInDir(as account.Account, dir string) (found int, err error) {
	ps, err := listProcessesInDir(as, dir)
	if ps = withoutOtherContainers(ps); err != nil || len(ps) == 0 {
		return 0, err
	}
	var errs []error
	for _, p := range findRoots(ps) {
		errs = append(errs, p.signal(unix.SIGSTOP))
	}
	again, err := listProcessesInDir(as, dir)
	if err != nil {
		return len(ps), err
	}
	again = withoutOtherContainers(again)
	heads := findRoots(again)
	for _, p := range again {
		if _, head := heads[p.pid]; !head {
			errs = append(errs, p.signal(unix.SIGKILL))
		}
	}
	for _, p := range heads {
		errs = append(errs, p.signal(unix.SIGKILL))
	}
	return len(ps), errors.Join(errs...)
}

// findRoots returns those whose parent is not in the list: the postmaster, or orphans of one.
func findRoots(ps []proc) map[int]proc {
	listed := map[int]bool{}
	for _, p := range ps {
		listed[p.pid] = true
	}
	out := map[int]proc{}
	for _, p := range ps {
		if !listed[p.ppid] {
			out[p.pid] = p
		}
	}
	return out
}

// collectorGrace is how long PostgreSQL's logging collector gets to write what it has.
const collectorGrace = 500 * time.Millisecond

// maySpareCollector reports whether the collector still has time. It ends by itself once no other process has its pipe.
func (s *sentinel) maySpareCollector(now Stamp) bool {
	end, armed := s.killDeadline(now)
	return !s.fenced && now.Until(s.killSince) < collectorGrace && (!armed || end.Until(now) > SoftStop)
}

// killOnce returns how many processes may be left; 0 is a proof.
func (s *sentinel) killOnce(mayLog bool) (int, error) {
	switch {
	case s.pm.adopted() && !s.guard.suspended: // after one that people work on, another postmaster may have come
		n, err := killInDir(s.pm.as, s.pm.dir)
		if err != nil {
			n = max(n, 1)
		}
		return n, err
	case s.pm.adopted(), s.childless:
		return 0, nil
	}
	ps, err := listDescendants(os.Getpid())
	for _, p := range ps {
		if mayLog && p.isLogCollector() {
			continue
		}
		if kerr := p.signal(unix.SIGKILL); kerr != nil {
			err = kerr
		}
	}
	s.reap()
	if s.childless {
		return 0, nil
	}
	return max(len(ps), 1), err
}
