package pgadapter

import (
	"strconv"
	"strings"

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
