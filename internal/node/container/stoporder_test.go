package container

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/node/container/discovery"
)

func TestCheckMayStop(t *testing.T) {
	var (
		stopping    = discovery.Answer{IsStopping: true}
		justStarted = discovery.Answer{HasStartedRecently: true}
		unreachable = discovery.Answer{Err: errors.New("timeout")}
		newSecret   = discovery.Answer{Err: discovery.ErrSecretMismatch}
	)
	status := newStatus() // Node a is the primary, and f is its synchronous standby.
	g := fsm.Group{Mode: fsm.Quorum, Lease: fsm.Lease{Holder: "a"}}
	g.Sync.Sets = []fsm.SyncSet{{K: 1, S: []fsm.NodeID{"f"}}}
	status.State.Groups[0] = g
	for _, tc := range []struct {
		self   fsm.NodeID
		other  string
		answer discovery.Answer
		want   string
	}{
		{"a", "b", discovery.Answer{}, "<nil>"},
		{"b", "c", stopping, "only 2 of the 5"},
		{"b", "c", unreachable, "only 2 of the 5"},
		{"b", "c", newSecret, "<nil>"},
		{"f", "c", stopping, "<nil>"},
		{"f", "a", stopping, "change of primary"},
		{"a", "b", unreachable, "standby b"},
		{"b", "c", justStarted, "only 2 of the 5"},
		{"a", "f", unreachable, "no standby"},
		{"a", "f", justStarted, "former address"},
	} {
		s := stopSurvey{status, status.State.Nodes[tc.self], map[string]discovery.Answer{tc.other: tc.answer}}
		if err := s.checkMayStop(0); !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}

func TestWaitEndsIfAllNodesStop(t *testing.T) {
	terminating := discovery.Answer{IsTerminating: true}
	unreachable := discovery.Answer{Err: errors.New("timeout")}
	status := newStatus() // Node e sends no keepalives, and f is the only node that is not a voter.
	status.State.Groups[0] = fsm.Group{Mode: fsm.Quorum, Lease: fsm.Lease{Holder: "a"}}
	for name, tc := range map[string]struct {
		e, f    discovery.Answer
		mayStop bool
	}{
		"all nodes are told to stop":       {terminating, terminating, true},
		"one node has already stopped":     {unreachable, terminating, true},
		"only the voters are told to stop": {terminating, discovery.Answer{}, false},
		"a replaced container is starting": {discovery.Answer{}, terminating, false},
		"a running node does not answer":   {terminating, unreachable, false},
	} {
		answers := map[string]discovery.Answer{
			"b": terminating, "c": terminating, "d": terminating, "e": tc.e, "f": tc.f,
		}
		survey := stopSurvey{status, status.State.Nodes["a"], answers}
		require.Error(t, survey.checkMayStop(0), name)
		if err := survey.checkMayStop(replacementTime); (err == nil) != tc.mayStop {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestPrimaryWaitsOnlyForAStandbyThatMayBePromoted(t *testing.T) {
	for tagged, want := range map[string]string{"": "<nil>", "f": "no standby", "bcdef": "<nil>"} {
		status := newStatus()
		g := fsm.Group{Mode: fsm.Quorum, Lease: fsm.Lease{Holder: "a"}}
		g.Sync.Sets = []fsm.SyncSet{{K: 1, S: []fsm.NodeID{"f"}}}
		status.State.Groups[0] = g
		for id, n := range status.State.Nodes {
			n.Tags.NoFailover = strings.Contains(tagged, n.Name)
			status.State.Nodes[id] = n
		}
		s := stopSurvey{status: status, self: status.State.Nodes["a"]}
		if err := s.checkSwitchover(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with nofailover on %q: got %v, want %s", tagged, err, want)
		}
	}
}

func TestAreAllNamesDeleted(t *testing.T) {
	deleted := &net.OpError{Err: &net.DNSError{IsNotFound: true}}
	for other, want := range map[error]bool{deleted: true, nil: false, &net.DNSError{IsTimeout: true}: false} {
		if got := areAllNamesDeleted([]discovery.Answer{{Err: deleted}, {Err: other}}); got != want {
			t.Errorf("%#v: got %t", other, got)
		}
	}
}
