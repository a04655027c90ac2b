package membership

import (
	"context"
	"errors"
	"reflect"
	"sync/atomic"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/poll"
)

// Member keeps the cluster's record of this node up to date, and notices when the node no longer belongs to the
// cluster.
type Member struct {
	Env *env.Env
	// Follow reports whether the node enters a newer incarnation by itself. It must not block, and may be nil.
	Follow func(incarnation uint64) bool

	changed        poll.Signal // wakes MaintainRecords
	leaving        atomic.Bool // The node is about to stop, so no commit should wait for it.
	refusesReaders atomic.Bool // The node is about to stop, so readers should use another server.

	superseded    atomic.Pointer[fsm.Superseded]
	supersededSet chan struct{} // closed when superseded is set
}

// New returns the Member of a node.
func New(e *env.Env) *Member {
	return &Member{Env: e, changed: poll.NewSignal(), supersededSet: make(chan struct{})}
}

// HandleCalls registers the handlers of the calls about membership.
func (m *Member) HandleCalls() {
	WasRemoved.HandleFrom(m.Env.Router, m.answerWasRemoved)
	Identify.HandleFrom(m.Env.Router, m.identify)
}

// AnnounceLeaving gives this node the tag nosync until its next start, so that the primary removes it from the
// synchronous standbys.
func (m *Member) AnnounceLeaving() {
	m.leaving.Store(true)
	m.Refresh()
}

// RefuseReaders gives this node the tag noloadbalance until its next start, so that readers move to another server.
func (m *Member) RefuseReaders() {
	m.refusesReaders.Store(true)
	m.Refresh()
}

// Refresh wakes the background loop that saves the other nodes' addresses to disk and updates this node's entry in the
// cluster state. It does not block.
func (m *Member) Refresh() { m.changed.Notify() }

// MaintainRecords saves the peers' addresses to disk and updates this node's entry in the replicated state. It does so
// after each call of Refresh, until ctx ends.
func (m *Member) MaintainRecords(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.changed:
		}
		s := m.Env.State()
		if peers := env.PeersOf(s); len(peers) > 0 {
			if err := m.Env.Dir.SavePeers(peers); err != nil {
				m.Env.Log.Warn("could not save the addresses of the other nodes, which this node uses to find them "+
					"after a restart", "error", err)
			}
		}
		m.announceSelf(ctx, s)
	}
}

// AnnounceStart updates this node's entry in the cluster state if the entry differs from the configuration file. It
// waits until it can read the latest committed state. The local copy of the state is not enough, because it may be
// missing a change that the node's previous process made to the entry while shutting down.
func (m *Member) AnnounceStart(ctx context.Context) error {
	for isDone := false; !isDone; {
		s, err := m.Env.Consensus.Read(ctx)
		isDone = err != nil || m.announceSelf(ctx, s) // An error means that ctx has ended.
	}
	return nil
}

// describeSelf returns what the replicated state should record about this node.
func (m *Member) describeSelf(ctx context.Context) fsm.Node {
	self := statedir.Member(m.Env.Config, m.Env.Self.NodeID)
	if self.IsArbiter() {
		return self
	}
	self.Proxy = serverconfig.DescribeProxy(ctx, m.Env.Config)
	if secret, err := m.Env.Dir.Secret(statedir.Superuser); err != nil {
		m.Env.Log.Warn("could not read the superuser password: differences between this node's settings and those of "+
			"other nodes will not be reported", "error", err)
	} else {
		self.Settings, self.SettingsKey = statedir.DigestSettings(m.Env.Config.PostgreSQL, secret)
	}
	return self
}

// announceSelf proposes a new entry for this node if its entry in s differs from its configuration. It returns false if
// no Raft leader answered in time.
func (m *Member) announceSelf(ctx context.Context, s *fsm.State) bool {
	have, ok := s.Nodes[m.Env.Self.NodeID]
	if !ok {
		return true
	}
	want := m.describeSelf(ctx)
	want.IsNoSyncForStop = m.leaving.Load() && !want.Tags.NoSync
	want.Tags.NoSync = want.Tags.NoSync || want.IsNoSyncForStop
	want = fsm.WithoutNewerFields(want, s.Cluster.ActiveProtocol)
	want.Joined = have.Joined
	want.Report = have.Report
	want.OriginalName = have.OriginalName
	if m.refusesReaders.Load() { // A removal may have set the other two tags.
		want.Tags.NoLoadBalance = true
		want.Tags.NoSync = want.Tags.NoSync || have.Tags.NoSync
		want.Tags.NeverVoter = want.Tags.NeverVoter || have.Tags.NeverVoter
	}
	if isSameNode(have, want) {
		return true
	}
	if m.CheckNotDuplicate(ctx, have.Peer) != nil {
		return true // The original node keeps its address, and WatchForDuplicate ends this process.
	}
	puts := planAnnouncement(ctx, m.askIdentity, s, want)
	pctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	res, err := m.Env.Consensus.Submit(pctx, puts[0])
	if len(s.ListNodesAtAddressOf(want)) > 0 && (err != nil || !res.OK) {
		time.AfterFunc(askInterval, m.Refresh) // The other node may move, or the cluster may finish its upgrade.
	}
	if err == nil && !res.OK && len(puts) > 1 {
		res, err = m.Env.Consensus.Submit(pctx, puts[1])
	}
	if err != nil || !res.OK {
		m.Env.Log.Warn("could not record this node's configuration in the cluster state: the other nodes may still "+
			"use the previous values", "reason", res.Reason, "error", err)
	}
	return !errors.Is(err, consensus.ErrNoLeader) && !errors.Is(err, consensus.ErrUnknownOutcome)
}

func isSameNode(a, b fsm.Node) bool {
	if len(a.Tags.User) == 0 && len(b.Tags.User) == 0 {
		a.Tags.User, b.Tags.User = nil, nil
	}
	return reflect.DeepEqual(a, b)
}
