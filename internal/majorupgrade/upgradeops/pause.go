package upgradeops

import (
	"context"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/proxy"
)

// DefaultMaxPause is the default of fsm.UpgradeOptions.MaxPause.
const DefaultMaxPause = time.Minute

// EstimatePause returns how long clients would wait. All groups are converted together, so the slowest one counts.
func EstimatePause(plans []GroupPlan) (longest time.Duration) {
	for _, p := range plans {
		longest = max(longest, p.Outage+p.EstimateStandbyWait())
	}
	return longest
}

// checkPause refuses an upgrade whose estimated pause exceeds the limit.
func checkPause(plans []GroupPlan, limit time.Duration) error {
	pause := EstimatePause(plans)
	if pause <= limit {
		return nil
	}
	// The next rehearsal may take a little longer.
	suggestion := (pause + pause/4).Truncate(time.Minute) + time.Minute
	return ops.Refusef("clients would wait for about %s, which exceeds --max-pause (%s):"+
		"\nHINT: if they can wait that long, add --max-pause %s",
		fsm.FormatDuration(pause), fsm.FormatDuration(limit), fsm.FormatDuration(suggestion))
}

// DescribeUnmovableSessions returns a labeled line for each of the proxies' sessions that the given upgrade has ended.
// Without an operation, it describes those that an upgrade would end now. Every line begins with a newline.
func DescribeUnmovableSessions(ctx context.Context, r *ops.Runner, s *fsm.State, label, operation string) string {
	var text strings.Builder
	for _, id := range s.GroupIDs() {
		reports := r.FetchProxyReports(ctx, s, proxy.SessionQuery{Group: id, Operation: operation})
		text.WriteString(ops.DescribeUnmovableSessions(label, reports))
	}
	return text.String()
}
