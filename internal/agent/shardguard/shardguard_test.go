package shardguard

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// coldStartState returns a Citus cluster with one group, whose primary is promoted but does not accept clients yet. No
// server listens at the addresses of its nodes.
func coldStartState() *fsm.State {
	epoch := fsm.Epoch{N: 1}
	s := &fsm.State{
		Nodes: map[fsm.NodeID]fsm.Node{
			"a": {ID: "a", Name: "a", Postgres: "127.0.0.1:1"},
			"b": {ID: "b", Name: "b", Postgres: "127.0.0.2:1"},
		},
		Groups: map[fsm.GroupID]fsm.Group{0: {
			Epoch:  epoch,
			Lease:  fsm.Lease{Holder: "a", Epoch: epoch},
			Grants: []fsm.Grant{{Holder: "a", Epoch: epoch, Timeline: 2}},
		}},
	}
	s.Cluster.Settings.Citus, s.Cluster.Settings.Databases = true, []string{"app"}
	return s
}

func TestShardGuardQueriesPrimaryBeforeItAcceptsClients(t *testing.T) {
	want := []plan.Addr{{Host: "127.0.0.1", Port: 1}}
	if got := metadataServers(coldStartState(), 0); !slices.Equal(got, want) {
		t.Errorf("servers %v, want %v", got, want)
	}
}

func TestShardGuardWithoutAnswer(t *testing.T) {
	for name, tt := range map[string]struct {
		change  func(*fsm.Group)
		allowed bool
	}{
		"no primary anywhere":              {func(g *fsm.Group) { g.Lease = fsm.Lease{} }, false},
		"a primary not accepting clients":  {func(*fsm.Group) {}, false},
		"a primary accepting clients":      {func(g *fsm.Group) { g.Sync.Confirmed = g.Epoch }, false},
		"a strict group accepting clients": {func(g *fsm.Group) { g.Strict, g.Sync.Confirmed = true, g.Epoch }, false},
		"strict, but asynchronous":         {func(g *fsm.Group) { g.Strict, g.Mode = true, fsm.Off }, false},
		"a strict group that waits":        {func(g *fsm.Group) { g.Strict = true }, true},
	} {
		s := coldStartState()
		g := s.Groups[0]
		tt.change(&g)
		s.Groups[0] = g
		var log strings.Builder
		n := &Guard{
			Citus: citus.NewPool(metadata.Config{User: "postgres", Password: func() string { return "" }}),
			Log:   slog.New(slog.NewTextHandler(&log, nil)),
		}
		err := n.checkMemberMayBeDiscarded(t.Context(), s, s.Nodes["b"])
		warned := strings.Contains(log.String(), "could not check")
		if (err == nil) != tt.allowed || warned != tt.allowed {
			t.Errorf("%s: error %v, log %q; want allowed with a warning: %t", name, err, &log, tt.allowed)
		}
		s.Cluster.Settings.Citus = false
		require.NoError(t, n.checkMemberMayBeDiscarded(t.Context(), s, s.Nodes["b"]), "%s, without Citus", name)
	}
}
