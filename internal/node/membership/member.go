package membership

import (
	"context"
	"errors"
	"reflect"
	"sync/atomic"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/identity"
	"matriarch/internal/node/env"
	"matriarch/internal/peer"
	"matriarch/internal/postgres"
)

// Member keeps the cluster's record of this node up to date, and notices when the node no longer belongs to the cluster.
type Member struct {
	*env.Env

	changed chan struct{} // signals KeepPeers
	leaving atomic.Bool   // The node is about to stop, so that no commit should wait for it.

	superseded    atomic.Pointer[fsm.Superseded]
	supersededSet chan struct{} // closed when superseded is set
}

// New returns the Member of a node.
func New(e *env.Env) *Member {
	return &Member{Env: e, changed: make(chan struct{}, 1), supersededSet: make(chan struct{})}
}

// HandleCalls registers the handlers of the calls about membership.
func (n *Member) HandleCalls() {
	peer.WasRemoved.HandleFrom(n.Router, n.tellRemoved)
	peer.Identify.HandleFrom(n.Router, n.identify)
}

// AnnounceLeaving tags this node as nosync until its next start.
func (n *Member) AnnounceLeaving() {
	n.leaving.Store(true)
	n.Refresh()
}

// Refresh has KeepPeers look again.
func (n *Member) Refresh() {
	select {
	case n.changed <- struct{}{}:
	default:
	}
}

// KeepPeers keeps the list of first contacts fresh, and tells the cluster what this node's configuration says of it.
func (n *Member) KeepPeers(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-n.changed:
		}
		s := n.State()
		if peers := env.PeersOf(s); len(peers) > 0 {
			if err := n.Dir.SavePeers(peers); err != nil {
				n.Log.Warn("could not save the known peers", "error", err)
			}
		}
		n.announceSelf(ctx, s)
	}
}

// AnnounceStart tells what the configuration says as soon as the newest state can be read. What an older one says is not enough: this
// node's last run may have changed that at its end.
func (n *Member) AnnounceStart(ctx context.Context) error {
	for told := false; !told; {
		s, err := n.Consensus.Read(ctx)
		told = err != nil || n.announceSelf(ctx, s) // an error: ctx has ended
	}
	return nil
}

// describeSelf returns what the replicated state should record about this node.
func (n *Member) describeSelf(ctx context.Context) fsm.Node {
	self := identity.Member(n.Config, n.Self.NodeID)
	if self.Arbiter() {
		return self
	}
	self.Proxy = postgres.DescribeProxy(ctx, n.Config)
	if secret, err := n.Dir.Secret(identity.Superuser); err != nil {
		n.Log.Warn("this node's settings cannot be compared with those of other nodes", "error", err)
	} else {
		self.Settings, self.SettingsKey = identity.DigestSettings(n.Config.PostgreSQL, secret)
	}
	return self
}

// announceSelf proposes what the configuration says of this node, if the state says otherwise. It answers false if no
// answer came in time.
func (n *Member) announceSelf(ctx context.Context, s *fsm.State) bool {
	have, ok := s.Nodes[n.Self.NodeID]
	if !ok {
		return true
	}
	want := fsm.Known(n.describeSelf(ctx), s.Cluster.Gate)
	want.Joined, want.Report = have.Joined, have.Report
	want.Tags.NoSync = want.Tags.NoSync || n.leaving.Load()
	if sameNode(have, want) {
		return true
	}
	if n.checkNotDuplicate(ctx, n.Client, have.Peer) != nil {
		return true // The address stays with the original, and WatchForDuplicate ends this process.
	}
	pctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	res, err := n.Consensus.Submit(pctx, fsm.NodePut{Node: want})
	if err != nil || !res.OK {
		n.Log.Warn("the cluster refused this node's configuration", "reason", res.Reason, "error", err)
	}
	return !errors.Is(err, consensus.ErrNoLeader) && !errors.Is(err, consensus.ErrUnknownOutcome)
}

func sameNode(a, b fsm.Node) bool {
	if len(a.Tags.User) == 0 && len(b.Tags.User) == 0 {
		a.Tags.User, b.Tags.User = nil, nil
	}
	return reflect.DeepEqual(a, b)
}
