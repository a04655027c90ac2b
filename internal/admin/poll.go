package admin

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// Often is the pause between two questions when somebody waits for the answer.
const Often = 100 * time.Millisecond

// Poll asks again and again, every so often, until the answer is yes or an error, or ctx ends.
func Poll(ctx context.Context, every time.Duration, yes func() (bool, error)) error {
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		if ok, err := yes(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
}

// Restarted reports whether a standby streams again with another postmaster than before. If not, why says what it does; an error means that it does
// not start any more.
func Restarted(before, now *view.Self) (ok bool, why string, err error) {
	switch {
	case now == nil || before != nil && now.Postmaster == before.Postmaster:
		return false, "it has not stopped", nil
	case now.Report.Conditions.Has(fsm.StartFails):
		return false, "", fmt.Errorf("it does not start any more: %s; correct its settings, and have its agent read them (systemctl reload matriarch)",
			cmp.Or(view.DescribeFailure(now.Report), "its log has the reason"))
	}
	return now.Report.Follows(), "it does not stream yet: " + now.Reason, nil
}
