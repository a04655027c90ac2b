package proxy

import (
	"context"
	"slices"

	"matriarch/internal/util/poll"
)

// holdReaders carries out a request for the port for standbys. The readers of a Citus coordinator query the workers'
// primaries, and no lock on the coordinator's primary stops them. They therefore pause during a worker's operation.
func (l *listener) holdReaders(ctx context.Context, r HoldRequest) (result HoldResult) {
	if r.Action == CountReaders {
		return HoldResult{Busy: len(l.holds.listSessions(targetKey{node: r.Candidate}))}
	}
	if r.Group == 0 || !slices.Contains([]HoldAction{CountBusy, Park, Release}, r.Action) {
		return result
	}
	ctx, cancel := context.WithTimeout(ctx, transactionWait)
	defer cancel()
	var held []targetKey
	for _, t := range l.balancer.listTargets() {
		switch {
		case t.Operation != r.Operation:
		case r.Action == CountBusy:
			result.Busy += l.holds.countLongBusy(t.key())
		case r.Action == Release:
			l.holds.releaseIf(t.key(), func(h hold) bool { return h.Operation == r.Operation })
		default:
			l.holds.begin(ctx, t.key(), r.Operation, r.Limit)
			held = append(held, t.key())
		}
	}
	if held == nil {
		return result
	}
	l.holds.releaseRolledBack(l.balancer.listTargets())
	_ = poll.Until(ctx, holdInterval, func() (bool, error) {
		readers := l.holds.list(func(_ *movableConn, at targetKey) bool { return slices.Contains(held, at) })
		unparked, isPending := listUnparked(readers, r.TransactionLimit)
		result = HoldResult{Busy: unparked.Busy, Finishing: unparked.Finishing}
		return result.Busy == 0 && !isPending, nil
	})
	return result
}
