package proxy

import (
	"context"
	"errors"
	"time"

	"matriarch/internal/proxy/session"
	"matriarch/internal/util/poll"
)

// maxInspections limits how many sessions a dry run reads at a time. All others continue meanwhile.
const maxInspections = 8

// inspect lists the sessions of a primary that could not move now.
func (l *listener) inspect(ctx context.Context, t Target) (HoldResult, error) {
	if !l.holds.inspecting.TryLock() {
		return HoldResult{}, errors.New("another dry run is in progress")
	}
	defer l.holds.inspecting.Unlock()
	h := session.NewHold(ctx, "", l.holds.customParameters)
	var result HoldResult
	waiting := l.holds.listSessions(t.key())
	held := map[*movableConn]time.Time{} // with the time at which each got the hold
	for hasTime := true; len(waiting)+len(held) > 0; hasTime = poll.Sleep(ctx, holdInterval) {
		reading := 0
		for c, since := range held {
			found, isPending := listUnparked([]*movableConn{c}, 0)
			isDone := !isPending && (found.Busy == 0 || time.Since(since) > transactionWait)
			if isDone || !hasTime {
				result.Add(found)
				l.holds.setInspection(c, t.key(), nil)
				delete(held, c)
			} else if isPending {
				reading++
			}
		}
		if !hasTime {
			break
		}
		next := waiting[:min(len(waiting), max(0, maxInspections-reading))]
		waiting = waiting[len(next):]
		for _, c := range next {
			l.holds.setInspection(c, t.key(), h)
			held[c] = time.Now()
		}
	}
	for _, c := range waiting {
		unread := UnmovableSession{c.describe(c.session.Status()), string(session.SlowProbeObstacle)}
		result.Add(HoldResult{Unmovable: []UnmovableSession{unread}})
	}
	result.Unlisted += l.balancer.countPassThroughSessions(t.key())
	return result, nil
}

// setInspection gives a session the hold of a dry run, or takes it away. It leaves the session alone if that has ended
// or moved, or if a switchover holds its server.
func (all *holds) setInspection(c *movableConn, key targetKey, h *session.Hold) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if at, exists := all.sessions[c]; exists && at == key && all.active[key].Hold == nil {
		c.session.SetHold(h)
	}
}
