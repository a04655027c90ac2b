package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/certificates"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/transport"
)

// Names of the calls.
const (
	CallStatus      = "status"
	CallAdmin       = "admin"
	CallRestart     = "restart_standby"
	CallWouldSwitch = "would_switch"
	CallCitus       = "citus"
	CallReinit      = "reinit"
	CallTransfer    = "transfer_leader"
	CallKeys        = "keys"
	CallSnapshot    = "snapshot"
	CallJudge       = "judge_parameters"
	CallReload      = "reload"
	CallOwn         = "own_parameters"

	// CallCheckPermission takes the fsm.Envelope of CallAdmin and does nothing. It succeeds if the caller has permission.
	CallCheckPermission = "check_permission"
)

// MaySendToArbiter reports whether a call may be sent to an arbiter. These calls carry no secret, and their answers are
// only displayed. Any other call is sent only to a server with a database node's certificate.
func MaySendToArbiter(call string) bool {
	calls := []string{CallStatus, CallCertificates, CallSupport, CallPage, CallReload, CallTransfer}
	return slices.Contains(calls, call)
}

// Source is a node, as this package needs it. Both methods may be called concurrently.
type Source interface {
	// Status does no I/O: health checks ask for it every second.
	Status(ctx context.Context) view.Status
	// Submit proposes a command, through the leader, and answers what became of it.
	Submit(ctx context.Context, c fsm.Command) (fsm.Result, error)
	// RestartStandby stops this node's PostgreSQL, a standby, so that it starts again.
	RestartStandby(ctx context.Context) error
	// Reinit sets this node's data directory aside and clones it anew.
	Reinit(ctx context.Context, r ReinitRequest) error
	// Snapshot is the whole replicated state, secrets' hashes included, with everything that was committed when it was called.
	Snapshot(ctx context.Context) (*fsm.State, error)
	// WouldSwitch names, on the leader, the node that a switchover would make primary. It changes nothing; an error is the refusal.
	WouldSwitch(ctx context.Context, q SwitchQuestion) (fsm.NodeID, error)
	// TransferLeader has this node, the leader, hand Raft's leadership over: to the node given, or, when that is empty, to the best.
	TransferLeader(ctx context.Context, to fsm.NodeID) (fsm.NodeID, error)
	// Citus looks at the Citus metadata, or, on the leader, changes what an operator may.
	Citus(ctx context.Context, r CitusRequest) ([]CitusAnswer, error)
	// Reload has this node begin anew with its configuration file, if that is valid.
	Reload() error
	// Judge tells what other parameters would change on this node's PostgreSQL. It changes nothing.
	Judge(ctx context.Context, p fsm.Parameters) ([]pgmanager.Change, error)
	// OwnParameters are those of PostgreSQL that this node's own configuration file sets, but for what names files of its host.
	OwnParameters() fsm.Parameters
	// UnloggedTables lists the unlogged tables of this node's PostgreSQL. It changes nothing.
	UnloggedTables(ctx context.Context) ([]pgmanager.UnloggedTable, error)
	// Backups asks the backup tool of this node.
	Backups(ctx context.Context, r BackupsRequest) (BackupsAnswer, error)
	// Certificates describes this node's certificates, after renewing them if the request says so.
	Certificates(ctx context.Context, r CertificatesRequest) (certificates.Report, error)
	// Keys carries out one step of a rotation of the CA or of the passwords.
	Keys(ctx context.Context, r KeysRequest) (KeysAnswer, error)
}

// SwitchQuestion asks what a switchover would do.
type SwitchQuestion struct {
	Group fsm.GroupID `json:"group"`
	To    fsm.NodeID  `json:"to"`
	Force bool        `json:"force,omitempty"` // as the operation's
}

// ReinitRequest asks a node to be cloned anew.
type ReinitRequest = agent.ReinitRequest

// TransferRequest asks the leader to hand leadership over.
type TransferRequest struct {
	To fsm.NodeID `json:"to,omitempty"` // empty: the best one
}

// DecodeCommand returns the command that a client has sent. Only the type, version and body of the envelope count.
func DecodeCommand(env fsm.Envelope) (fsm.Command, error) {
	cmd, err := env.Command()
	if err != nil {
		return nil, &transport.Error{
			Code: transport.CodeBadRequest, Message: "decode request: " + err.Error(),
			Hint: "use the same version of matriarch on the command line and on the nodes",
		}
	}
	return cmd, nil
}

// Register adds the calls to a node's RPC server. redact removes from a status what an arbiter may not see.
func Register(rpc *transport.RPCServer, src Source, redact func(view.Status) view.Status) {
	status := func(ctx context.Context, from transport.Peer, _ struct{}) (view.Status, error) {
		if from.IsArbiter {
			return redact(src.Status(ctx).Public()), nil
		}
		return src.Status(ctx).Public(), nil
	}
	transport.Register(rpc, CallStatus, status)
	transport.Register(rpc, CallCheckPermission, func(context.Context, transport.Peer, fsm.Envelope) (struct{}, error) {
		return struct{}{}, nil
	})
	transport.Register(rpc, CallAdmin, func(ctx context.Context, _ transport.Peer, req fsm.Envelope) (fsm.Result, error) {
		cmd, err := DecodeCommand(req)
		if err != nil {
			return fsm.Result{}, err
		}
		return Carry(ctx, src, cmd)
	})
	transport.Register(rpc, CallRestart, func(ctx context.Context, _ transport.Peer, _ struct{}) (struct{}, error) {
		return struct{}{}, refused(src.RestartStandby(ctx))
	})
	transport.Register(rpc, CallReinit, func(ctx context.Context, _ transport.Peer, r ReinitRequest) (struct{}, error) {
		return struct{}{}, refused(src.Reinit(ctx, r))
	})
	transport.Register(rpc, CallSnapshot, func(ctx context.Context, _ transport.Peer, _ struct{}) (json.RawMessage, error) {
		s, err := src.Snapshot(ctx)
		if err != nil {
			return nil, refused(err)
		}
		var b bytes.Buffer
		err = fsm.WriteSnapshot(&b, s)
		return b.Bytes(), err
	})
	transport.Register(rpc, CallWouldSwitch, func(ctx context.Context, _ transport.Peer, q SwitchQuestion) (fsm.NodeID, error) {
		to, err := src.WouldSwitch(ctx, q)
		return to, refused(err)
	})
	transport.Register(rpc, CallTransfer, func(ctx context.Context, _ transport.Peer, r TransferRequest) (fsm.NodeID, error) {
		to, err := src.TransferLeader(ctx, r.To)
		return to, refused(err)
	})
	registerParameters(rpc, src)
	registerUnloggedTables(rpc, src)
	registerCertificates(rpc, src)
	transport.Register(rpc, CallBackups, func(ctx context.Context, _ transport.Peer, r BackupsRequest) (BackupsAnswer, error) {
		out, err := src.Backups(ctx, r)
		return out, refused(err)
	})
	transport.Register(rpc, CallKeys, func(ctx context.Context, _ transport.Peer, r KeysRequest) (KeysAnswer, error) {
		out, err := src.Keys(ctx, r)
		return out, refused(err)
	})
	transport.Register(rpc, CallCitus, func(ctx context.Context, _ transport.Peer, r CitusRequest) ([]CitusAnswer, error) {
		out, err := src.Citus(ctx, r)
		return out, refused(err)
	})
}

// Carry looks at a command that an operator gives, and has it carried out. A refusal is a Result or an error.
func Carry(ctx context.Context, src Source, cmd fsm.Command) (res fsm.Result, err error) {
	switch c := cmd.(type) {
	case fsm.NodePut:
		cmd, err = retagged(src.Status(ctx).State, c)
	case fsm.SettingsPut:
		if c.Base == nil {
			err = &transport.Error{Code: transport.CodeRefused, Message: "the settings name no base revision"}
		}
		cmd = keyed(src.Status(ctx).State, c)
	case fsm.GroupSet:
		err = confirmable(src.Status(ctx).State, c)
	case fsm.RestoreMove:
		if c.Done || c.Failed == "" {
			err = &transport.Error{Code: transport.CodeRefused, Message: "an operator can only abort a restore"}
		}
	}
	if err != nil {
		return res, err
	}
	res, err = src.Submit(ctx, cmd)
	if put, ok := cmd.(fsm.OperationPut); ok && err == nil && !res.OK && put.Operation.Kind == fsm.Failover {
		return insist(ctx, src, put, res)
	}
	return res, err
}

// registerParameters adds the calls about a node's own configuration.
func registerParameters(rpc *transport.RPCServer, src Source) {
	transport.Register(rpc, CallReload, func(context.Context, transport.Peer, struct{}) (struct{}, error) {
		return struct{}{}, refused(src.Reload())
	})
	transport.Register(rpc, CallOwn, func(context.Context, transport.Peer, struct{}) (fsm.Parameters, error) {
		return src.OwnParameters(), nil
	})
	transport.Register(rpc, CallJudge, func(ctx context.Context, _ transport.Peer, p fsm.Parameters) ([]pgmanager.Change, error) {
		out, err := src.Judge(ctx, p)
		return out, refused(err)
	})
}

// insist carries out a failover that was refused because of other work on a group without a primary: a person who asks for one knows that it
// does not go on.
func insist(ctx context.Context, src Source, put fsm.OperationPut, refusal fsm.Result) (fsm.Result, error) {
	s, err := src.Snapshot(ctx)
	if err != nil {
		return refusal, nil //nolint:nilerr // the refusal says more
	}
	g := s.Groups[put.Group]
	if g.Op == nil || g.Held() {
		return refusal, nil
	}
	why := fmt.Sprintf("a failover that %s asked for takes its place", put.Operation.By)
	drop := fsm.OperationDrop{Group: g.ID, ID: g.Op.ID, Reason: why}
	// An operator may not abort an operation, except to replace it with a failover that will be accepted.
	if res, err := tryCommands(s, drop, put); err != nil || !res.OK {
		return res, err
	}
	if res, err := src.Submit(ctx, drop); err != nil || !res.OK {
		return res, err
	}
	return src.Submit(ctx, put)
}

// tryCommands applies commands to a copy of the state. It returns the first refusal, or else the last result.
func tryCommands(s *fsm.State, commands ...fsm.Command) (res fsm.Result, err error) {
	for _, c := range commands {
		data, err := fsm.Encode(c, "", time.Now())
		if err != nil {
			return res, err
		}
		if s, res = fsm.Apply(s, s.Index+1, data); !res.OK {
			break
		}
	}
	return res, nil
}

// refused carries an error's words to the other side.
func refused(err error) error {
	if _, already := errors.AsType[*transport.Error](err); err == nil || already {
		return err
	}
	return &transport.Error{Code: transport.CodeRefused, Message: err.Error()}
}

// confirmable refuses a policy under which no commit is ever acknowledged: the group has fewer members than have to confirm it. Those that
// are merely away do not matter.
func confirmable(s *fsm.State, c fsm.GroupSet) error {
	if s == nil || c.Mode == "" && c.Strict == nil && c.SyncCount == nil {
		return nil
	}
	g, known := s.Groups[c.Group]
	if g = c.Replicating(g); !known || !g.Waits() {
		return nil
	}
	standbys := 0
	for _, n := range s.Members(g.ID) {
		if n.ID != g.Lease.Holder && !n.Tags.NoSync {
			standbys++
		}
	}
	if standbys >= g.Confirmers() {
		return nil
	}
	return &transport.Error{
		Code: transport.CodeRefused, Message: fmt.Sprintf("group %d has %d standbys that can confirm a commit, and each commit would wait for %d", g.ID, standbys, g.Confirmers()),
		Hint: "add standbys first, or choose a smaller synchronous_node_count",
	}
}

// retagged keeps everything of a node but its tags as the state has it.
func retagged(s *fsm.State, put fsm.NodePut) (fsm.Command, error) {
	if s != nil {
		if n, ok := s.Nodes[put.Node.ID]; ok {
			n.Tags = put.Node.Tags
			return fsm.NodePut{Node: n}, nil
		}
	}
	return nil, &transport.Error{Code: transport.CodeRefused, Message: fmt.Sprintf("node %s is not a member of this cluster", put.Node.ID)}
}
