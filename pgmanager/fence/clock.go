package fence

import (
	"fmt"
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// Stamp is one instant, read from the two monotonic clocks that measure leases. It is valid only on this host and until
// the next reboot.
type Stamp struct {
	Raw  time.Duration // CLOCK_MONOTONIC_RAW: not slewed by NTP, stops in suspend
	Boot time.Duration // CLOCK_BOOTTIME: slewed, counts suspend
}

// Clock returns the current time on CLOCK_MONOTONIC_RAW and CLOCK_BOOTTIME. A clock that cannot be read yields the
// maximum value, so that every deadline counts as passed.
func Clock() Stamp {
	return Stamp{Raw: readClock(unix.CLOCK_MONOTONIC_RAW), Boot: readClock(unix.CLOCK_BOOTTIME)}
}

func readClock(clock int32) time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(clock, &ts); err != nil {
		return math.MaxInt64
	}
	return time.Duration(ts.Nano())
}

// Add returns the stamp advanced by the duration d on both clocks.
func (s Stamp) Add(d time.Duration) Stamp { return Stamp{Raw: s.Raw + d, Boot: s.Boot + d} }

// Until returns the time from now until the stamp s, as the smaller of the two clocks' differences. A result of zero or
// less means that s has been reached.
func (s Stamp) Until(now Stamp) time.Duration { return min(s.Raw-now.Raw, s.Boot-now.Boot) }

// Epoch identifies one lease of a group. Epochs are ordered first by Inc, a generation number that grows when the Raft
// cluster is rebuilt, and then by the counter N. The zero Epoch is older than all others.
type Epoch struct {
	Inc uint64 `json:"inc"`
	N   uint64 `json:"n"`
}

// Less reports whether e is older than o.
func (e Epoch) Less(o Epoch) bool { return e.Inc < o.Inc || (e.Inc == o.Inc && e.N < o.N) }

// IsZero reports whether e is the zero Epoch, which no lease has.
func (e Epoch) IsZero() bool { return e == Epoch{} }

// String formats the epoch as Inc.N, for example "1.7".
func (e Epoch) String() string { return fmt.Sprintf("%d.%d", e.Inc, e.N) }

// Deadline is the expiry time of a lease. By then, every process of the primary must have exited.
type Deadline struct {
	Instance string        `json:"instance"` // sentinel instance that the lease was granted to
	Epoch    Epoch         `json:"epoch"`
	Raw      time.Duration `json:"raw_ns"`
	Boot     time.Duration `json:"boot_ns"`
}

// Stamp returns the instant of the deadline.
func (d Deadline) Stamp() Stamp { return Stamp{Raw: d.Raw, Boot: d.Boot} }

// Left returns the time from now until the deadline, on whichever of the two clocks reaches the deadline first.
func (d Deadline) Left(now Stamp) time.Duration { return d.Stamp().Until(now) }

// Passed reports whether either clock has reached the deadline.
func (d Deadline) Passed(now Stamp) bool { return d.Left(now) <= 0 }
