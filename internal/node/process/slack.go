package process

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// timerSlack is how long the kernel may delay this process's timers in order to group their wakeups. Whenever an idle
// process wakes up, the Go runtime's sysmon thread sleeps dozens of times for 20 microseconds. With the default slack,
// those sleeps cost as much CPU time as the work itself.
const timerSlack = time.Millisecond

// SetTimerSlack sets the Linux timer slack of every thread to one millisecond. Later threads inherit the value. If the
// process is not permitted to set it, TimerSlackNSec= in the systemd unit has the same effect.
func SetTimerSlack() error {
	nanoseconds := fmt.Append(nil, timerSlack.Nanoseconds())
	for range 2 { // The second pass finds the threads that were created during the first.
		tasks, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return fmt.Errorf("could not list threads: %w", err)
		}
		for _, t := range tasks {
			err := os.WriteFile(filepath.Join("/proc", t.Name(), "timerslack_ns"), nanoseconds, 0)
			if err != nil && !errors.Is(err, fs.ErrNotExist) { // The thread may have exited.
				return fmt.Errorf("could not set the timer slack: %w", err)
			}
		}
	}
	return nil
}
