package admin

import (
	"context"
	"time"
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
