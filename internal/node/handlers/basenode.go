package handlers

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/diagnose/bundle"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/local/env"
	"matriarch/internal/node/membership"
	"matriarch/internal/node/process"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/version"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// BaseNode answers the operators' requests that database nodes and arbiters handle in the same way.
type BaseNode struct {
	Env        *env.Env
	Member     *membership.Member
	ConfigFile string
}

func (n *BaseNode) handleCommonCalls(node admin.Node) {
	admin.Serve(n.Env.Router, node)
	bundle.CollectFiles.Handle(n.Env.Router, rpc.NoRequest(n.collectSupportFiles))
	logs.Fetch.Handle(n.Env.Router, func(_ context.Context, r logs.Request) (logs.Excerpt, error) {
		return logs.ReadExcerpt(n.Env.Config, r)
	})
	admin.Reload.Handle(n.Env.Router, rpc.NoAnswer(n.reload))
	admin.TransferLeader.Handle(n.Env.Router, func(_ context.Context, to fsm.NodeID) (fsm.NodeID, error) {
		return n.Env.Consensus.TransferLeader(to)
	})
}

// startedAt is when this program started. A reload resets it.
var startedAt = time.Now()

// baseStatus returns the part of the status that does not depend on PostgreSQL.
func (n *BaseNode) baseStatus() view.Status {
	raft := n.Env.Consensus.Status()
	st := view.Status{
		Node: n.Env.Self.NodeID, Name: n.Env.Self.Name, Version: version.Number, At: time.Now(),
		AgentStarted: startedAt, State: n.Env.State(), Superseded: n.Member.Superseded(),
		Raft: view.Raft{
			Leader: raft.Leader, Leads: raft.Leading, State: "follower", Term: raft.Term, Applied: raft.Applied,
			Commit: raft.Commit, Suffrage: raft.Suffrage, LastContact: raft.LastContact, SlowestTick: raft.SlowestTick,
			LastTerm: raft.LastTerm, LastIndex: raft.LastIndex,
		},
	}
	if raft.Leading {
		st.Raft.State = "leader"
	} else if raft.Leader == "" {
		st.Raft.State = "candidate"
	}
	if raft.LogLoss != "" {
		st.LogLoss = map[string]string{n.Env.Self.Name: string(raft.LogLoss)}
	}
	return st
}

// Send makes an RPC to the given node, and decodes the answer into resp.
func (n *BaseNode) Send(ctx context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	return n.Env.Router.Send(ctx, to, m, req, resp)
}

// Snapshot returns the latest committed state, which it confirms with the Raft leader.
func (n *BaseNode) Snapshot(ctx context.Context) (*fsm.State, error) {
	return n.Env.Consensus.Read(ctx)
}

func (n *BaseNode) reload(ctx context.Context, _ rpc.None) error {
	if err := process.CheckReloadable(ctx, n.Env.Config, n.ConfigFile); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	return syscall.Kill(os.Getpid(), syscall.SIGHUP)
}

// collectSupportFiles returns this host's diagnostic files for a support bundle, by name. It redacts all secrets before
// the files leave the host.
func (n *BaseNode) collectSupportFiles(ctx context.Context) (map[string]string, error) {
	secrets, err := bundle.HostSecrets(n.Env.Config)
	if err != nil {
		return nil, err
	}
	q := doctor.Request{
		Config: n.Env.Config, ConfigFile: n.ConfigFile, Configured: true, IsInAgent: true, AgentPID: os.Getpid(),
		RaftStore: doctor.RaftStore{InUse: true},
	}
	files := bundle.CollectHostFiles(ctx, q, doctor.GatherLocal)
	redactor := bundle.NewRedactor(secrets, n.Env.State())
	for name, text := range files {
		files[name] = redactor.Clean(name, text)
	}
	return files, nil
}
