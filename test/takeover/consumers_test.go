package takeover

import (
	"errors"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/subscriber"
)

// TestConsumersSurviveTakeoverAndUndo subscribes to one of Patroni's permanent slots, and to a slot that Matriarch has
// created. After the undo, no standby may keep a copy that stands still.
func TestConsumersSurviveTakeoverAndUndo(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous + "postgresql: {parameters: {wal_level: logical}}"})
	primary := l.awaitMember(0, "/primary")
	for _, sql := range subscriber.Setup {
		l.query(primary, sql)
	}
	l.patronictl(primary, "edit-config", "--force", "--set",
		"slots={inherited: {type: logical, database: postgres, plugin: pgoutput}}")
	s := subscriber.Start(l.Cluster, "postgres", l.members...)
	l.awaitSlotsAdvance(primary, "inherited")
	s.Subscribe("inherited", "create_slot = false")
	l.awaitSlotsAdvance(primary, "inherited")
	l.awaitPatroni(true)
	l.prepare()
	l.takeover("begin")
	l.awaitHealthy()
	s.AwaitEqualRows("inherited")

	l.run(primary, "slots", "add", "added", "--type=logical", "--database=postgres", "--plugin=pgoutput")
	s.Subscribe("added", "create_slot = false")
	l.awaitSlotsAdvance(primary, "inherited", "added")
	l.Eventually("the standbys' copies are usable", func() error {
		l.query(primary, "CHECKPOINT")
		if r := primary.CLI("slots", "list"); r.Code != 0 || strings.Contains(r.Out, "no usable copy") {
			return errors.New(r.Out + r.Err)
		}
		return nil
	})
	primary.PowerOff()
	next := l.WaitPrimary(0, primary)
	l.startNode(primary)
	for _, slot := range l.GroupState(0).Slots {
		if needsCheck := l.tools.Version < fsm.FailoverSlotsVersion || slot.Name == "inherited"; needsCheck {
			if r := next.CLI("status", "--check"); r.Code == 0 || !strings.Contains(r.Out, slot.Name+" is unsafe") {
				t.Errorf("the slot %s is not reported: exit %d\n%s", slot.Name, r.Code, r.Out)
			}
			l.run(next, "slots", "reset", slot.Name, "--keep")
		} else {
			s.AwaitEqualRows(slot.Name)
		}
	}
	l.awaitHealthy()
	l.awaitSlotsAdvance(next, "inherited", "added")

	// The subscribers may have been ahead of the new primary, so only the later rows count.
	l.query(next, "TRUNCATE feed")
	l.takeover("undo")
	l.awaitPatroni(true)
	s.AwaitEqualRows("inherited")
	s.AwaitEqualRows("added")
	l.awaitSlotsAdvance(next, "inherited", "added")
}

// awaitSlotsAdvance waits until all members have the slots, at or beyond the position that each has on the primary now.
func (l *lab) awaitSlotsAdvance(primary *cluster.Node, slots ...string) {
	l.T.Helper()
	const position = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = $1 AND NOT temporary"
	for _, slot := range slots {
		l.awaitValue(primary, "t", "SELECT ("+position+") IS NOT NULL", slot)
		lsn := l.query(primary, position, slot)
		for _, n := range l.members {
			l.Eventually(n.Name+" has advanced "+slot, func() error {
				l.query(primary, "CHECKPOINT")
				if got, err := query(n, "SELECT ("+position+") >= $2::pg_lsn", slot, lsn); got != "t" {
					return errors.Join(err, errors.New("the copy is missing or behind"))
				}
				return nil
			})
		}
	}
}
