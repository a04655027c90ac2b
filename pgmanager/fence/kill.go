package fence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

// These values bound the exponential backoff of polling loops, such as the wait for killed processes to exit.
const (
	minBackoff = 2 * time.Millisecond
	maxBackoff = 50 * time.Millisecond
)

// KillAll kills all PostgreSQL processes of an account that work in dataDir, whatever their parent is. It returns nil
// once none is left. If ctx ends first, the error has the number of remaining processes.
func KillAll(ctx context.Context, as osuser.Account, dataDir string) error {
	nap := minBackoff
	for {
		left, err := killInDir(as, dataDir)
		if left == 0 && err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("could not kill PostgreSQL in %s (remaining processes: %d): %w",
				dataDir, left, errors.Join(ctx.Err(), err))
		case <-time.After(nap):
			nap = min(2*nap, maxBackoff)
		}
	}
}

// killInDir kills an account's processes that work in dir, and returns their number. It first suspends the postmaster
// with SIGSTOP, so that the postmaster cannot fork between the scan and the kill. It kills the postmaster last, because
// otherwise the children would react to its death before they are killed.
func killInDir(as osuser.Account, dir string) (found int, err error) {
	ps, err := listProcessesInDir(as, dir)
	ps = withoutOtherContainers(ps)
	if err != nil || len(ps) == 0 {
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

// findRoots returns, by PID, the processes whose parent is not in the list: the postmaster, or the orphans of a dead
// postmaster.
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

// collectorGrace is how long a kill spares PostgreSQL's logging collector, so that it can write the last log lines.
const collectorGrace = 500 * time.Millisecond

// maySpareCollector reports whether there is still time to let PostgreSQL's logging collector exit by itself, instead
// of killing it with the other processes. The collector then writes the last log lines, and exits once the others have
// closed its pipe. There is no time if the lease has expired or is about to expire.
func (s *sentinel) maySpareCollector(now Stamp) bool {
	end, armed := s.killDeadline(now)
	return !s.fenced && now.Until(s.killSince) < collectorGrace && (!armed || end.Until(now) > SoftStop)
}

// killOnce sends SIGKILL to the server's remaining processes, and returns how many may still exist. A result of 0
// proves that none exists. If spareCollector is set and the sentinel itself started the server, PostgreSQL's logging
// collector is not killed, so that it can write the last log lines.
func (s *sentinel) killOnce(spareCollector bool) (int, error) {
	switch {
	// While fencing is suspended, an operator may have started a new postmaster, which must survive.
	case s.pm.adopted() && !s.guard.suspended:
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
		if spareCollector && p.isLogCollector() {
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
