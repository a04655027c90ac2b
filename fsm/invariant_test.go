package fsm

import (
	"bytes"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// CheckInvariants is fsmtest.CheckInvariants. That package imports this one, so an external test file sets the value.
var CheckInvariants func(prev, next *State) error

// possibleNodes lists the nodes that may join. Node w belongs to group 1, and node z is an arbiter.
var possibleNodes = []NodeID{"a", "b", "c", "d", "w", "z"}

func drawSyncSet(t *rapid.T) SyncSet {
	s := rapid.SliceOfN(rapid.SampledFrom(possibleNodes), 0, 3).Draw(t, "s")
	return SyncSet{K: rapid.IntRange(-1, 3).Draw(t, "k"), S: s}
}

// drawCommand prefers commands that the state could accept.
func drawCommand(t *rapid.T, s *State) Command {
	n := rapid.SampledFrom(possibleNodes).Draw(t, "node")
	gid := GroupID(rapid.IntRange(0, 1).Draw(t, "group"))
	g := s.Groups[gid]
	e := rapid.SampledFrom([]Epoch{g.Epoch, g.Epoch, g.Epoch, {}, {1, 2}}).Draw(t, "epoch")
	p := drawSyncSet(t)
	if rapid.Bool().Draw(t, "target") {
		p = g.Sync.Target()
	}
	home := map[NodeID]GroupID{"w": 1, "z": NoGroup}[n]
	tl := Timeline(rapid.IntRange(0, 9).Draw(t, "tl"))
	host := node(string(n), home)
	switch rapid.IntRange(0, 35).Draw(t, "kind") {
	case 0:
		return Join{Node: host, Token: "t"}
	case 1:
		return NodePut{Node: host}
	case 2:
		return NodeRemove{Node: n}
	case 3:
		return TokenPut{Token{ID: "t", Uses: 9}}
	case 4:
		return Claim{gid, n}
	case 5:
		return Initialised{gid, g.ClaimedBy, rapid.SampledFrom([]string{"x", "y"}).Draw(t, "sys"), tl}
	case 6:
		return Tick{map[NodeID]Report{n: {
			State: "running", Receive: LSN(tl),
			Archived: Archived{Timeline: tl / 2, LSN: LSN(tl), Gap: LSN(tl / 3)},
		}}}
	case 7, 8, 9:
		return GrantLease{Group: gid, Prev: e, Holder: n, Instance: "i", TTL: time.Second, SyncSet: p, Adopt: tl / 8}
	case 10:
		r := Release{Group: gid, Epoch: e}
		if last, _ := g.LastGrant(); rapid.Bool().Draw(t, "clean shutdown") {
			r.Timeline, r.LSN = last.Timeline, LSN(tl)
		}
		return r
	case 11:
		return Expire{gid, e}
	case 12:
		return Revoke{Group: gid, Epoch: e, Early: tl%2 == 0}
	case 13:
		return Promoted{gid, e, tl, tl / 2, LSN(tl), false, nil}
	case 14:
		return SyncPropose{Group: gid, Epoch: e, SyncSet: p}
	case 15, 16:
		return SyncConfirm{Group: gid, Epoch: e, SyncSet: p}
	case 17:
		return GroupSet{
			Group:  gid,
			Values: SettingValues{"mode": rapid.SampledFrom([]string{"quorum", "on", "off", ""}).Draw(t, "mode")},
		}
	case 18:
		return OperationPut{Group: gid, Operation: Operation{ID: "o", Kind: "failover", To: n, Trust: p.K == 0}}
	case 19, 20:
		op := Operation{ID: "o", Kind: rapid.SampledFrom([]OperationKind{Switchover, Restart}).Draw(t, "op"), To: n}
		if tl == 9 {
			op.Due = testTime
		}
		return OperationPut{Group: gid, Operation: op}
	case 21, 22:
		phases := []OperationPhase{"", Check, Pause, Demote, Promote, Resume}
		return OperationMove{
			Group: gid, ID: "o", From: rapid.SampledFrom(phases).Draw(t, "from"),
			To: rapid.SampledFrom(phases).Draw(t, "to"), Node: n,
		}
	case 23:
		return OperationDrop{Group: gid, ID: "o", Cancel: rapid.Bool().Draw(t, "cancel")}
	case 24:
		return GroupSet{Group: gid, Values: SettingValues{"failsafe": fmt.Sprint(tl%3 > 0)}}
	case 25, 26:
		return EligibleSet{Group: gid, Epoch: e, Nodes: p.S}
	case 27:
		return MaintenanceSet{Group: gid, On: true}
	case 28:
		return MaintenanceSet{
			Group:   gid,
			Primary: rapid.SampledFrom([]NodeID{"", g.Lease.Holder, n}).Draw(t, "primary"),
		}
	case 29, 30:
		if g.Maintenance != nil {
			return MaintenanceOver{Group: gid, Number: g.Maintenance.Number, Instance: "j"}
		}
	case 31:
		tool := rapid.SampledFrom([]string{"", PgBackRest}).Draw(t, "tool")
		return SettingsPut{Settings: with(s.Cluster.Settings, func(s *Settings) { s.Backups.Tool = tool })}
	case 32, 33:
		return BackupBegin{Group: gid, ID: "k"}
	case 34:
		return BackupOver{Group: gid, ID: "k", Catalog: []Backup{{Label: "k", Start: LSN(tl)}}}
	}
	return Recovered{Incarnation: uint64(tl)}
}

// TestRandomCommandsKeepTheInvariant also checks that two replays of one log agree, that a snapshot in the middle
// changes nothing, and that no published state is written to.
func TestRandomCommandsKeepTheInvariant(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		start, _ := Encode(boot, "", testTime)
		log := [][]byte{start}
		s, _ := Apply(NewState(), 1, start)
		seen := map[GroupID]map[Epoch]NodeID{}
		for i := range rapid.IntRange(1, 80).Draw(t, "n") {
			data, err := Encode(drawCommand(t, s), fmt.Sprint("r", rapid.IntRange(0, 60).Draw(t, "id")), testTime)
			require.NoError(t, err)
			before := canonicalJSON(t, s)
			next, res := Apply(s, uint64(i+2), data)
			if canonicalJSON(t, s) != before {
				t.Fatalf("entry modified the previous state: %s", data)
			}
			require.NoError(t, CheckInvariants(s, next), "%s: %+v", data, res)
			for id, g := range next.Groups {
				if seen[id] == nil {
					seen[id] = map[Epoch]NodeID{}
				}
				if who, ok := seen[id][g.Lease.Epoch]; g.HasHolder() && ok && who != g.Lease.Holder {
					t.Fatalf("epoch %s belonged to %s and to %s", g.Lease.Epoch, who, g.Lease.Holder)
				}
				seen[id][g.Lease.Epoch] = g.Lease.Holder
			}
			s = next
			log = append(log, data)
		}
		replayed := NewState()
		at := rapid.IntRange(0, len(log)-1).Draw(t, "snapshot")
		for i, data := range log {
			replayed, _ = Apply(replayed, uint64(i+1), data)
			if i == at {
				var b bytes.Buffer
				require.NoError(t, WriteSnapshot(&b, replayed))
				read, err := ReadSnapshot(&b)
				require.NoError(t, err)
				if d := cmp.Diff(replayed, read, cmpopts.EquateEmpty(), cmpopts.IgnoreUnexported(State{})); d != "" {
					t.Fatalf("snapshot lost something:\n%s", d)
				}
				replayed = read
			}
		}
		if d := cmp.Diff(canonicalJSON(t, s), canonicalJSON(t, replayed)); d != "" {
			t.Fatalf("the same log produced a different state:\n%s", d)
		}
	})
}

// canonicalJSON returns a state as JSON, in which empty and missing lists look the same.
func canonicalJSON(t interface{ Fatal(...any) }, s *State) string {
	b, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	var v any
	if err := json.Unmarshal(b, &v); err != nil {
		t.Fatal(err)
	}
	out, _ := json.Marshal(v)
	return string(bytes.ReplaceAll(bytes.ReplaceAll(out, []byte("[]"), []byte("null")), []byte("{}"), []byte("null")))
}

// FuzzApply checks that Apply never panics, keeps the invariants, is deterministic and leaves the old state unchanged.
func FuzzApply(f *testing.F) {
	for _, c := range everyCommand() {
		b, _ := Encode(c, "id", testTime)
		f.Add(b)
	}
	f.Add([]byte(`null`))
	f.Add([]byte(`{"v":1,"type":"grant","body":null}`))
	base, _ := applyAll(f, NewState(), withSyncSet...)
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, s := range []*State{NewState(), base} {
			before := canonicalJSON(t, s)
			next, res := Apply(s, s.Index+1, data)
			if canonicalJSON(t, s) != before {
				t.Fatal("the old state changed")
			}
			if res.Fatal {
				continue
			}
			require.NoError(t, CheckInvariants(s, next))
			again, res2 := Apply(s, s.Index+1, data)
			if canonicalJSON(t, next) != canonicalJSON(t, again) || res != res2 {
				t.Fatal("two runs differ")
			}
		}
	})
}
