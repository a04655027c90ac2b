package pgadapter

import (
	"strconv"
	"strings"
	"sync/atomic"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/agent"
	"matriarch/pgmanager/host"
)

// checkReplicationLimits returns a condition for each limit in the node's configuration file that is too low for the
// group. The cluster state does not know these values, so it cannot refuse a join or a slot that exceeds them.
func checkReplicationLimits(cfg host.Config, t agent.Topology) (found fsm.Conditions) {
	slots := 0
	for _, slot := range t.Group.Slots {
		if !slot.Dropped {
			slots++
		}
	}
	for _, limit := range []string{"max_wal_senders", "max_replication_slots"} {
		required := fsm.ComputeReplicationLimit(limit, len(t.Members), slots, cfg.Citus)
		for name, value := range cfg.Parameters {
			if !strings.EqualFold(strings.TrimSpace(name), limit) {
				continue
			}
			if n, err := strconv.Atoi(value); err == nil && n < required {
				found.Add(fsm.SenderLimitTooLow.With(limit, n, coded.AsExpected(required)))
			}
		}
	}
	return found
}

// connectionWatch warns when 90 % of the connections are in use. It keeps warning until fewer than 80 % are, because
// each change of the warning is a write to the Raft log.
type connectionWatch struct{ isWarning atomic.Bool }

// check returns fsm.ConnectionsLow or the zero Condition.
func (w *connectionWatch) check(s agent.Sessions) fsm.Condition {
	percent := 90
	if w.isWarning.Load() {
		percent = 80
	}
	isLow := s.Limit > 0 && 100*s.Open >= percent*s.Limit
	w.isWarning.Store(isLow)
	if isLow {
		return fsm.ConnectionsLow.With(s.Limit)
	}
	return fsm.Condition{}
}
