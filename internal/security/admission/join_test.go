package admission

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/util/version"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func TestCheckJoin(t *testing.T) {
	now := time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)
	defer func(v string) { version.Number = v }(version.Number)
	version.Number = "1.4.0"
	s := fsm.NewState()
	s.Cluster.Settings = fsm.DefaultSettings()
	s.Tokens["good"] = fsm.Token{ID: "good", Hash: pki.HashSecret("s"), Expires: now.Add(time.Hour), Uses: 1}
	s.Tokens["used"] = fsm.Token{ID: "used", Hash: pki.HashSecret("s"), Expires: now.Add(time.Hour)}
	s.Tokens["old"] = fsm.Token{ID: "old", Hash: pki.HashSecret("s"), Expires: now.Add(-time.Second), Uses: 1}
	s.Groups[1] = fsm.Group{ID: 1, SystemID: "111"}
	s.Nodes["member"] = fsm.Node{ID: "member", Name: "work1-1", Group: 1, Report: fsm.Report{PGVersion: 150020}}
	good := transport.JoinRequest{
		TokenID: "good", Secret: "s", NodeID: "new", Group: 1, Version: "1.0.2",
		PGVersion: 15, Now: now,
	}
	var before admittedRequests
	before.add(transport.JoinRequest{NodeID: "repeats", CSR: []byte("a")})
	for name, tc := range map[string]struct {
		change func(*transport.JoinRequest)
		want   string // part of the error; empty if the host is admitted
	}{
		"a valid request":          {func(*transport.JoinRequest) {}, ""},
		"a development version":    {func(r *transport.JoinRequest) { r.Version = "dev" }, ""},
		"the first of a new group": {func(r *transport.JoinRequest) { r.Group, r.PGVersion = 2, 17 }, ""},
		"unknown token":            {func(r *transport.JoinRequest) { r.TokenID = "none" }, "not known"},
		"wrong secret":             {func(r *transport.JoinRequest) { r.Secret = "x" }, "not known"},
		"expired token":            {func(r *transport.JoinRequest) { r.TokenID = "old" }, "expired"},
		"used-up token":            {func(r *transport.JoinRequest) { r.TokenID = "used" }, "used up"},
		"replayed for a member": {
			func(r *transport.JoinRequest) { r.TokenID, r.NodeID = "used", "member" }, "used up",
		},
		"repeated with another key": {
			func(r *transport.JoinRequest) { r.TokenID, r.NodeID, r.CSR = "used", "repeats", []byte("b") }, "used up",
		},
		"repeated with the same key": {
			func(r *transport.JoinRequest) { r.TokenID, r.NodeID, r.CSR = "used", "repeats", []byte("a") }, "",
		},
		"clock behind":       {func(r *transport.JoinRequest) { r.Now = now.Add(-31 * time.Second) }, "clock"},
		"clock ahead":        {func(r *transport.JoinRequest) { r.Now = now.Add(31 * time.Second) }, "clock"},
		"clock at the limit": {func(r *transport.JoinRequest) { r.Now = now.Add(30 * time.Second) }, ""},
		"another major version": {
			func(r *transport.JoinRequest) { r.Version = "2.0.0" }, "install the same major version",
		},
		"another PostgreSQL":       {func(r *transport.JoinRequest) { r.PGVersion = 16 }, "PostgreSQL 16"},
		"another database cluster": {func(r *transport.JoinRequest) { r.SystemID = "222" }, "another database cluster"},
		"data for an empty group":  {func(r *transport.JoinRequest) { r.Group, r.SystemID = 2, "222" }, "--adopt"},
	} {
		r := good
		tc.change(&r)
		err := checkJoin(s, consensus.Status{Leading: true}, r, now, before.contains(r))
		switch {
		case tc.want == "" && err != nil:
			t.Errorf("%s: refused: %v", name, err)
		case tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)):
			t.Errorf("%s: %v, want %q", name, err, tc.want)
		}
	}
}

func TestHostNeedsCitusOnlyInACitusCluster(t *testing.T) {
	s, r := fsm.NewState(), transport.JoinRequest{IsCitusMissing: true}
	require.NoError(t, checkHost(s, r, r.Now))
	s.Cluster.Settings.Citus = true
	require.ErrorContains(t, checkHost(s, r, r.Now), "install Citus")
}

// TestRedirectToLeaderRequiresToken checks that a Raft follower reveals the leader's address only to a host that has
// the token's secret.
func TestRedirectToLeaderRequiresToken(t *testing.T) {
	now := time.Now()
	s := fsm.NewState()
	s.Tokens["good"] = fsm.Token{ID: "good", Hash: pki.HashSecret("s"), Expires: now.Add(time.Hour), Uses: 1}
	for leader, want := range map[string]string{
		"":              "no Raft leader",
		"10.0.0.1:7400": "another node is the Raft leader",
	} {
		raft := consensus.Status{LeaderAddr: leader}
		err := checkJoin(s, raft, transport.JoinRequest{TokenID: "good", Secret: "s"}, now, false)
		e, ok := errors.AsType[*transport.Error](err)
		require.True(t, ok, "with the secret, leader %q", leader)
		require.Equal(t, leader, e.Leader, "with the secret, leader %q", leader)
		require.Contains(t, e.Message, want, "with the secret, leader %q", leader)
		for _, r := range []transport.JoinRequest{{TokenID: "good"}, {TokenID: "good", Secret: "x"}, {Secret: "s"}} {
			err := checkJoin(s, raft, r, now, false)
			e, ok := errors.AsType[*transport.Error](err)
			require.True(t, ok, "%s, leader %q", r, leader)
			require.Empty(t, e.Leader, "%s, leader %q", r, leader)
			require.Contains(t, e.Message, "not known", "%s, leader %q", r, leader)
		}
	}
}

func TestSimulatedJoinListsDuplicateName(t *testing.T) {
	now, raft := time.Now(), consensus.Status{Leading: true}
	s := fsm.NewState()
	s.Cluster.ID, s.Cluster.Settings = "c", fsm.DefaultSettings()
	s.Cluster.ActiveProtocol = fsm.Protocol
	s.Tokens["good"] = fsm.Token{ID: "good", Hash: pki.HashSecret("s"), Expires: now.Add(time.Hour), Uses: 1}
	s.Nodes["member"] = fsm.Node{ID: "member", Name: "n1"}
	r := transport.JoinRequest{
		TokenID: "good", Secret: "s", NodeID: "0ccccccc-0000-4000-8000-000000000001", Name: "n2", Now: now,
		Commands:  fsm.Protocol,
		Addresses: transport.Addresses{Peer: "10.0.0.2:7400", PG: "10.0.0.2:5432", API: "10.0.0.2:8008"},
	}
	err := simulateJoin(s, raft, r, now, false)
	require.NoError(t, err, "a valid request")
	require.Len(t, s.Nodes, 1, "a valid request")
	require.Equal(t, 1, s.Tokens["good"].Uses, "a valid request")
	r.Name, r.Now = "n1", now.Add(time.Hour)
	err = simulateJoin(s, raft, r, now, false)
	require.ErrorContains(t, err, "clock", "a wrong clock and a duplicate name")
	require.ErrorContains(t, err, "n1 is already used")
	s.Nodes["member"] = fsm.Node{ID: "member", Name: "n1", Peer: r.Addresses.Peer}
	r.SystemID = "222"
	for _, want := range []string{"clock", "system identifier 222", "node name n1", "peer address"} {
		if err := simulateJoin(s, raft, r, now, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the objection %q is missing: %v", want, err)
		}
	}
	r.Secret = "x"
	err = simulateJoin(s, raft, r, now, false)
	require.Error(t, err, "without the secret")
	require.NotContains(t, err.Error(), "n1", "without the secret")
}

func TestTagsSurviveAJoin(t *testing.T) {
	want := fsm.Tags{
		NoSync: true, CloneFrom: true, NoStream: true, ReplicateFrom: "n2", FailoverPriority: 7,
		User: map[string]string{"rack": "b3"},
	}
	encoded, err := json.Marshal(want)
	if got := newJoinCommand(transport.JoinRequest{Tags: encoded}).Node.Tags; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}

// TestAdoptedServerWaitsForFirstPrimary covers the moment between the start of a group's first node and its opening.
func TestAdoptedServerWaitsForFirstPrimary(t *testing.T) {
	s := fsm.NewState()
	s.Nodes["first"] = fsm.Node{ID: "first"}
	standby := transport.JoinRequest{SystemID: "7", WALDigest: []byte("{}")}
	require.NoError(t, checkDataDir(s, standby))
	for _, r := range []transport.JoinRequest{standby, {Group: 1, CitusTopology: []byte("{}")}} {
		var e *transport.Error
		require.ErrorAs(t, checkPrimaryIsOpen(s, r), &e)
		require.Equal(t, transport.CodeNoPrimary, e.Code)
	}
	require.NoError(t, checkPrimaryIsOpen(s, transport.JoinRequest{}))
	standby.Group = 1
	require.ErrorContains(t, checkDataDir(s, standby), "add --promote")
}
