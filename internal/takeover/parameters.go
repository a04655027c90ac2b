package takeover

import (
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/takeover/patroni"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/pgformat"
)

// classifyParameters adds a finding for each parameter that Patroni or the server's files set, and for each other
// parameter whose value will change. A later verdict replaces an earlier one.
func classifyParameters(s *Survey, a adopt.Adoption, keys patroni.Config) {
	verdicts := map[string]Finding{}
	set := func(name string, verdict Verdict, detail string) {
		verdicts[name] = Finding{Verdict: verdict, Source: Parameter, Key: name, Detail: detail}
	}
	for key := range keys {
		if name, isParameter := cutParameterName(key); isParameter && name == "wal_keep_segments" {
			set(name, Dropped, "Patroni has converted it to wal_keep_size, unless that parameter is set too")
		} else if isParameter {
			set(name, Dropped, "Patroni does not apply it to this server")
		}
	}
	for _, name := range a.ListConfigured() {
		set(name, Kept, "")
	}
	for _, name := range a.Dropped {
		set(name, Dropped, "remains in this host's postgresql.conf, but does not go into the cluster state")
	}
	for name := range s.Parameters.Values {
		set(name, Kept, "")
	}
	for _, c := range a.Changes {
		verdicts[c.Name] = Finding{Changed, Parameter, c.Name, c.Reason, c.DescribeValues()}
	}
	for _, name := range []string{"primary_conninfo", "primary_slot_name", "synchronous_standby_names"} {
		set(name, Changed, "standbys stream under names that begin with "+pgformat.SlotPrefix+" and the node's name")
	}
	for name := range pgformat.UndelayedReplay { // Every standby may become the primary.
		if name != "recovery_min_apply_delay" {
			set(name, Changed, "standbys keep the value; a server uses 0 from its promotion on, so that "+
				"queries cannot delay a failover")
		}
	}
	if slices.ContainsFunc(s.Policy.Slots, func(slot fsm.Slot) bool { return slot.Type == fsm.Logical }) {
		set("hot_standby_feedback", Changed, "is on while a standby keeps copies of logical slots")
	}
	for name, reason := range a.Refusals {
		set(name, Refused, reason)
	}
	if s.Policy.NewGroup().Mode == fsm.Off && s.Server.IsPrimary && s.Server.SyncNames != "" {
		set("synchronous_standby_names", Refused, "Matriarch chooses the synchronous standbys: turn on Patroni's "+
			"synchronous_mode instead")
	}
	if delay := s.Parameters.Values["recovery_min_apply_delay"]; strings.ContainsAny(delay, "123456789") {
		set("recovery_min_apply_delay", Refused, "a standby must replay Matriarch's new roles: remove the delay "+
			"until the takeover has begun")
	}
	s.Findings = slices.AppendSeq(s.Findings, maps.Values(verdicts))
}

// classifySlots refuses replication slots that would make the takeover restart a server or disturb Citus.
func classifySlots(s *Survey, version pgformat.Version) {
	for _, slot := range s.Policy.Slots {
		if slot.Type == fsm.Logical && version < fsm.FailoverSlotsVersion &&
			!slices.Contains(s.Server.Slots, slot.Name) {
			s.Findings.add(Refused, DynamicConfig, "slots."+slot.Name, "this server has no copy of the slot yet, and "+
				"would need a restart for it: wait until Patroni has created the copy")
		}
	}
	for _, name := range s.Server.Slots {
		switch {
		case strings.HasPrefix(name, "citus_shard_"):
			s.Findings.add(Refused, Parameter, "slot "+name, "a shard is moving: wait until the move has ended")
		case strings.HasPrefix(name, pgformat.SlotPrefix):
			s.Findings.add(Refused, Parameter, "slot "+name, "Matriarch drops unknown slots whose names begin with %s",
				pgformat.SlotPrefix)
		}
	}
}
