package switchover

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCheckpointIsRepeatedWhileItShrinks(t *testing.T) {
	for name, milliseconds := range map[string][]time.Duration{
		"idle": {20}, "shrinking": {20000, 3000, 400, 90}, "saturated disk": {8000, 3000, 2900},
		"no time left": {40000},
	} {
		synctest.Test(t, func(t *testing.T) {
			count := 0
			_ = repeatCheckpoint(func() error {
				time.Sleep(append(milliseconds, 0)[count] * time.Millisecond)
				count++
				return nil
			})
			if count != len(milliseconds) {
				t.Errorf("%s: %d checkpoints, want %d", name, count, len(milliseconds))
			}
		})
	}
}
