package enroll

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/site"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// Recovery rebuilds the cluster state from this node's Raft log, after the Raft majority is permanently lost.
type Recovery struct {
	Identity    statedir.Identity
	State       *fsm.State // as this node has last seen it
	Term, Index uint64     // of the last entry in the log

	cfg config.Config
}

// PlanRecovery reads the Raft log of the stopped node with the configuration cfg. It changes nothing.
func PlanRecovery(cfg config.Config) (*Recovery, error) {
	id, err := statedir.Dir(cfg.StateDir).Load()
	if err != nil {
		return nil, err
	}
	s, index, term, err := consensus.Inspect(cfg.RaftDir)
	if damage := new(consensus.DamageError); errors.As(err, &damage) {
		return nil, message.Errorf("%s;"+
			"\nDETAIL: nothing was changed;"+
			"\nHINT: run 'matriarch recover' on another node, or run 'matriarch reset-raft' here first, which "+
			"leaves only the last intact Raft snapshot", damage.Describe())
	}
	if err != nil {
		return nil, err
	}
	if s.Cluster.ID == "" {
		return nil, message.Errorf("the Raft log in %s is empty: nothing was changed;"+
			"\nHINT: run 'matriarch recover' on another node, or use 'matriarch snapshot restore'", cfg.RaftDir)
	}
	return &Recovery{Identity: id, State: s, Term: term, Index: index, cfg: cfg}, nil
}

// Client calls the other nodes with this node's certificate.
type Client interface {
	rpc.Sender
	Close()
}

// Check returns an error if the recovery should run on another node. A node of a standby site is accepted only if
// activatesSite is true.
func (r *Recovery) Check(ctx context.Context, activatesSite bool, connect func() (Client, error)) error {
	id, s := r.Identity, r.State
	if own := s.Nodes[id.NodeID].Site; own != s.Cluster.Sites.Active && !activatesSite {
		return message.Errorf("node %s is at the standby site %s: nothing was changed;"+
			"\nHINT: use 'matriarch site failover', or see 'matriarch runbook site-lost'", id.Name, own)
	}
	// After an interrupted recovery, this node's handshake would already stop the other nodes.
	if id.Incarnation != s.Cluster.Incarnation {
		return nil
	}
	client, err := connect()
	if err != nil {
		return err
	}
	defer client.Close()
	return checkLogIsNewest(ctx, client, s, id.NodeID, r.Term, r.Index)
}

// ChooseIncarnation returns the argument for Run. It writes a warning if the recovery replaces a newer cluster, or
// activates a standby site.
func (r *Recovery) ChooseIncarnation(warnings io.Writer) (uint64, error) {
	newest, err := findNewestIncarnation(warnings, statedir.Dir(r.cfg.StateDir), r.Identity, r.State)
	return newest + 1, err
}

// Run makes this node the only Raft voter of a new incarnation of the cluster.
func (r *Recovery) Run(incarnation uint64) error {
	// The cluster's incarnation number is raised first, so that no node of the previous incarnation is admitted even if
	// the recovery is interrupted.
	r.Identity.Incarnation = incarnation
	if err := statedir.Dir(r.cfg.StateDir).Save(r.Identity); err != nil {
		return err
	}
	_, err := consensus.Recover(r.cfg.RaftDir, r.Identity.NodeID)
	return err
}

// checkLogIsNewest returns an error if another running node has a Raft log that is newer than the one which ends at the
// given term and index. That log may list a member that the election would not wait for.
func checkLogIsNewest(ctx context.Context, client rpc.Sender, s *fsm.State, self fsm.NodeID, term, index uint64) error {
	others := slices.DeleteFunc(slices.Collect(maps.Values(s.Nodes)), func(n fsm.Node) bool { return n.ID == self })
	answers, _ := site.AskAll(others, func(n fsm.Node) (view.Status, error) { // The lost nodes do not answer.
		return admin.Status.Send(ctx, client, n, rpc.None{})
	})
	canRecover := func(id fsm.NodeID) bool { return !s.Nodes[id].IsArbiter() && s.Nodes[id].Site == s.Nodes[self].Site }
	newest := self
	for id, st := range answers {
		order := cmp.Or(cmp.Compare(st.Raft.LastTerm, term), cmp.Compare(st.Raft.LastIndex, index))
		if order > 0 || order == 0 && !canRecover(newest) && canRecover(id) {
			newest = id
			term, index = st.Raft.LastTerm, st.Raft.LastIndex
		}
	}
	switch {
	case newest == self:
		return nil
	case canRecover(newest):
		return message.Errorf("node %s has a newer Raft log (term %d, index %d): nothing was changed;"+
			"\nHINT: stop matriarch on %[1]s, and run 'matriarch recover' there", s.Name(newest), term, index)
	}
	return message.Errorf("node %s has a newer Raft log (term %d, index %d): nothing was changed;"+
		"\nDETAIL: %[1]s is an arbiter or at another site, so its newer entries cannot be kept;"+
		"\nHINT: compare 'matriarch list' on %[1]s with the members above; to give up those entries, stop matriarch "+
		"there, and run 'matriarch recover' again", s.Name(newest), term, index)
}

// findNewestIncarnation returns the highest incarnation number that this node knows of. The number increases with each
// disaster recovery of the cluster state, and the caller must choose a higher one so that no number is used twice. The
// function writes a warning if another node has already recovered the cluster.
func findNewestIncarnation(warnings io.Writer, dir statedir.Dir, id statedir.Identity, s *fsm.State) (uint64, error) {
	by, err := dir.Superseded()
	if err != nil {
		return 0, err
	}
	// The value is validated because it may come from the leader's Raft snapshot, which this node's state machine has
	// not checked.
	if logged := s.Cluster.Superseded; logged.Incarnation > by.Incarnation && logged.Validate(id.Incarnation) == nil {
		by = logged
	}
	if by.Incarnation > id.Incarnation {
		fmt.Fprintf(warnings, "warning: a site failover or 'matriarch recover' has already replaced this cluster "+
			"(incarnation %d, on node %s). If you continue, you replace that newer cluster "+
			"too.\nTo join it instead, %s\n",
			by.Incarnation, by.Node, view.RejoinHint(by))
	}
	newest := max(id.Incarnation, by.Incarnation)
	if own := s.Nodes[id.NodeID].Site; own != s.Cluster.Sites.Active {
		fmt.Fprintf(warnings, "warning: the standby site %s becomes active, and recent commits are lost\n", own)
		newest += 2 * fsm.SiteIncarnationStep // An interrupted site failover may have used lower numbers.
	}
	return newest, nil
}
