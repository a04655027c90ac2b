package logs

import (
	"context"
	"time"

	"matriarch/internal/util/poll"
)

// Follower polls a log for new lines.
type Follower struct {
	Read  func(context.Context, Request) (Excerpt, error)
	Print func(Excerpt) error
	// OnFailure receives the first error of each series of failed reads.
	OnFailure func(error)
	Interval  time.Duration
}

// FollowLog prints the lines after a cursor until ctx ends or printing fails. It repeats failed reads, because the
// node's agent may be restarting.
func (f Follower) FollowLog(ctx context.Context, source Source, after Cursor) error {
	hasMore, isFailing := false, false
	for ctx.Err() == nil && (hasMore || poll.Sleep(ctx, f.Interval)) {
		e, err := f.Read(ctx, Request{Source: source, After: &after})
		if err != nil {
			if !isFailing && ctx.Err() == nil {
				f.OnFailure(err)
			}
			hasMore, isFailing = false, true
			continue
		}
		after = e.Next
		hasMore = e.HasMore
		isFailing = false
		if len(e.Text) == 0 {
			continue
		}
		if err := f.Print(e); err != nil {
			return err
		}
	}
	return nil
}
