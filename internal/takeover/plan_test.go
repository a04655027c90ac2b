package takeover

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/takeover/patroni"
)

// newSurveys describes a strict group whose primary a has the standbys b and c.
func newSurveys() (all Surveys) {
	for _, name := range []string{"a", "b", "c"} {
		all = append(all, Survey{
			Node: fsm.Node{ID: fsm.NodeID(name), Name: name, Postgres: name + ":5432"}, Member: name, Phase: StandingBy,
			Policy: Policy{
				Group: fsm.SettingValues{"mode": "on", "strict": "true"}, Slots: []fsm.Slot{{Name: "b"}, {Name: "cdc"}},
			},
			Patroni: &patroni.Status{Members: []patroni.Member{{Name: "a", Role: "leader"}, {Name: "b"}, {Name: "c"}}},
			Server:  Server{SystemID: "7", Timeline: 2, History: "h", UpstreamHost: "a", UpstreamPort: "5432"},
		})
	}
	all[0].Server = Server{
		SystemID: "7", Timeline: 2, History: "h", IsPrimary: true, Senders: []string{"b", "c"}, FreeSlots: 3,
		FreeSenders: 1,
	}
	return all
}

func planOneGroup(all Surveys, clones ...string) (fsm.TakeoverPlan, error) {
	return BuildPlan(&fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {}}}, all, clones)
}

// expectError expects no error if want is empty.
func expectError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestBuildPlanRefusals(t *testing.T) {
	for want, edit := range map[string]func(Surveys){
		"":                      func(Surveys) {},
		"b: fsync":              func(s Surveys) { s[1].Findings.add(Refused, Parameter, "fsync", "") },
		"is not running":        func(s Surveys) { s[1].Patroni = nil },
		"is scheduled":          func(s Surveys) { s[1].Patroni.ScheduledRestart = []byte("{}") },
		"pending_restart":       func(s Surveys) { s[1].Patroni.HasPendingRestart = true },
		"a reinit is running":   func(s Surveys) { s[1].Patroni.Members[1].State = "creating replica" },
		"member d has no":       func(s Surveys) { s[0].Patroni.Members[2].Name = "d" },
		"no prepared host":      func(s Surveys) { s[1].Patroni.Members[0].Name = "c" },
		"a: down":               func(s Surveys) { s[0].ServerError = "down" },
		"--clone c":             func(s Surveys) { s[2].Server.History = "other" },
		"pg_hba.conf differs":   func(s Surveys) { s[2].Parameters.HBA = []string{"host all all all trust"} },
		"max_replication_slots": func(s Surveys) { s[0].Server.FreeSlots = 2 },
		"max_wal_senders":       func(s Surveys) { s[0].Server.FreeSenders = 0 },
		"strict needs 1":        func(s Surveys) { s[1].Node.Tags.NoSync, s[0].Server.Senders = true, []string{"b"} },
		"worker groups [1]":     func(s Surveys) { s[0].WorkerGroups = []fsm.GroupID{1} },
	} {
		all := newSurveys()
		edit(all)
		_, err := planOneGroup(all)
		expectError(t, err, want)
	}
}

func TestPlanOmitsClonesAndMemberSlots(t *testing.T) {
	all := newSurveys()
	all[2].Server.History = "other"
	// An earlier begin was interrupted.
	all[0].Patroni, all[0].Phase, all[0].WasPrimaryAtHandover = nil, PatroniStopped, true
	plan, err := planOneGroup(all, "c")
	diff := cmp.Diff([]fsm.TakeoverGroup{{
		Primary: fsm.Initialised{Node: "a", SystemID: "7", Timeline: 2}, Settings: all[0].Policy.Group,
		Slots: []fsm.Slot{{Name: "cdc"}},
		Sync:  &fsm.InheritedSync{K: 1, Names: map[fsm.NodeID]string{"b": "b"}},
	}}, plan.Groups)
	require.NoError(t, err)
	require.Empty(t, diff)
}

func TestProveHistoryOfCascadingStandby(t *testing.T) {
	for want, edit := range map[string]func(upstream *Survey){
		"":                    func(*Survey) {},
		"b: down":             func(b *Survey) { b.ServerError = "down" },
		"different database":  func(b *Survey) { b.Server.SystemID = "8" },
		"b accepts writes":    func(b *Survey) { b.Server.IsPrimary = true },
		"b is not streaming":  func(b *Survey) { b.Server.UpstreamHost = "" },
		"timeline 1 of b":     func(b *Survey) { b.Server.Timeline = 1 },
		"timeline 2 of b":     func(b *Survey) { b.Server.History = "other" },
		"streams from a:6432": func(b *Survey) { b.Server.UpstreamPort = "6432" },
		"circle":              func(b *Survey) { b.Server.UpstreamHost = "c" },
	} {
		all := newSurveys()
		all[2].Server.UpstreamHost = "b"
		edit(&all[1])
		expectError(t, all.ProveHistory(all[2], all[0]), want)
	}
}

func TestPlanRefusesClusterSettingsThatDifferBetweenGroups(t *testing.T) {
	planTwoGroups := func(coordinatorKeys, workerKeys patroni.Config) error {
		coordinator, worker := newSurveys(), newSurveys()
		for i := range worker {
			worker[i].Node.Group = 1
		}
		coordinator[0].WorkerGroups = []fsm.GroupID{1}
		coordinator[0].Policy = Translate(config.Default(), nil, coordinatorKeys, "").Policy
		worker[0].Policy = Translate(config.Default(), nil, workerKeys, "").Policy
		state := &fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {}, 1: {}}}
		_, err := BuildPlan(state, append(coordinator, worker...), nil)
		return err
	}
	for key, value := range map[string]string{
		"maximum_lag_on_failover": "4194304", "member_slots_ttl": "45min", "primary_start_timeout": "77",
		"postgresql.basebackup.max-rate": "10M",
	} {
		keys := patroni.Config{key: value}
		expectError(t, planTwoGroups(keys, keys), "")
		expectError(t, planTwoGroups(nil, keys), key+" differs")
		expectError(t, planTwoGroups(keys, nil), key+" differs")
	}
}
