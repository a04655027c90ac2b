package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/agent"
	"matriarch/internal/postgres"
	"matriarch/internal/version"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/rpc"
)

// began is when this program did: a reload begins it anew.
var began = time.Now()

// source is this node as the command line and the HTTP API see it.
type source struct{ n *node }

// Status implements admin.Node. It does no I/O.
func (s source) Status(context.Context) view.Status {
	n := s.n
	st := n.baseStatus()
	now := st.At
	st.Plans, st.Proxy = n.leader.Plans(), n.proxyStats()
	if b := n.backup.Load(); b != nil {
		st.Backup, st.Progress = b.String(), *b
	}
	if began := n.onsets.Load(); began != nil {
		st.Onsets = *began
	}
	waits := n.archive.Behind()
	st.Log = view.Log{Files: len(waits.Names), Since: waits.Oldest}
	if st.Raft.Leads {
		st.Metadata, st.NoPoint = n.leader.MetadataReport(), n.leader.NoPoint()
		st.Heard = n.heard(st.State)
	} else {
		st.Missed = n.agent.Missed()
	}
	fs := n.sentinel.Status()
	st.Self = view.NewSelf(n.agent.Snapshot(), now, view.Processes{Agent: os.Getpid(), Sentinel: fs.SentinelPID, PostmasterStarted: fs.StartedAt})
	if f := n.agent.Failsafe(); st.Self != nil && (f.On || f.Active || f.PledgeLeft > 0) {
		st.Self.Failsafe = &f
	}
	if st.Self != nil {
		st.Self.Cloned = n.postgres.Cloned()
	}
	return st
}

// baseStatus is what every node knows, with a PostgreSQL or without.
func (n *node) baseStatus() view.Status {
	raft := n.consensus.Status()
	var logLoss map[string]string
	if raft.LogLoss != "" {
		logLoss = map[string]string{n.id.Name: string(raft.LogLoss)}
	}
	return view.Status{
		Superseded: n.superseded.Load(), LogLoss: logLoss,
		Node: n.id.NodeID, Name: n.id.Name, Version: version.Number, At: time.Now(), Began: began, State: n.consensus.State(),
		Raft: view.Raft{
			Leader: raft.Leader, Leads: raft.Leading, State: raftState(raft.Leading, raft.Leader), Term: raft.Term, Applied: raft.Applied,
			Commit: raft.Commit, Suffrage: raft.Suffrage, LastContact: raft.LastContact, SlowestTick: raft.SlowestTick,
		},
	}
}

func raftState(leading bool, leader fsm.NodeID) string {
	switch {
	case leading:
		return "leader"
	case leader == "":
		return "candidate"
	}
	return "follower"
}

// Submit implements admin.Node.
func (s source) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if err := s.n.poolsReady(ctx, c); err != nil {
		return fsm.Result{}, err
	}
	if err := s.n.checkSlotPlugin(ctx, c); err != nil {
		return fsm.Result{}, err
	}
	if err := s.n.checkCommandKeepsShards(ctx, c); err != nil {
		return fsm.Result{}, err
	}
	if set, ok := c.(fsm.MaintenanceSet); ok && !set.On && !set.AcceptLoss {
		return s.n.endMaintenance(ctx, set)
	}
	if put, ok := c.(fsm.OperationPut); ok && s.n.consensus.State().Groups[put.Group].Paused {
		put.Operation.Anyway = true
		c = put
	}
	return s.n.consensus.Submit(ctx, c)
}

// heard is how long ago each node was heard of, while this node leads.
func (n *node) heard(s *fsm.State) map[fsm.NodeID]time.Duration {
	l := n.leading.Load()
	if l == nil {
		return nil
	}
	out := map[fsm.NodeID]time.Duration{}
	for id := range s.Nodes {
		if ago, ok := l.Heard(id); ok {
			out[id] = ago
		}
	}
	return out
}

// Send implements admin.Node.
func (s source) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	return s.n.router.Send(ctx, to, m, req, resp)
}

// Snapshot implements admin.Node.
func (s source) Snapshot(ctx context.Context) (*fsm.State, error) { return s.n.consensus.Read(ctx) }

func (n *node) reload(context.Context, rpc.None) error {
	if err := reloadable(n.cfg, n.file); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	return syscall.Kill(os.Getpid(), syscall.SIGHUP)
}

// UnloggedTables implements admin.Node.
func (s source) UnloggedTables(ctx context.Context) ([]pgmanager.UnloggedTable, error) {
	if s.n.pg == nil || !s.n.pg.HasData() {
		return nil, errors.New("this node has no data directory")
	}
	return s.n.pg.UnloggedTables(ctx)
}

// Judge implements admin.Node.
func (s source) Judge(ctx context.Context, p fsm.Parameters) ([]pgmanager.Change, error) {
	if err := postgres.CheckMaps("ident", p.Ident); err != nil {
		return nil, err
	}
	return s.n.pg.Judge(ctx, postgres.GivenBy(p))
}

// Reinit implements admin.Node. What takes time to look at is looked at before the node's loop is asked.
func (s source) Reinit(ctx context.Context, r admin.ReinitRequest) error {
	src, err := agent.CloneSource(s.n.consensus.State(), s.n.id.NodeID, r.From)
	if err != nil {
		return err
	}
	if err := s.n.checkNoLocalForeignShards(ctx); err != nil {
		return err
	}
	if last := s.n.consensus.State().Groups[src.Group].Backups.Last; r.OneCopy && last.FoundDamageOn(src.ID) {
		return fmt.Errorf("--one-copy would delete data that may be the only intact copy: "+
			"the last backup, of the source %s, failed: %s", src.Name, last.Detail)
	}
	if err := s.n.postgres.CheckCloneSpace(ctx, src, r.Options()); err != nil {
		return err
	}
	return s.n.agent.Reinit(ctx, r)
}
