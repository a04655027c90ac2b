package admission

import (
	"errors"
	"strings"
	"testing"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/version"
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
		if e, ok := errors.AsType[*transport.Error](err); !ok || e.Leader != leader ||
			!strings.Contains(e.Message, want) {
			t.Errorf("with the secret, leader %q: %v", leader, err)
		}
		for _, r := range []transport.JoinRequest{{TokenID: "good"}, {TokenID: "good", Secret: "x"}, {Secret: "s"}} {
			err := checkJoin(s, raft, r, now, false)
			if e, ok := errors.AsType[*transport.Error](err); !ok || e.Leader != "" ||
				!strings.Contains(e.Message, "not known") {
				t.Errorf("%s, leader %q: %v", r, leader, err)
			}
		}
	}
}
