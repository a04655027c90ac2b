package main

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
	"matriarch/transport/pki"
)

func TestTokenCreate(t *testing.T) {
	f := newFake()
	got := invoke(t, f, "", "token", "create", "--ttl", "2h", "--uses", "3", "--output", "json")
	if got.code != 0 {
		t.Fatal(got)
	}
	var made tokenMade
	if err := json.Unmarshal([]byte(got.out), &made); err != nil {
		t.Fatal(err)
	}
	token, err := pki.ParseToken(made.Token)
	if err != nil {
		t.Fatal(err)
	}
	put := f.got[0].(fsm.TokenPut).Token
	if !pki.SecretMatches(token.Secret, put.Hash) || put.ID != token.ID || put.Uses != 3 || !put.Expires.Equal(viewtest.Now.Add(2*time.Hour)) {
		t.Errorf("token %+v was put as %+v", token, put)
	}
	if strings.Contains(put.Hash, token.Secret) {
		t.Error("the secret reached the state")
	}
	if made.Join != "matriarch join 10.0.0.1:7400 --token "+made.Token {
		t.Errorf("join line %q", made.Join)
	}
}

func TestConfigSet(t *testing.T) {
	f := newFake()
	f.submit = func(r fsm.Command) (fsm.Result, error) { // the primaries make them
		for id, st := range f.nodes {
			self := *st.Self
			self.Databases, st.Self = r.(fsm.SettingsPut).Settings.Databases, &self
			f.nodes[id] = st
		}
		return fsm.Result{OK: true}, nil
	}
	if got := invoke(t, f, "", "config", "set", "ttl=8s", "databases=app,web"); got.code != 0 {
		t.Fatal(got)
	}
	want := fsm.DefaultSettings()
	want.TTL, want.Databases = 8*time.Second, []string{"app", "web"}
	if diff := cmp.Diff(want, f.got[0].(fsm.SettingsPut).Settings); diff != "" {
		t.Error(diff)
	}
}

func TestRemoveAsksAndDrains(t *testing.T) {
	f := newFake()
	if got := invoke(t, f, "coord\n", "remove", "coord-2"); got.code != 1 || len(f.got) != 0 || !strings.Contains(got.err, "nothing was changed") {
		t.Fatalf("a mistyped name: %+v, %d requests", got, len(f.got))
	}
	// The primary lets go of coord-2 once it is tagged.
	f.submit = func(r fsm.Command) (fsm.Result, error) {
		if is[fsm.NodePut](r) && r.(fsm.NodePut).Node.Tags.NoSync {
			f.group(0, func(g *fsm.Group) { g.Sync.Pairs = []fsm.Pair{{}} })
		}
		return fsm.Result{OK: true}, nil
	}
	got := invoke(t, f, "coord-2\n", "remove", "coord-2")
	if got.code != 0 || !strings.Contains(got.out, "coord-2 is removed") {
		t.Fatal(got)
	}
	if len(f.got) != 2 || !is[fsm.NodePut](f.got[0]) || !is[fsm.NodeRemove](f.got[1]) || f.got[1].(fsm.NodeRemove).Node != viewtest.Coord2 {
		t.Errorf("%+v", f.got)
	}
}

func TestRemoveFromAStrictGroup(t *testing.T) {
	f := newFake()
	f.group(0, func(g *fsm.Group) { g.Strict = true }) // coord-3 is tagged nosync: coord-2 is the only one to confirm
	for _, node := range []string{"coord-2", "leave"} {
		args := []string{"remove", node, "--yes"}
		if node == "leave" {
			args = []string{"leave", "--yes"}
		}
		if got := invoke(t, f, "", args...); got.code != 1 || len(f.got) != 0 || !strings.Contains(got.err, "strict=false") {
			t.Errorf("%v: %+v, %d requests", args, got, len(f.got))
		}
	}
	if got := invoke(t, f, "", "remove", "coord-3", "--yes"); got.code != 0 {
		t.Errorf("one that confirms nothing: %+v", got)
	}
}

func TestRemoveRefusedPutsTheTagBack(t *testing.T) {
	f := newFake()
	f.submit = func(r fsm.Command) (fsm.Result, error) {
		if is[fsm.NodeRemove](r) {
			return fsm.Result{Reason: "not today"}, nil
		}
		f.group(0, func(g *fsm.Group) { g.Sync.Pairs = []fsm.Pair{{}} })
		return fsm.Result{OK: true}, nil
	}
	got := invoke(t, f, "", "leave", "--yes")
	if got.code != 1 || !strings.Contains(got.err, "leave refused: not today") {
		t.Fatal(got)
	}
	if len(f.got) != 3 || !is[fsm.NodePut](f.got[2]) || f.got[2].(fsm.NodePut).Node.Tags.NoSync {
		t.Errorf("%+v", f.got)
	}
}

// TestRemoveOfADeadNode needs no draining: the group has let it go already.
func TestRemoveOfADeadNode(t *testing.T) {
	f := newFake()
	if got := invoke(t, f, "", "remove", "coord-3", "--yes"); got.code != 0 || len(f.got) != 1 || !is[fsm.NodeRemove](f.got[0]) {
		t.Errorf("%+v, %+v", got, f.got)
	}
}

// failing makes a fake in which a failover of group 1 goes the given way.
func failing(after func(st *view.Status, op fsm.Operation, asked int)) *fake {
	f := newFake()
	var op *fsm.Operation
	f.submit = func(r fsm.Command) (fsm.Result, error) {
		op = new(r.(fsm.OperationPut).Operation)
		f.count = 0
		return fsm.Result{OK: true}, nil
	}
	f.asked = func(n int) view.Status {
		st := viewtest.Status(viewtest.Coord1)
		if op != nil {
			after(&st, *op, n)
		}
		return st
	}
	return f
}

func TestFailover(t *testing.T) {
	f := failing(func(st *view.Status, op fsm.Operation, asked int) {
		g := st.State.Groups[1]
		switch {
		case asked < 2:
			g.Op = &op
		case asked < 3: // granted, not open
			g.Epoch = fsm.Epoch{Inc: 1, N: 3}
			g.Lease = fsm.Lease{Holder: op.To, Epoch: g.Epoch}
		default:
			g.Epoch = fsm.Epoch{Inc: 1, N: 3}
			g.Lease = fsm.Lease{Holder: op.To, Epoch: g.Epoch}
			g.Sync.Confirmed = g.Epoch
			g.Grants = append(g.Grants, fsm.Grant{Epoch: g.Epoch, Holder: op.To, Timeline: 3, Parent: 2})
		}
		st.State.Groups[1] = g
	})
	got := invoke(t, f, "yes\n", "failover", "--group", "1", "-o", "json")
	var v map[string]any
	if err := json.Unmarshal([]byte(got.out), &v); err != nil || got.code != 0 {
		t.Fatal(err, got)
	}
	if v["primary"] != "work1-1" || v["from"] != "work1-2" || v["epoch"] != "1.3" || v["timeline"] != 3.0 {
		t.Errorf("%v", v)
	}
	op := f.got[0].(fsm.OperationPut).Operation
	if op.To != viewtest.Work1 || op.Kind != "failover" || op.ID == "" || !strings.Contains(op.By, "@") {
		t.Errorf("without a candidate the best standby is named: %+v", op)
	}
	if f.count < 3 {
		t.Errorf("reported after %d looks, before the primary was open", f.count)
	}
}

func TestFailoverGivenUp(t *testing.T) {
	f := failing(func(st *view.Status, op fsm.Operation, _ int) {
		op.Ending = fsm.EndingOf("work1-1 lacks commits")
		viewtest.ChangeGroup(st, 1, func(g *fsm.Group) { g.Op, g.LastOp = nil, &op })
	})
	got := invoke(t, f, "", "failover", "--group", "1", "--candidate", "work1-1", "--yes")
	if got.code != 1 || !strings.Contains(got.err, "failover was given up: work1-1 lacks commits") {
		t.Error(got)
	}
}

func TestFailoverTakesTooLong(t *testing.T) {
	f := failing(func(st *view.Status, op fsm.Operation, _ int) {
		g := st.State.Groups[1]
		g.Op = &op
		st.State.Groups[1] = g
	})
	got := invoke(t, f, "", "failover", "--group", "1", "--yes", "--wait", "250ms")
	if got.code != 1 || !strings.Contains(got.err, "still asked for: work1-2 holds epoch 1.2") {
		t.Error(got)
	}
}

func TestFailoverElectsTheSameAgain(t *testing.T) {
	f := failing(func(st *view.Status, _ fsm.Operation, _ int) {
		g := st.State.Groups[1]
		g.Epoch = fsm.Epoch{Inc: 1, N: 3}
		g.Lease.Epoch, g.Sync.Confirmed = g.Epoch, g.Epoch
		st.State.Groups[1] = g
	})
	got := invoke(t, f, "", "failover", "--group", "1", "--yes")
	if got.code != 1 || !strings.Contains(got.err, "work1-2 was elected again") {
		t.Error(got)
	}
}

// TestFailoverChoosesAsASwitchoverDoes: an unhealthy standby is no candidate, and without any the reasons are told.
func TestFailoverChoosesAsASwitchoverDoes(t *testing.T) {
	f := newFake()
	f.group(0, func(g *fsm.Group) { g.Sync.Pairs = []fsm.Pair{fsm.NewPair(1, viewtest.Coord2, viewtest.Coord3)} })
	f.node(viewtest.Coord2, func(n *fsm.Node) { n.Report.Conditions.Add(fsm.FaultDiskFull.With("/data", 32)) })
	if to, err := bestStandby(t.Context(), f, 0); err != nil || to != viewtest.Coord3 {
		t.Errorf("%s, %v", to, err)
	}
	f.node(viewtest.Coord3, func(n *fsm.Node) { n.Report.State = "starting" })
	got := invoke(t, f, "", "failover", "--group", "0", "--yes")
	if got.code != 1 || len(f.got) != 0 || !strings.Contains(got.err, "coord-2: it is unhealthy: disk_full; coord-3: it does not stream") {
		t.Errorf("%+v, %d requests", got, len(f.got))
	}
	f.st.Heard[viewtest.Coord1] = time.Minute // nobody streams from a dead primary: whoever has everything will do
	if got = invoke(t, f, "", "failover", "--group", "0", "--yes", "--wait", "50ms"); len(f.got) != 1 || f.got[0].(fsm.OperationPut).Operation.To != "" {
		t.Errorf("with a silent primary: %+v, %+v", got, f.got)
	}
}

func TestConfigSetGroup(t *testing.T) {
	f := newFake()
	if got := invoke(t, f, "", "config", "set", "--group", "1", "mode=on", "strict=true", "synchronous_node_count=2", "maximum_lag_on_syncnode=16MB", "early_failover=false"); got.code != 0 {
		t.Fatal(got)
	}
	want := fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"mode": "on", "strict": "true", "synchronous_node_count": "2", "maximum_lag_on_syncnode": "16MB", "early_failover": "false"}, By: operator()}
	if diff := cmp.Diff(want, f.got[0].(fsm.GroupSet)); diff != "" {
		t.Error(diff)
	}
	for _, bad := range []string{"mode=sync", "strict=yes", "synchronous_node_count=0", "synchronous_node_count=x", "maximum_lag_on_syncnode=1XB", "ttl=5s", "mode"} {
		f := newFake()
		if got := invoke(t, f, "", "config", "set", "--group", "1", bad); got.code == 0 || len(f.got) != 0 {
			t.Errorf("%s: %+v", bad, got)
		}
	}
}

func TestConfigSetSaysWhatIsAGroups(t *testing.T) {
	got := invoke(t, newFake(), "", "config", "set", "mode=off")
	if got.code != 2 || !strings.Contains(got.err, "mode=off is for one group: name it with --group") {
		t.Errorf("%+v", got)
	}
}

func TestTokenMadeWhileTheCAIsReplaced(t *testing.T) {
	f := newFake()
	f.keys.Report.Next = "aa"
	if got := invoke(t, f, "", "token", "create"); got.code != 0 || !strings.Contains(got.err, "revokes this token") {
		t.Errorf("%+v", got)
	}
}

// TestFailoverSaysWhatIsLost: how many bytes by the last reports, and nothing without a yes.
func TestFailoverSaysWhatIsLost(t *testing.T) {
	f := newFake()
	f.node(viewtest.Work1, func(n *fsm.Node) { n.Report.Receive, n.Report.Replay = 1000, 900 })
	f.node(viewtest.Work2, func(n *fsm.Node) { n.Report.Receive, n.Report.Replay = 1500, 1500 })
	got := invoke(t, f, "no\n", "failover", "--group", "1", "--candidate", "work1-1", "--accept-data-loss")
	if got.code == 0 || len(f.got) != 0 || !strings.Contains(got.out+got.err, "work1-1 lacks 500 bytes that work1-2 has") {
		t.Errorf("%+v, %d requests", got, len(f.got))
	}
	for _, args := range [][]string{{"--accept-data-loss"}, {"--accept-data-loss", "--trust", "--candidate", "work1-1"}} {
		if got := invoke(t, f, "", append([]string{"failover", "--group", "1", "--yes"}, args...)...); got.code == 0 || len(f.got) != 0 {
			t.Errorf("%v: %+v", args, got)
		}
	}
}

func TestLossText(t *testing.T) {
	at := func(tl fsm.Timeline, lsn fsm.LSN) fsm.Report { return fsm.Report{Timeline: tl, Receive: lsn} }
	for name, tc := range map[string]struct {
		candidate, other fsm.Report
		want             string
	}{
		"behind":           {at(2, 100), at(2, 160), "lacks 60 bytes"},
		"level":            {at(2, 100), at(2, 100), "lacks 0 bytes"},
		"another timeline": {at(2, 100), at(3, 160), "60 bytes or more"},
		"nothing reported": {at(0, 0), at(2, 160), "is not known"},
	} {
		s := fsm.NewState()
		s.Nodes["b"], s.Nodes["c"] = fsm.Node{ID: "b", Name: "b", Report: tc.other}, fsm.Node{ID: "c", Name: "c", Report: tc.candidate}
		if got := lossText(s, fsm.Group{}, "c"); !strings.Contains(got, tc.want) {
			t.Errorf("%s: %s", name, got)
		}
	}
}

// TestRemoveLeavesAMajority: with a voter away, another one is not shut out.
func TestRemoveLeavesAMajority(t *testing.T) {
	f := newFake()
	f.st.Raft.Suffrage = map[fsm.NodeID]string{viewtest.Coord1: "voter", viewtest.Coord2: "voter", viewtest.Work1: "voter"}
	f.st.Heard[viewtest.Work1] = time.Minute
	if got := invoke(t, f, "", "remove", "--yes", "coord-2"); got.code != 1 || len(f.got) != 0 || !strings.Contains(got.err, "first bring back work1-1") {
		t.Errorf("%+v, %d requests", got, len(f.got))
	}
}

func TestFailoverToADeadNode(t *testing.T) {
	f := newFake()
	f.st.Heard[viewtest.Work1] = time.Minute
	if got := invoke(t, f, "", "failover", "--yes", "--group", "1", "--candidate", "work1-1"); got.code != 1 || len(f.got) != 0 || !strings.Contains(got.err, "work1-1 does not answer") {
		t.Errorf("%+v, %d requests", got, len(f.got))
	}
}

// TestNewLeader: one that has not heard of a node yet refuses nothing for that.
func TestNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		full := f.st
		f.asked = func(n int) view.Status {
			if n > 3 {
				return full
			}
			return view.Status{}
		}
		refused := func(st view.Status) error {
			if silent(st, viewtest.Work1) {
				return errors.New("it does not answer")
			}
			return nil
		}
		if err := heardOut(t.Context(), f, view.Status{}, refused); err != nil {
			t.Error(err)
		}
		full = view.Status{}
		if began := time.Now(); heardOut(t.Context(), f, full, refused) == nil || time.Since(began) != youngLeader {
			t.Errorf("a dead node is found out after %s", time.Since(began))
		}
	})
}
