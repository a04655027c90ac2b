package clitest

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"matriarch/citus/upgrade"
	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/api/ui"
	"matriarch/internal/backup"
	"matriarch/internal/citusops"
	"matriarch/internal/diagnose/bundle"
	"matriarch/internal/leader"
	"matriarch/internal/local/statedir"
	"matriarch/internal/majorupgrade"
	"matriarch/internal/node/membership"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/certificates"
	"matriarch/internal/site"
	"matriarch/internal/view"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
	"matriarch/test/harness/rpctest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// Fake is a cmdutil.Client that answers from its fields, and records what it was asked to do.
type Fake struct {
	Unlogged map[fsm.NodeID][]unlogged.Table // If this is nil, every node reports that it has no unlogged tables.

	DataDirFaults map[fsm.NodeID]fsm.Condition // the answers to admin.CheckDataDir

	Leader       view.Status
	Nodes        map[fsm.NodeID]view.Status // the nodes that answer StatusOf
	Submitted    []fsm.Command
	OnSubmit     func(fsm.Command) (fsm.Result, error)
	OnCluster    func(n int) view.Status // replaces Leader in the n-th call of Cluster
	ClusterCalls int
	ClusterErr   error

	PermissionErr error              // the result of every permission check
	CheckErr      error              // the result of every node's check of a command
	WALSummary    *decide.WALSummary // the WAL that every node reports; nil for no answer

	StatusOfErr error
	Actions     []string
	OnRestart   func(fsm.Node)    // runs after a standby's restart
	OnReinit    func()            // runs after a request to clone
	Journals    map[string]string // the log of each node, by name
	ActionErr   error
	KeysAnswer  certificates.KeysAnswer

	FileParameters map[fsm.NodeID]fsm.Parameters // the parameters in each node's own file
	OnValidate     func(fsm.Node, fsm.Parameters) ([]settings.Change, error)
	OnCitus        func(to fsm.NodeID, call string, r citusops.Request) ([]citusops.Answer, error)
	Citus          map[fsm.NodeID]upgrade.Installation // Other nodes have Citus 13.2.
	CitusWrites    []string                            // the names of the calls that change Citus metadata

	mu             sync.Mutex // guards BackupCalls
	BackupCalls    []string   // the node and the name of each call to a backup tool
	BackupProblems []string
	BackupErr      error
}

// userFake is a Fake as a remote user sees it, without a node identity.
type userFake struct{ *Fake }

func (f userFake) Self() statedir.Identity {
	return statedir.Identity{ClusterID: f.Leader.State.Cluster.ID}
}

// NewFake returns the healthy cluster of the package viewtest, as seen from the node coord-2.
func NewFake() *Fake {
	f := &Fake{Leader: viewtest.Status(viewtest.Coord1), Nodes: map[fsm.NodeID]view.Status{}}
	f.KeysAnswer.Report.Signing = "sha256:" + strings.Repeat("a", 64)
	for _, id := range f.Leader.State.NodeIDs() {
		f.Nodes[id] = viewtest.Status(id)
	}
	return f
}

// Self implements cmdutil.Client.
func (f *Fake) Self() statedir.Identity {
	return statedir.Identity{
		ClusterID: f.Leader.State.Cluster.ID, Incarnation: 1, NodeID: viewtest.Coord2, Name: "coord-2",
	}
}

// Close implements cmdutil.Client.
func (f *Fake) Close() {}

// Status implements cmdutil.Client.
func (f *Fake) Status(ctx context.Context) (view.Status, error) { return f.Cluster(ctx) }

// Cluster implements cmdutil.Client.
func (f *Fake) Cluster(context.Context) (view.Status, error) {
	f.ClusterCalls++
	if f.OnCluster != nil {
		return f.OnCluster(f.ClusterCalls), f.ClusterErr
	}
	return f.Leader, f.ClusterErr
}

// StatusOf implements cmdutil.Client.
func (f *Fake) StatusOf(_ context.Context, n fsm.Node) (view.Status, error) {
	if st, ok := f.Nodes[n.ID]; ok {
		return st, f.StatusOfErr
	}
	return view.Status{}, errors.New("ask " + n.Name + ": connection refused; is matriarch running there?")
}

// Submit implements cmdutil.Client.
func (f *Fake) Submit(_ context.Context, r fsm.Command) (fsm.Result, error) {
	f.Submitted = append(f.Submitted, r)
	if f.OnSubmit != nil {
		return f.OnSubmit(r)
	}
	return fsm.Result{OK: true}, nil
}

// Send implements cmdutil.Client.
func (f *Fake) Send(ctx context.Context, n fsm.Node, m *rpc.Method, req, resp any) error {
	switch m.Name {
	case admin.CheckPermission.Name:
		return f.PermissionErr
	case consensus.Propose.Name:
		return rpctest.Answer(resp, fsm.Result{OK: true}, nil)
	case majorupgrade.Check.Name:
		return rpctest.Answer(resp, majorupgrade.CheckResult{}, nil)
	case admin.CheckCommand.Name:
		return f.CheckErr
	case site.Failover.Name:
		if req.(site.FailoverRequest).Confirmed != nil {
			f.Actions = append(f.Actions, n.Name)
		}
		return rpctest.Answer(resp, site.FailoverResult{Plan: view.Sites{Active: "main", Standby: "b"}}, nil)
	case agent.SummarizeWAL.Name:
		if f.WALSummary == nil {
			return errors.New("no answer")
		}
		return rpctest.Answer(resp, *f.WALSummary, nil)
	case admin.Status.Name:
		st, err := f.StatusOf(ctx, n)
		return rpctest.Answer(resp, st, err)
	case admin.RestartStandby.Name:
		st := f.Nodes[n.ID]
		self := *st.Self
		self.Postmaster++
		st.Self = &self
		f.Nodes[n.ID] = st
		f.Actions = append(f.Actions, n.Name)
		if f.OnRestart != nil {
			f.OnRestart(n)
		}
		return nil
	case agent.Reinit.Name:
		r := req.(agent.ReinitRequest)
		from := r.From
		if r.FromBackup {
			from = "a backup"
		}
		if r.OneCopy {
			from += ", one copy"
		}
		f.Actions = append(f.Actions, n.Name+" from "+string(from))
		if f.OnReinit != nil {
			f.OnReinit()
		}
		return nil
	case admin.TransferLeader.Name:
		to := req.(fsm.NodeID)
		if to == "" {
			to = viewtest.Coord3
		}
		f.Actions = append(f.Actions, n.Name+" to "+string(to))
		return rpctest.Answer(resp, to, f.ActionErr)
	case admin.Snapshot.Name:
		var b bytes.Buffer
		err := fsm.WriteSnapshot(&b, f.Leader.State)
		return rpctest.Answer(resp, b.Bytes(), errors.Join(err, f.ClusterErr))
	case leader.WouldSwitch.Name:
		return rpctest.Answer(resp, req.(leader.SwitchoverCheck).To, f.ActionErr)
	case admin.CheckRepository.Name, admin.CreateRepository.Name, backup.VerifyBackups.Name,
		backup.CreateRestorePoint.Name:
		f.mu.Lock()
		defer f.mu.Unlock()
		f.BackupCalls = append(f.BackupCalls, n.Name+" "+strings.TrimPrefix(m.Name, "backup_"))
		if m.Name == backup.VerifyBackups.Name {
			return rpctest.Answer(resp, f.BackupProblems, f.BackupErr)
		}
		return f.BackupErr
	case certificates.Inspect.Name:
		return rpctest.Answer(resp, f.KeysAnswer.Report, nil)
	case certificates.Keys.Name:
		return rpctest.Answer(resp, f.KeysAnswer, nil)
	case citusops.StartRebalance.Name, citusops.StopMoves.Name, citusops.DrainGroup.Name, citusops.UndrainGroup.Name,
		citusops.RemoveGroup.Name:
		f.CitusWrites = append(f.CitusWrites, m.Name)
		fallthrough
	case citusops.ReadStatus.Name, citusops.ReadProgress.Name, citusops.PlanMoves.Name:
		answers, err := f.OnCitus(n.ID, m.Name, req.(citusops.Request))
		return rpctest.Answer(resp, answers, err)
	case citusops.ReadVersions.Name:
		in, ok := f.Citus[n.ID]
		if !ok {
			in.Library, in.Package = "13.2.2", "13.2-1"
		}
		return rpctest.Answer(resp, in, nil)
	case citusops.FinishUpgrade.Name:
		f.CitusWrites = append(f.CitusWrites, citusops.FinishUpgrade.Name)
		return nil
	case admin.Reload.Name:
		st := f.Nodes[n.ID]
		st.AgentStarted = st.AgentStarted.Add(time.Second)
		f.Nodes[n.ID] = st
		f.Actions = append(f.Actions, n.Name)
		return f.ActionErr
	case admin.ValidateParameters.Name:
		if f.OnValidate == nil {
			return nil
		}
		changes, err := f.OnValidate(n, req.(fsm.Parameters))
		return rpctest.Answer(resp, changes, err)
	case admin.LocalParameters.Name:
		if own, ok := f.FileParameters[n.ID]; ok {
			return rpctest.Answer(resp, own, nil)
		}
		return errors.New("ask " + n.Name + ": no answer")
	case admin.Checkpoint.Name:
		return rpctest.Answer(resp, admin.Position{Standby: true}, nil)
	case admin.CheckDataDir.Name:
		return rpctest.Answer(resp, f.DataDirFaults[n.ID], nil)
	case admin.UnloggedTables.Name:
		if tables, ok := f.Unlogged[n.ID]; ok || f.Unlogged == nil {
			return rpctest.Answer(resp, tables, nil)
		}
		return errors.New("no answer")
	case ui.GetLoginCode.Name:
		return rpctest.Answer(resp, ui.PageLink{URL: "https://" + n.API + "/ui/login", Code: "CODE"}, nil)
	case bundle.CollectFiles.Name:
		if text, ok := f.Journals[n.Name]; ok {
			return rpctest.Answer(resp, map[string]string{"logs/journal.txt": text}, nil)
		}
		return errors.New("could not collect files from " + n.Name + ": connection refused")
	case membership.WasRemoved.Name:
		return rpctest.Answer(resp, false, nil)
	}
	panic("unexpected call " + m.Name)
}

// EditGroup changes a group in the leader's state.
func (f *Fake) EditGroup(id fsm.GroupID, change func(*fsm.Group)) {
	g := f.Leader.State.Groups[id]
	change(&g)
	f.Leader.State.Groups[id] = g
}

// EditNode changes a node in the leader's state, and changes the node's own report likewise.
func (f *Fake) EditNode(id fsm.NodeID, change func(*fsm.Node)) {
	n := f.Leader.State.Nodes[id]
	change(&n)
	f.Leader.State.Nodes[id] = n
	if own := f.Nodes[id]; own.Self != nil {
		self := *own.Self
		n.Report = self.Report
		change(&n)
		self.Report, own.Self = n.Report, &self
		f.Nodes[id] = own
	}
}

// Is reports whether a command has the type C.
func Is[C fsm.Command](c fsm.Command) bool {
	_, ok := c.(C)
	return ok
}
