package cluster

import (
	"fmt"
	"runtime"
	"sync"
	"time"

	"matriarch/test/harness/driver"
)

const (
	// hangLimit is how long a test may go on without starting a subtest, a command or a wait.
	hangLimit = 10 * time.Minute
	// stallLimit is the delay of the test's process from which the machine counts as starved. The shortest timeouts of
	// the product, such as that of an early failover, are of this order.
	stallLimit    = time.Second
	watchInterval = 200 * time.Millisecond
)

// reporter is the part of testing.T that a watchdog uses.
type reporter interface {
	Attr(key, value string)
	Cleanup(func())
	Errorf(format string, args ...any)
	Failed() bool
	Logf(format string, args ...any)
}

// watchdog ends a test that hangs, and reports whether a test that has failed was short of CPU time.
type watchdog struct {
	mu           sync.Mutex
	lastProgress time.Time
}

// startWatchdog watches a test until it ends. If the test makes no progress within limit, the watchdog fails it and
// kills all processes below dir, which ends every wait for them. If the test hangs again, the watchdog panics.
func startWatchdog(t reporter, dir string, limit time.Duration) *watchdog {
	w := &watchdog{lastProgress: time.Now()}
	done := make(chan struct{})
	var watching sync.WaitGroup
	var longest stall
	watching.Go(func() {
		for hasKilled := false; ; {
			due := time.Now().Add(watchInterval)
			select {
			case <-done:
				return
			case <-time.After(watchInterval):
			}
			if delay := time.Since(due); delay > longest.length {
				longest = stall{due, delay}
			}
			if w.sinceProgress() > limit {
				if hasKilled {
					panic("a test still hangs after its processes were killed: " + dir)
				}
				hasKilled = true
				stacks := make([]byte, 1<<20)
				t.Errorf("the test has made no progress for %s, so its processes are killed (error: %v)\n%s", limit,
					killBelow(dir), stacks[:runtime.Stack(stacks, true)])
				w.reset()
			}
		}
	})
	t.Cleanup(func() {
		close(done)
		watching.Wait()
		longest.explainFailure(t)
	})
	return w
}

// reset records that the test has made progress.
func (w *watchdog) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastProgress = time.Now()
}

func (w *watchdog) sinceProgress() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastProgress)
}

// stall is a period in which the test's process did not get the CPU.
type stall struct {
	start  time.Time
	length time.Duration
}

// explainFailure adds to the log of a failed test whether the stall may be the cause. The test still fails. The
// summary of test/runner shows the attribute.
func (s stall) explainFailure(t reporter) {
	if !t.Failed() {
		return
	}
	if s.length < stallLimit {
		t.Logf("the test's own process stood still for at most %s", s.length.Round(time.Millisecond))
		return
	}
	t.Attr(driver.StarvedAttribute, fmt.Sprintf("the test stood still for %s at %s",
		s.length.Round(100*time.Millisecond), s.start.UTC().Format(time.TimeOnly)))
}
