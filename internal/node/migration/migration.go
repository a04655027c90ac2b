// Package migration brings a cluster that an old release has stored to fsm.OldestProtocol, and refuses to run beside a
// node of such a release (design/raft.md#clusters-of-older-releases).
//
// The migration consists of ordinary Raft commands, and rewrites no file. Every node therefore migrates at the same log
// index, wherever its own log ends and whenever it returns.
package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/node/membership"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/transport/rpc"
)

const (
	retryInterval  = time.Second
	attemptTimeout = 30 * time.Second
)

// errOldNode is the only error that ends a migration.
var errOldNode = errors.New("cannot run beside nodes that are older than the previous release")

// raftNode is the part of consensus.Node that a migration uses.
type raftNode interface {
	NewestState() *fsm.State
	Read(context.Context) (*fsm.State, error)
	Status() consensus.Status
	SubmitMigration(context.Context, fsm.Command) (fsm.Result, error)
}

// Migrator migrates the cluster of one node.
type Migrator struct {
	self fsm.NodeID
	raft raftNode
	log  *slog.Logger
	// ask returns the record of a node with the release that it runs now, or an error if that release is unknown.
	ask func(context.Context, fsm.Node) (fsm.Node, error)
}

// New returns the Migrator of a node whose Raft log is open.
func New(e *env.Env) *Migrator {
	return &Migrator{
		self: e.Self.NodeID, raft: e.Consensus, log: e.Log,
		ask: func(ctx context.Context, n fsm.Node) (fsm.Node, error) { return askRelease(ctx, e.Router, n) },
	}
}

// askRelease returns n with the protocol version of its running program, or an error if that version is unknown.
func askRelease(ctx context.Context, sender rpc.Sender, n fsm.Node) (fsm.Node, error) {
	identity, err := membership.Identify.Send(ctx, sender, n, rpc.None{})
	if err != nil || identity.Protocol != 0 {
		n.Protocol = identity.Protocol
		return n, err
	}
	// Up to 0.3.0, only the cluster state has a node's protocol version, and the local copy may be outdated.
	st, err := admin.Status.Send(ctx, sender, n, rpc.None{})
	if err != nil {
		return n, err
	}
	if st.State == nil || st.State.Nodes[n.ID].Version != st.Version {
		return n, fmt.Errorf("node %s has not recorded its release %s yet", n.Name, st.Version)
	}
	return st.State.Nodes[n.ID], nil
}

// CheckPeers returns an error if a node of an old release is running. It needs no Raft leader, so a node can call it
// before it changes anything. It contacts no node once the local log shows that the cluster was migrated.
func (m *Migrator) CheckPeers(ctx context.Context) error {
	_, err := m.listAbsentNodes(ctx, m.raft.NewestState())
	return err
}

// Run returns when the cluster needs no migration, or ctx ends. It returns an error if a node of an old release runs.
func (m *Migrator) Run(ctx context.Context) error {
	for {
		s, err := m.raft.Read(ctx)
		if err == nil && !s.NeedsMigration() {
			return nil
		}
		if err == nil {
			err = m.migrate(ctx, s)
		}
		if errors.Is(err, errOldNode) {
			return err
		}
		if err != nil && s != nil && ctx.Err() == nil {
			m.log.Warn("could not migrate the cluster state of an older release, will try again", "error", err)
		}
		if !poll.Sleep(ctx, retryInterval) {
			return nil
		}
	}
}

// migrate raises the active protocol version of the current state s. Several nodes may do that at the same time.
func (m *Migrator) migrate(ctx context.Context, s *fsm.State) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	absent, err := m.listAbsentNodes(ctx, s)
	if err != nil || s.Nodes[m.self].IsArbiter() { // An arbiter may not propose these commands.
		return err
	}
	// An old node may have been too slow to answer. Such nodes must be too few to run the cluster by themselves.
	if !hasMajorityWithout(m.raft.Status().Suffrage, absent) {
		return errors.New("a majority of the Raft voters has not confirmed that it runs a supported release")
	}
	for _, command := range planCommands(s) {
		res, err := m.raft.SubmitMigration(ctx, command)
		if err != nil {
			return err
		}
		if !res.OK {
			return fmt.Errorf("%s was refused: %w", command.Kind(), res.Err())
		}
	}
	m.log.Info("migrated the cluster state of an older release",
		"from_protocol", s.Cluster.ActiveProtocol, "to_protocol", fsm.OldestProtocol)
	return nil
}

// planCommands returns the commands that migrate s. They first record the new version for every node, because
// ProtocolSet requires that. This is also right for an absent node, whose old program would stop at the ProtocolSet.
func planCommands(s *fsm.State) (commands []fsm.Command) {
	for _, n := range listOldNodes(s) {
		n.Protocol = fsm.OldestProtocol
		n.Report = fsm.Report{} // NodePut keeps the stored report.
		commands = append(commands, fsm.NodePut{Node: n})
	}
	return append(commands, fsm.ProtocolSet{Version: fsm.OldestProtocol})
}

// listOldNodes returns the nodes that have last run an old release, according to s.
func listOldNodes(s *fsm.State) (old []fsm.Node) {
	for _, id := range s.NodeIDs() {
		if n := s.Nodes[id]; s.NeedsMigration() && n.Protocol < fsm.OldestProtocol {
			old = append(old, n)
		}
	}
	return old
}

// listAbsentNodes asks the other nodes that have last run an old release, and returns those whose current release
// remains unknown. It returns an error if one of them still runs such a release.
func (m *Migrator) listAbsentNodes(ctx context.Context, s *fsm.State) (absent []fsm.NodeID, err error) {
	var running []string
	var mu sync.Mutex
	var calls sync.WaitGroup
	addresses := m.raft.Status().Peers // A node can record its new address only after the migration.
	for _, n := range slices.DeleteFunc(listOldNodes(s), func(n fsm.Node) bool { return n.ID == m.self }) {
		n.Peer = cmp.Or(addresses[n.ID], n.Peer)
		calls.Go(func() {
			current, err := m.ask(ctx, n)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err != nil:
				absent = append(absent, n.ID)
			case current.Protocol < fsm.OldestProtocol:
				running = append(running, fmt.Sprintf("%s (%s)", n.Name, current.Version))
			}
		})
	}
	calls.Wait()
	if len(running) == 0 {
		return absent, nil
	}
	slices.Sort(running)
	return nil, message.Errorf("%w: %s;"+
		"\nHINT: stop matriarch on all nodes, and then start each with this release; to keep the cluster running, "+
		"return this node to their release, and upgrade by one release at a time", errOldNode, message.List(running))
}

// hasMajorityWithout reports whether more than half of the voters are not absent.
func hasMajorityWithout(suffrage map[fsm.NodeID]fsm.Suffrage, absent []fsm.NodeID) bool {
	voters, present := 0, 0
	for id, role := range suffrage {
		if role != fsm.Voter {
			continue
		}
		voters++
		if !slices.Contains(absent, id) {
			present++
		}
	}
	return 2*present > voters
}
