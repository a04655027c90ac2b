package upgradeops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLongPauseIsRefused(t *testing.T) {
	plans := []GroupPlan{{Outage: 10 * time.Second, CloneTime: time.Hour}, {Outage: time.Minute}}
	require.NoError(t, checkPause(plans, time.Minute))
	require.ErrorContains(t, checkPause(plans, 59*time.Second), "add --max-pause 2m")

	plans[0].AwaitsStandby = true
	plans[0].NeedsClone = true
	require.ErrorContains(t, checkPause(plans, time.Minute), "about 1h10s")
}
