package handlers

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/agent/pgadapter"
	"matriarch/internal/agent/shardguard"
	"matriarch/internal/backup/backupjob"
	"matriarch/internal/citusops/citusjob"
	"matriarch/internal/leader"
	"matriarch/internal/local/env"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/ops/admin"
	"matriarch/internal/proxy/routing"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
	"matriarch/transport/rpc"
)

// DatabaseNode answers operators' requests on a node that runs PostgreSQL. It implements admin.Node. All fields must be
// set before the first request.
type DatabaseNode struct {
	BaseNode
	PG       *pgmanager.Instance
	Postgres pgadapter.Adapters
	Sentinel *pgadapter.Sentinel
	Agent    *agent.Agent
	Leader   *leader.Leader
	Backups  *backupjob.Runner
	Citus    *citusjob.Admin
	Shards   *shardguard.Guard
	Proxy    *routing.Proxy // nil without a proxy

	problemStarts atomic.Pointer[map[string]time.Time] // when each problem began
	restart       restartMark
}

var errNotManaging = rpc.Refusef("Matriarch does not manage this server:\nHINT: see 'matriarch runbook takeover'")

// HandleCalls registers the handlers of the operators' RPCs. Components such as backups and Citus register their own.
func (n *DatabaseNode) HandleCalls() {
	r := n.Env.Router
	n.handleCommonCalls(n)
	admin.ServeCheckCommand(r, n, n.checkAgainstServers)
	admin.RestartStandby.Handle(r, rpc.NoAnswer(n.restartStandby))
	agent.Reinit.Handle(r, rpc.NoAnswer(n.reinit))
	admin.CheckDataDir.Handle(r, func(context.Context, rpc.None) (fsm.Condition, error) {
		return n.PG.Auditor.RecheckDataDir(), nil
	})
	admin.UnloggedTables.Handle(r, rpc.NoRequest(n.listUnloggedTables))
	admin.ValidateParameters.Handle(r, n.validateParameters)
	admin.LocalParameters.Handle(r, func(context.Context, rpc.None) (fsm.Parameters, error) {
		return serverconfig.PortableParameters(n.Env.Config.PostgreSQL), nil
	})
	admin.Snapshot.Handle(r, func(ctx context.Context, _ rpc.None) (json.RawMessage, error) {
		state, err := n.Env.Consensus.Read(ctx)
		if err != nil {
			return nil, err
		}
		var b bytes.Buffer
		err = fsm.WriteSnapshot(&b, state)
		return b.Bytes(), err
	})
}

// Status returns the status of this node and its copy of the replicated state. It does no I/O.
func (n *DatabaseNode) Status(context.Context) view.Status {
	st := n.baseStatus()
	st.LeaderDecisions = n.Leader.Decisions()
	if n.Proxy != nil {
		st.Proxy = n.Proxy.Stats()
	}
	if b := n.Backups.Progress(); b != nil {
		st.Backup, st.Progress = b.String(), *b
	}
	st.Checkpoint = n.PG.Checkpointer.ReadProgress()
	if began := n.problemStarts.Load(); began != nil {
		st.ProblemStarts = *began
	}
	backlog := n.Backups.Archiver.Backlog()
	st.Backlog = view.ArchiveBacklog{Files: len(backlog.Names), Since: backlog.Oldest}
	if st.Raft.Leads {
		st.Metadata, st.RestorePointError = n.Leader.MetadataReport(), n.Leader.RestorePointError()
		st.SinceKeepalive = n.Env.LastSeen(st.State)
		st.Lags = n.Env.Lags(st.State)
		if l := n.Env.Leading.Load(); l != nil {
			st.Raft.LeadingFor = l.Age()
			st.Clients = readClientHealth(l, st.State)
		}
	} else {
		st.SilentMembers = n.Agent.MissingMembers()
	}
	if !n.Env.Management.IsActive() {
		return st
	}
	sentinel := n.Sentinel.Status()
	st.Self = view.NewSelf(n.Agent.Snapshot(), st.At, view.Processes{
		Agent: os.Getpid(), Sentinel: sentinel.SentinelPID, PostmasterStarted: sentinel.StartedAt,
	})
	if st.Self == nil {
		return st
	}
	if f := n.Agent.Failsafe(); f.On || f.Active || f.PledgeLeft > 0 {
		st.Self.Failsafe = &f
	}
	st.Self.Report = n.Env.AddNodeConditions(st.Self.Report)
	if sample := n.Postgres.Forecast.Latest(); sample != nil && st.Self.Postgres.Reachable {
		st.Self.TransactionIDAge, st.Self.MultixactIDAge = sample.Transactions.Age, sample.Multixacts.Age
	}
	st.Self.IsRestarting = n.restart.covers(st.Self.Postmaster, st.At)
	st.Self.Cloned = n.Postgres.Rebuilder.LastClone()
	return st
}

// readClientHealth returns what the last keepalive of each primary says about its clients.
func readClientHealth(l *env.Leadership, s *fsm.State) map[fsm.NodeID]view.ClientHealth {
	health := map[fsm.NodeID]view.ClientHealth{}
	for _, g := range s.Groups {
		if last, ok := l.LastKeepalive(g.Lease.Holder); ok {
			health[g.Lease.Holder] = view.NewClientHealth(last.Report)
		}
	}
	return health
}

// checkAgainstServers returns an error if the running servers show that an operator's command must not be submitted.
func (n *DatabaseNode) checkAgainstServers(ctx context.Context, c fsm.Command) error {
	for _, check := range []func(context.Context, fsm.Command) error{
		n.Citus.CheckPoolPort, n.Citus.CheckNewDatabases, n.checkLogicalSlot, n.Shards.CheckCommand, n.checkTrust,
	} {
		for _, part := range fsm.Parts(c) {
			if err := check(ctx, part); err != nil {
				return err
			}
		}
	}
	return nil
}

// Submit checks an operator's command against the running servers, and then proposes it to the Raft leader.
func (n *DatabaseNode) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	if err := n.checkAgainstServers(ctx, c); err != nil {
		return fsm.Result{}, err
	}
	if set, ok := c.(fsm.MaintenanceSet); ok && !set.On && !set.AcceptLoss {
		return n.endMaintenance(ctx, set)
	}
	if put, ok := c.(fsm.OperationPut); ok && n.Env.State().Groups[put.Group].AutoFailoverOff {
		put.Operation.OverridesFailoverOff = true
		c = put
	}
	return n.Env.Consensus.Submit(ctx, c)
}

func (n *DatabaseNode) listUnloggedTables(ctx context.Context) ([]unlogged.Table, error) {
	if !n.PG.Host.HasData() {
		return nil, errors.New("this node has no data directory")
	}
	return n.PG.Unlogged.ListTables(ctx)
}

func (n *DatabaseNode) validateParameters(ctx context.Context, p fsm.Parameters) ([]settings.Change, error) {
	if !n.Env.Management.IsActive() {
		return nil, errNotManaging
	}
	return n.PG.Validator.ValidateParameters(ctx, serverconfig.ClusterParameters(p))
}

// reinit handles an operator's request to clone this standby again. The slow checks run here, so that they do not block
// the agent's main loop.
func (n *DatabaseNode) reinit(ctx context.Context, r agent.ReinitRequest) error {
	if !n.Env.Management.IsActive() {
		return errNotManaging
	}
	src, err := agent.ResolveCloneSource(n.Env.State(), n.Env.Self.NodeID, r.From)
	if err != nil {
		return err
	}
	if err := n.Shards.CheckLocalData(ctx); err != nil {
		return err
	}
	if last := n.Env.State().Groups[src.Group].Backups.Last; r.OneCopy && last.FoundDamageOn(src.ID) {
		return fmt.Errorf("--one-copy would delete data that may be the only intact copy: "+
			"the last backup of the source node %s failed: %s", src.Name, last.Reason.String())
	}
	if err := n.Postgres.Rebuilder.CheckCloneSpace(ctx, src, r.Options()); err != nil {
		return err
	}
	return n.Agent.Reinit(ctx, r)
}
