package pgadapter

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/pgmanager/pgformat"
)

func TestConfFromConninfo(t *testing.T) {
	ci := func(host string, e fsm.Epoch) string {
		name := pgformat.AppName(member(self), e)
		return pgformat.Conninfo{"host": host, "port": "5432", "application_name": name}.String()
	}
	for name, tc := range map[string]struct {
		in   string
		want decide.Conf
	}{
		"no upstream":     {"", decide.Conf{}},
		"a member":        {ci("10.0.0.2", epoch(2)), decide.Conf{Upstream: other, Epoch: epoch(2)}},
		"of an old epoch": {ci("10.0.0.2", epoch(1)), decide.Conf{Upstream: other, Epoch: epoch(1)}},
		"by IPv6":         {ci("fd00::2", epoch(2)), decide.Conf{Upstream: "six", Epoch: epoch(2)}},
		"by name":         {ci("db4.example", epoch(2)), decide.Conf{Upstream: "named", Epoch: epoch(2)}},
		"IPv6 prefix":     {ci("fd00::", epoch(2)), decide.Conf{Upstream: "[fd00::]:5432"}},
		"not a member":    {ci("10.9.9.9", epoch(2)), decide.Conf{Upstream: "10.9.9.9:5432"}},
	} {
		r := testTopology()
		r.Members = append(r.Members, fsm.Node{ID: "six", Postgres: "[fd00::2]:5432"},
			fsm.Node{ID: "named", Postgres: "db4.example:05432"})
		if got := confFromConninfo(r, tc.in); !got.Equal(tc.want) {
			t.Errorf("%s: %+v, want %+v", name, got, tc.want)
		}
	}
}

func TestSyncNames(t *testing.T) {
	e := fsm.Epoch{Inc: 1, N: 2}
	for name, tc := range map[string]struct {
		conf decide.Conf
		want string
	}{
		"standby": {decide.Conf{Epoch: e, Upstream: "a"}, `ANY 1 ("m_nobody")`},
		"alone":   {decide.Conf{Epoch: e}, ""},
		"named":   {decide.Conf{Epoch: e, Sync: fsm.NewSyncSet(1, other)}, `ANY 1 ("m_db2_bbbbbbbb_e1_2")`},
		"any": {
			decide.Conf{Epoch: e, Sync: fsm.NewSyncSet(2, "b", "c")}, `ANY 2 ("m_b_e1_2", "m_c_e1_2")`,
		},
		"by priority": {
			decide.Conf{Epoch: e, Sync: fsm.NewSyncSet(1, "b", "c"), Order: []fsm.NodeID{"c", "b"}},
			`FIRST 1 ("m_c_e1_2", "m_b_e1_2")`,
		},
		"more than there are": {decide.Conf{Epoch: e, Sync: fsm.NewSyncSet(2, "b")}, `ANY 2 ("m_b_e1_2")`},
		"one of no standbys":  {decide.Conf{Epoch: e, Sync: fsm.NewSyncSet(1)}, `ANY 1 ("m_nobody")`},
	} {
		if got := syncNames(testTopology(), tc.conf); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}

func TestLogicalSlotParameters(t *testing.T) {
	syncSet := fsm.NewSyncSet(1, other, third)
	for _, tc := range []struct {
		name  string
		conf  decide.Conf
		major int
		want  map[string]string
	}{
		{"no logical slots", decide.Conf{Phase: decide.Open, Sync: syncSet}, 17, nil},
		{"primary 15", decide.Conf{Phase: decide.Open, Sync: syncSet, HasLogicalSlots: true}, 15, map[string]string{}},
		{
			"primary 17",
			decide.Conf{Phase: decide.Open, Sync: syncSet, HasLogicalSlots: true},
			17,
			map[string]string{"synchronized_standby_slots": "m_db2_bbbbbbbb, m_db3_cccccccc"},
		},
		{
			"primary 17, no synchronous standby",
			decide.Conf{Phase: decide.Open, HasLogicalSlots: true},
			17,
			map[string]string{"synchronized_standby_slots": ""},
		},
		{
			"about to be promoted: the slots are not there yet",
			decide.Conf{Phase: decide.Closed, Sync: syncSet, HasLogicalSlots: true},
			17, nil,
		},
		{
			"standby 15",
			decide.Conf{Phase: decide.Open, Upstream: other, HasLogicalSlots: true},
			15,
			map[string]string{"hot_standby_feedback": "on"},
		},
		{
			"standby 17",
			decide.Conf{Phase: decide.Closed, Upstream: other, HasLogicalSlots: true},
			17,
			map[string]string{"hot_standby_feedback": "on", "sync_replication_slots": "on"},
		},
	} {
		if diff := cmp.Diff(tc.want, logicalSlotParameters(testTopology(), tc.conf, tc.major)); diff != "" {
			t.Errorf("%s: %s", tc.name, diff)
		}
	}
}
