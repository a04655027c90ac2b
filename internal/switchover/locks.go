package switchover

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager"
)

// checkLockHolders returns an error if a session of the primary keeps working under an advisory lock for as long as an
// open transaction may take. That session cannot move, and its end would leave a migration half applied.
func (pl Planner) checkLockHolders(ctx context.Context, s *fsm.State, g fsm.Group) error {
	if g.FalseStandby != nil { // Any role could otherwise keep commits from waiting for the standbys.
		return nil
	}
	limit := max(s.Cluster.Settings.PauseLockTimeout, time.Second) // One look would also find every brief lock.
	ctx, cancel := context.WithTimeout(ctx, limit+statusTimeout)
	defer cancel()
	holders, err := AwaitLockHolders.Send(ctx, pl.Env.Router, s.Nodes[g.Lease.Holder], limit)
	if err != nil { // The node may have release 0.3.0. If it is down, the other checks refuse the operation.
		pl.Env.Log.Warn("could not look for sessions that work under an advisory lock", "error", err)
	}
	if len(holders) == 0 {
		return nil
	}
	return message.Errorf("sessions have worked under an advisory lock for %s, as a migration does: %s;"+
		"\nHINT: wait until they have finished, or end them with --force",
		fsm.FormatDuration(limit), DescribeLockHolders(holders))
}

// DescribeLockHolders lists the processes with their users and databases.
func DescribeLockHolders(holders []pgmanager.LockHolder) string {
	var texts []string
	for _, h := range holders {
		texts = append(texts, fmt.Sprintf("process %d (user %q, database %q)", h.PID, h.User, h.Database))
	}
	return message.List(texts)
}
