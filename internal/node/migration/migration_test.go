package migration

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// fakeRaft applies each command at once. All nodes are voters.
type fakeRaft struct {
	state     *fsm.State
	addresses map[fsm.NodeID]string
}

func (r *fakeRaft) NewestState() *fsm.State                  { return r.state }
func (r *fakeRaft) Read(context.Context) (*fsm.State, error) { return r.state, nil }

func (r *fakeRaft) Status() consensus.Status {
	st := consensus.Status{Suffrage: map[fsm.NodeID]fsm.Suffrage{}, Peers: r.addresses}
	for id := range r.state.Nodes {
		st.Suffrage[id] = fsm.Voter
	}
	return st
}

func (r *fakeRaft) SubmitMigration(_ context.Context, c fsm.Command) (res fsm.Result, err error) {
	data, err := fsm.Encode(c, "", time.Now())
	r.state, res = fsm.Apply(r.state, r.state.Index+1, data)
	return res, err
}

// newCluster returns nodes a, b and c, which are recorded with the given protocol version.
func newCluster(active, recorded int) *fakeRaft {
	s := fsm.NewState()
	s.Cluster = fsm.Cluster{ID: "cluster", ActiveProtocol: active, Settings: fsm.DefaultSettings()}
	s.Nodes = map[fsm.NodeID]fsm.Node{}
	for _, name := range []string{"a", "b", "c"} {
		s.Nodes[fsm.NodeID(name)] = fsm.Node{
			ID: fsm.NodeID(name), Name: name, Peer: name + ":7400", Postgres: name + ":5432", Version: "old",
			Protocol: recorded,
		}
	}
	return &fakeRaft{state: s}
}

// newMigrator returns the Migrator of node a. The argument running has the protocol version of each node that answers.
func newMigrator(raft *fakeRaft, running map[fsm.NodeID]int) *Migrator {
	ask := func(_ context.Context, n fsm.Node) (fsm.Node, error) {
		if running[n.ID] == 0 {
			return n, errors.New("connection refused")
		}
		n.Protocol = running[n.ID]
		return n, nil
	}
	return &Migrator{self: "a", raft: raft, log: slog.New(slog.DiscardHandler), ask: ask}
}

func TestMigration(t *testing.T) {
	const oldest, newest = fsm.OldestProtocol, fsm.Protocol
	for name, tc := range map[string]struct {
		active, recorded int
		running          map[fsm.NodeID]int
		isMigrated       bool
		refusal          string
	}{
		"all nodes are upgraded":   {1, 1, map[fsm.NodeID]int{"b": newest, "c": newest}, true, ""},
		"a node is absent":         {1, 1, map[fsm.NodeID]int{"b": newest}, true, ""},
		"the previous release":     {oldest - 1, oldest - 1, map[fsm.NodeID]int{"b": oldest}, true, ""},
		"an unfinished upgrade":    {oldest - 1, oldest, nil, true, ""},
		"no majority has answered": {1, 1, nil, false, ""},
		"an old node is running":   {1, 1, map[fsm.NodeID]int{"b": newest, "c": oldest - 1}, false, "c (old)"},
		"nothing to migrate":       {oldest, oldest, map[fsm.NodeID]int{"b": 1}, false, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			raft := newCluster(tc.active, tc.recorded)
			before := raft.state
			m := newMigrator(raft, tc.running)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			for _, err := range []error{m.CheckPeers(ctx), m.Run(ctx)} {
				if tc.refusal == "" {
					require.NoError(t, err, name)
				} else {
					require.ErrorContains(t, err, tc.refusal, name)
				}
			}
			if !tc.isMigrated {
				require.Same(t, before, raft.state, name)
				return
			}
			require.Equal(t, oldest, raft.state.Cluster.ActiveProtocol, name)
			require.NoError(t, ctx.Err(), name)
		})
	}
}

func TestMigrationFindsMovedNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		raft := newCluster(1, 1)
		raft.addresses = map[fsm.NodeID]string{"b": "new-b:7400", "c": "new-c:7400"}
		m := newMigrator(raft, nil)
		m.ask = func(_ context.Context, n fsm.Node) (fsm.Node, error) {
			if n.Peer != raft.addresses[n.ID] {
				return n, errors.New("connection refused")
			}
			n.Protocol = fsm.Protocol
			return n, nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, m.Run(ctx))
		require.False(t, raft.state.NeedsMigration())
	})
}

// formerNode answers like a release up to 0.3.0, whose identity has no protocol version.
type formerNode struct {
	status view.Status
	err    error
}

func (f formerNode) Send(_ context.Context, _ fsm.Node, _ *rpc.Method, _, resp any) error {
	st, isStatus := resp.(*view.Status)
	if !isStatus {
		return nil
	}
	*st = f.status
	return f.err
}

func TestOnlyACurrentRecordShowsTheRelease(t *testing.T) {
	old, upgraded := newCluster(2, 2).state, newCluster(2, 3).state
	upgraded.Nodes["b"] = fsm.Node{ID: "b", Version: "new", Protocol: 3}
	for name, tc := range map[string]struct {
		peer     formerNode
		protocol int // zero if the node counts as absent
	}{
		"an old node":        {formerNode{status: view.Status{Version: "old", State: old}}, 2},
		"an upgraded node":   {formerNode{status: view.Status{Version: "new", State: upgraded}}, 3},
		"the status fails":   {formerNode{err: errors.New("timeout")}, 0},
		"no state":           {formerNode{status: view.Status{Version: "new"}}, 0},
		"an empty state":     {formerNode{status: view.Status{Version: "new", State: fsm.NewState()}}, 0},
		"an outdated record": {formerNode{status: view.Status{Version: "new", State: old}}, 0},
	} {
		n, err := askRelease(t.Context(), tc.peer, old.Nodes["b"])
		if tc.protocol == 0 {
			require.Error(t, err, name)
			continue
		}
		require.NoError(t, err, name)
		require.Equal(t, tc.protocol, n.Protocol, name)
	}
}

func TestArbiterWaitsForTheMigration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		raft := newCluster(1, fsm.OldestProtocol)
		raft.state.Nodes["a"] = fsm.Node{ID: "a", Group: fsm.NoGroup}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, newMigrator(raft, nil).Run(ctx))
		require.Zero(t, raft.state.Index)
	})
}

// TestMigrationKeepsTheStateOfEachRelease checks that a migration changes nothing but the protocol versions.
func TestMigrationKeepsTheStateOfEachRelease(t *testing.T) {
	files, err := filepath.Glob("../../../test/formats/testdata/*/cluster.snapshot")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, path := range files {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		var file struct{ State json.RawMessage }
		require.NoError(t, json.Unmarshal(text, &file))
		stored, err := fsm.ReadSnapshot(bytes.NewReader(file.State))
		require.NoError(t, err)
		raft := &fakeRaft{state: stored}
		m := newMigrator(raft, map[fsm.NodeID]int{stored.NodeIDs()[1]: fsm.Protocol})
		m.self = stored.NodeIDs()[0]
		require.NoError(t, m.Run(t.Context()))
		require.False(t, raft.state.NeedsMigration(), path)
		require.Empty(t, cmp.Diff(stored, raft.state, cmpopts.IgnoreUnexported(fsm.State{}),
			cmpopts.IgnoreFields(fsm.State{}, "Index", "Cluster.ActiveProtocol"),
			cmpopts.IgnoreFields(fsm.Node{}, "Protocol")), path)
	}
}
