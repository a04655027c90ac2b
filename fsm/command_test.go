package fsm

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite the files in testdata")

// everyCommand returns a command of every kind, with all fields set, as a Raft log of this version can contain them.
func everyCommand() []Command {
	full := Node{
		ID: "b", Name: "beta", Group: 0, Peer: "b:7400", Postgres: "b:5432", API: "b:8008", Zone: "z1", Version: "1.0",
		Protocol: 1, Joined: 3,
		Tags: Tags{
			NoFailover: true, NoSync: true, NoLoadBalance: true, CloneFrom: true, NeverVoter: true,
			FailoverPriority: 5, User: map[string]string{"k": "v"},
		},
	}
	report := Report{
		State: "streaming", Role: "standby", Timeline: 2, Receive: 16, Replay: 15, Epoch: ep(1), PGVersion: 150004,
		Rule: "R340", Conditions: Conditions{WeakFence.With()},
		PendingRestart: true, SetAsideCount: 1,
	}
	return []Command{
		boot,
		Join{Node: full, Token: "t"},
		NodePut{Node: full},
		TokenPut{Token{ID: "u", Hash: "h", Expires: testTime, Uses: 1, Created: testTime}},
		TokenDrop{"u"},
		SettingsPut{Settings: goldenSettings()},
		Claim{0, "a"},
		Initialised{0, "a", "7301", 1},
		Tick{map[NodeID]Report{"b": report}},
		GrantLease{
			Group: 0, Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0), LSN: 7,
			Reason: Quote("why"), Adopt: 1,
		},
		Promoted{0, ep(1), 1, 1, 100, false, nil},
		SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: SyncSet{}},
		SyncPropose{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, "b"), Reason: Quote("why")},
		SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: NewSyncSet(1, "b")},
		GroupSet{
			Group: 0, Values: SettingValues{"mode": "quorum", "automatic_failover": "true", "early_failover": "true"},
		},
		OperationPut{
			Group:     0,
			Operation: Operation{ID: "o", Kind: "failover", To: "b", Phase: "p", By: UserAuthor("me"), At: testTime},
		},
		OperationDrop{Group: 0, ID: "o", Reason: Quote("why")},
		OperationPut{Group: 0, Operation: Operation{
			ID: "s", Kind: "switchover", From: "a", To: "b", Force: true, Epoch: ep(1), By: UserAuthor("me"),
			At: testTime, Due: testTime,
			Steps: []Step{{"check", 1}}, PausedMS: 1, Ending: Ending{Outcome: Succeeded, Reason: Quote("done")},
		}},
		OperationMove{Group: 0, ID: "s", To: "check"},
		OperationMove{
			Group: 0, ID: "s", From: "check", To: "pause", Node: "b", Steps: []Step{{"check", 2}}, PausedMS: 1,
			Reason: Quote("why"),
		},
		OperationDrop{Group: 0, ID: "s", Reason: Quote("why"), Cancel: true},
		Revoke{Group: 0, Epoch: ep(1), Reason: Quote("why"), Early: true},
		Expire{0, ep(1)},
		Release{Group: 0, Epoch: ep(1), Reason: Quote("why")},
		Release{Group: 0, Epoch: ep(1), Reason: Quote("why"), Timeline: 1, LSN: 90, StoppedCleanly: true},
		ProtocolSet{1},
		Recovered{Incarnation: 2},
		NodeRemove{Node: "b"},
		GroupSet{Group: 0, Retired: new(true)},
		OperationPut{
			Group: 0,
			Operation: Operation{
				ID: "m", Kind: "switchover", To: "b", By: UserAuthor("me"), At: testTime,
				ShardMoveWait: time.Minute,
			},
		},
		GroupSet{
			Group: 0,
			Values: SettingValues{
				"mode": "on", "strict": "true", "synchronous_node_count": "2",
				"maximum_lag_on_syncnode": "9",
			},
		},
		OperationPut{
			Group: 0,
			Operation: Operation{
				ID: "l", Kind: "failover", To: "b", AcceptLoss: true, By: UserAuthor("me"),
				At: testTime,
			},
		},
		GroupSet{Group: 0, Values: SettingValues{"failsafe": "true"}},
		EligibleSet{Group: 0, Epoch: ep(1), Nodes: []NodeID{"a"}},
		SlotPut{Group: 0, Slot: Slot{Name: "cdc", Type: Logical, Database: "app", Plugin: "pgoutput"}},
		SlotCreated{0, "cdc"},
		SlotPut{Group: 0, Slot: Slot{Name: "cdc", Type: Logical, Database: "app", Plugin: "pgoutput"}, Reset: true},
		SlotPut{Group: 0, Slot: Slot{Name: "archive", Type: Physical}},
		SlotDrop{0, "archive"},
		SlotsObserved{Epoch: ep(1), Slots: []Slot{{Name: "own", Type: Logical, Database: "app", Plugin: "pgoutput"}}},
		Tick{
			map[NodeID]Report{"a": {
				State: "running", Role: "primary", Epoch: ep(1),
				Conditions: Conditions{FaultDiskFull.With("/data", 32)},
			}},
		},
		GroupSet{Group: 0, Values: SettingValues{"failover_on_unhealthy": "false"}},
		OperationPut{
			Group: 0,
			Operation: Operation{
				ID: "h", Kind: "switchover", To: "b", FromUnhealthy: true,
				By: Author{Kind: AuthorMatriarch}, At: testTime,
			},
		},
		Revoke{Group: 0, Epoch: ep(1), Reason: Quote("why")},
		GrantLease{
			Group: 0, Prev: ep(1), Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0), LSN: 110,
			Reason: Quote("why"), From: ep(1),
		},
		ParametersPut{
			Scope:      ClusterScope,
			Parameters: Parameters{Values: map[string]string{"work_mem": "1MB"}, HBA: []string{"default"}},
			By:         UserAuthor("me"),
		},
		MaintenanceSet{Group: 0, On: true, For: time.Hour, By: UserAuthor("me")},
		MaintenanceSet{Group: 0, Primary: "a", By: UserAuthor("me")},
		MaintenanceOver{Group: 0, Number: 47, Instance: "i"},
		GroupSet{Group: 0, Values: SettingValues{"on_crash": "stay"}},
		UserPut{By: UserAuthor("me"), User: User{
			Name: "ann", Role: Operator, Token: &Token{ID: "u", Hash: "h", Expires: testTime}, Expires: testTime,
		}},
		UserLogin{"u", "key"},
		UserDrop{"bob", UserAuthor("me")},
		RecordRequest{"a", AuditNodeRemoval, "b", UserAuthor("ann")},
		SettingsPut{Settings: with(goldenSettings(), func(s *Settings) {
			s.Backups = Backups{Tool: PgBackRest, Name: "x-%g", At: "02:30", FullEvery: time.Hour, Keep: 3}
		})},
		BackupBegin{Group: 0, ID: "k", Full: true, By: UserAuthor("me")},
		BackupOver{Group: 0, ID: "k", Failed: Quote("why"), Catalog: []Backup{{
			Label: "f", Full: true, Began: testTime, Ended: testTime, Start: 1, Stop: 2, Timeline: 2, Size: 3,
			StoredSize: 4, Failed: "torn",
		}}},
		Tick{map[NodeID]Report{"a": {
			State: "running", Role: "primary", Archived: Archived{Timeline: 2, LSN: 16, To: testTime, Gap: 8},
			Conditions: Conditions{ArchiveFailing.With("why")},
		}}},
		RestorePointCreated{At: testTime, Epochs: map[GroupID]Epoch{0: ep(3)}},
		RestoreBegin{Group: 0, All: true, ID: "r", To: testTime, By: UserAuthor("me")},
		RestoreMove{Group: 0, ID: "r", Done: true, Failed: Quote("why")},
		RestoreTestBegin{Group: 0, ID: "t", By: UserAuthor("me")},
		RestoreTestOver{Group: 0, ID: "t", Failed: Quote("why")},
		RestoreMove{Group: 0, ID: "r", Fork: &Fork{Timeline: 3, Parent: 2, At: 8}},
		ArchiveChecked{
			Group: 0, Epoch: ep(3), Gaps: []WALGap{{First: "a", Last: "b", Segments: 2, End: 8}},
			Foreign: []Timeline{4},
		},
		Revoke{Group: 0, Epoch: ep(1), Reason: Quote("why"), Rule: "C130", SinceKeepalive: time.Second},
		RecordTiming{
			Group: 0, Epoch: ep(1),
			Timing: Timing{
				Steps:   []TimedEvent{{1, Event{Kind: EventOpened, Rule: "R220", Detail: "why"}}},
				AtLeast: true,
			},
		},
		SettingsPut{Settings: with(goldenSettings(), func(s *Settings) {
			s.Backups = Backups{Tool: PgBackRest, Name: "x-%g", At: "02:30", FullEvery: time.Hour, Keep: 4}
		}), By: UserAuthor("me")},
		SyncOverridden{Group: 0, Epoch: ep(1)},
		SlotClearUnsafe{Group: 0, Name: "cdc", Epoch: ep(1)},
		Superseded{Incarnation: 1, Node: "name-a", Address: "a:7400"},
		ConfigChange{
			Group:      &GroupSet{Values: SettingValues{"strict": "false"}, By: UserAuthor("me")},
			Settings:   &SettingsPut{Settings: goldenSettings(), By: UserAuthor("me")},
			Parameters: []ParametersPut{{Scope: WorkersScope, Parameters: Parameters{HBA: []string{DefaultLine}}}},
			SlotDrops:  []SlotDrop{{Name: "cdc"}},
			SlotPuts:   []SlotPut{{Slot: Slot{Name: "archive", Type: Physical}}},
		},
		planTakeover(),
		TakeoverSuccessorSet{Lost: "a", Successor: "b"},
		RecordSessions{Group: 0, Epoch: ep(2), Reason: ReasonSessionsEnded.With(1)},
		NodeTagsSet{Node: "a", NoSync: new(true), NeverVoter: new(false)},
		RecordClone{Node: "a", Reason: Quote("unfinished rewind")},
		RecordTermination{Node: "a", Database: "app", Transaction: "pid 7"},
		FormerAddressesSettle{Through: 3},
		ColdStart{},
		DeclarationPut{DeclarationRecord{
			Digest: "d", Settings: []string{"ttl"}, Parameters: []string{"work_mem"}, WorkerParameters: []string{"jit"},
			HasHBA: true, IsComplete: true, IsInitialized: true,
		}},
		UpgradeBegin{
			ID: "u", To: 17, DropSlots: true, By: UserAuthor("me"),
			Standby: "b", AcceptLoss: true,
		},
		UpgradeAdvance{ID: "u", Phase: UpgradePreparing, Target: NewCluster{SystemID: "2", InitDB: []string{"-k"}}},
		UpgradeFail{ID: "u", Reason: ReasonUpgradeCancelled.With(), InAnalyze: true},
		SiteMoveBegin{By: UserAuthor("me")},
		SiteMoveEnd{Site: "b", By: UserAuthor("me")},
		SiteResume{By: UserAuthor("me")},
		SiteHold{End: WALPosition{Timeline: 2, Epoch: ep(1), LSN: 1 << 24}},
		HostNeedsObserved{Epoch: ep(1), Host: HostNeeds{
			Needs: []HostNeed{
				{Kind: NeedLocale, Name: "en_US", Version: "2.36", Database: 5, Collation: 6, Users: "app"},
				{Kind: NeedSortOrder, Name: "C.UTF-8", Version: "order-1", MeasuredIn: ep(1), Users: "app"},
			},
			PrimaryFaults: Conditions{HostNeedMissing.With("app", NeedLibrary, "vector")},
		}},
		UpgradeClaim{Node: "b"},
	}
}

// TestLogReplays pins the encoding of every command, and the state that a log of them produces. The flag -update
// rewrites both files, and is only for added commands. The change of an existing entry means that running clusters
// would read their logs and snapshots differently.
func TestLogReplays(t *testing.T) {
	logFile, snapFile := filepath.Join("testdata", "log.jsonl"), filepath.Join("testdata", "snapshot.json")
	if *update {
		var log []byte
		for i, c := range everyCommand() {
			b, err := Encode(c, fmt.Sprint("id-", i+1), testTime)
			must(t, err)
			log = append(append(log, b...), '\n')
		}
		must(t, os.WriteFile(logFile, log, 0o644))
	}
	log, err := os.ReadFile(logFile)
	must(t, err)
	s := NewState()
	kinds := map[string]bool{}
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	for i, line := range lines {
		var env Envelope
		must(t, json.Unmarshal([]byte(line), &env))
		kinds[env.Type] = true
		var res Result
		s, res = Apply(s, uint64(i+1), []byte(line))
		if res.Fatal || strings.Contains(res.Reason, "decode") {
			t.Errorf("entry %d: %s", i+1, res.Reason)
		}
		cmd, err := env.Command()
		must(t, err)
		again, err := Encode(cmd, env.ID, env.At)
		must(t, err)
		if string(again) != line {
			t.Errorf("the encoding of %s changed:\nwas %s\nis  %s", env.Type, line, again)
		}
	}
	for kind := range registry {
		if !kinds[kind] {
			t.Errorf("no %s in %s", kind, logFile)
		}
	}
	var got bytes.Buffer
	must(t, WriteSnapshot(&got, s))
	if *update {
		must(t, os.WriteFile(snapFile, got.Bytes(), 0o644))
	}
	want, err := os.ReadFile(snapFile)
	must(t, err)
	if d := cmp.Diff(string(want), got.String()); d != "" {
		t.Errorf("the log produces a different state:\n%s", d)
	}
	read, err := ReadSnapshot(bytes.NewReader(want))
	must(t, err)
	if canonicalJSON(t, read) != canonicalJSON(t, s) {
		t.Error("the snapshot is read differently")
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	require.NoError(t, err)
}
