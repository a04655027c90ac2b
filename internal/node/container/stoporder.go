package container

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

const (
	maxRaftElectionTime = 5 * time.Second
	// replacementTime is how long containers that are all terminating wait for the first one to be replaced. Only a
	// replacement distinguishes the deletion of all pods, which needs no outage, from a stop of the whole cluster.
	replacementTime = 15 * time.Second
)

// awaitTurnToStop waits up to Environment.StopWait until the cluster can do without this node. Kubernetes updates all
// StatefulSets at the same time, and knows neither the Raft voters nor the primaries.
//
// The container announces its stop before it asks the others. Of two containers that try together, at least one
// therefore sees the other. A container that must wait withdraws its announcement for a random time.
func (e *entryPoint) awaitTurnToStop(ctx context.Context) {
	e.isTerminating.Store(true)
	defer e.isStopping.Store(true)
	ctx, cancel := context.WithTimeout(ctx, e.env.StopWait)
	defer cancel()
	waits := newWaitTracker(e.log) // Recording the waits in e.startup would fail the readiness probe.
	began := time.Now()
	var leaderlessSince time.Time
	for ctx.Err() == nil && e.awaitAgent(ctx) {
		e.isStopping.Store(true)
		err := e.withCluster(ctx, func(_ *ops.Runner, status view.Status) error {
			return e.surveyBeforeStop(ctx, status).checkMayStop(time.Since(began))
		})
		switch {
		case err == nil:
			return
		case !errors.Is(err, errNoLeader):
			leaderlessSince = time.Time{}
		case leaderlessSince.IsZero():
			leaderlessSince = time.Now()
		case time.Since(leaderlessSince) > maxRaftElectionTime: // Waiting cannot preserve a majority that is lost.
			return
		}
		e.isStopping.Store(false)
		if areAllNamesDeleted(e.discovery.FetchStatuses(ctx, e.env.listOtherHosts())) {
			return
		}
		waits.recordWait("stop the node", err)
		poll.Sleep(ctx, retryInterval+rand.N(2*retryInterval))
	}
}

// areAllNamesDeleted reports whether DNS denies the names of all these peers. That happens in "helm uninstall", which
// deletes the Service while the pods still run, so that they cannot ask each other whether all are stopping.
func areAllNamesDeleted(answers []discovery.Answer) bool {
	return len(answers) > 0 && !slices.ContainsFunc(answers, func(a discovery.Answer) bool {
		failure, isDNS := errors.AsType[*net.DNSError](a.Err)
		return !isDNS || !failure.IsNotFound
	})
}

// stopSurvey holds the facts that decide whether a node may stop.
type stopSurvey struct {
	status  view.Status // of the Raft leader
	self    fsm.Node
	answers map[string]discovery.Answer // of the other nodes, by host
}

func (e *entryPoint) surveyBeforeStop(ctx context.Context, status view.Status) stopSurvey {
	s := stopSurvey{status: status, answers: map[string]discovery.Answer{}}
	s.self, _ = status.State.NodeByName(e.env.Name)
	var hosts []string
	for id, n := range status.State.Nodes {
		if id != s.self.ID && !n.IsArbiter() {
			hosts = append(hosts, hostOf(n.Peer))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, quickQueryTimeout) // Other containers wait while isStopping is set.
	defer cancel()
	for _, answer := range e.discovery.FetchStatuses(ctx, hosts) {
		s.answers[answer.Host] = answer
	}
	return s
}

func (s stopSurvey) isVoter(id fsm.NodeID) bool { return s.status.Raft.Suffrage[id] == fsm.Voter }

// remainsAfterStop reports whether n is another node that runs, and is not about to stop. An arbiter and a container
// with another cluster secret cannot answer, so only their keepalives count.
func (s stopSurvey) remainsAfterStop(n fsm.Node) bool {
	_, isSilent := s.status.Silence(n.ID)
	answer := s.answers[hostOf(n.Peer)]
	cannotAnswer := n.IsArbiter() || errors.Is(answer.Err, discovery.ErrSecretMismatch)
	return n.ID != s.self.ID && !isSilent && (cannotAnswer || answer.Err == nil && !answer.IsStopping)
}

// isClusterStopping reports whether every other database node has been asked to stop, or is down. The Raft voters
// alone do not show that, because a rolling update stops one container of each group, and these may be all the voters.
func (s stopSurvey) isClusterStopping() bool {
	for id, n := range s.status.State.Nodes {
		_, isSilent := s.status.Silence(id)
		answer := s.answers[hostOf(n.Peer)]
		isDown := isSilent && answer.Err != nil
		if id != s.self.ID && !n.IsArbiter() && !answer.IsTerminating && !isDown {
			return false
		}
	}
	return true
}

func (s stopSurvey) checkMayStop(waited time.Duration) error {
	if waited >= replacementTime && s.isClusterStopping() {
		return nil
	}
	return errlist.Join(s.checkMajority(), s.checkSwitchover())
}

// checkMajority returns an error if the node is a Raft voter without which too few voters would be running and
// reachable. It returns nil for fewer than three voters, because no wait would help.
func (s stopSurvey) checkMajority() error {
	voters, remaining := 0, 0
	for id, n := range s.status.State.Nodes {
		if s.isVoter(id) {
			voters++
			if s.remainsAfterStop(n) && !s.answers[hostOf(n.Peer)].HasStartedRecently {
				remaining++
			}
		}
	}
	if !s.isVoter(s.self.ID) || voters < 3 || remaining > voters/2 {
		return nil
	}
	return fmt.Errorf("only %d of the %d Raft voters would remain", remaining, voters)
}

// checkSwitchover returns an error if the node is a primary that no standby can replace yet, or a standby that may
// become the next primary.
func (s stopSurvey) checkSwitchover() error {
	state := s.status.State
	g, members := state.Groups[s.self.Group], state.Members(s.self.Group)
	if len(members) == 1 || g.Retired || g.Lost {
		return nil
	}
	if primary := state.Nodes[g.Lease.Holder]; primary.ID != s.self.ID {
		if s.answers[hostOf(primary.Peer)].IsStopping || g.Op.BlocksClients() || !g.HasHolder() {
			return errors.New("a change of primary may need this standby")
		}
		return nil
	}
	mayBePromoted := func(n fsm.Node) bool { return n.ID != s.self.ID && !state.EffectiveTags(n).NoFailover }
	isCandidate := func(n fsm.Node) bool {
		return s.remainsAfterStop(n) && decide.SwitchoverObstacle(state, g, n, s.status.SinceKeepalive).IsZero()
	}
	// Waiting cannot help if every standby has the tag nofailover.
	if slices.ContainsFunc(members, mayBePromoted) && !slices.ContainsFunc(members, isCandidate) {
		return errors.New("no standby can take over")
	}
	for _, n := range members { // The switchover may choose any standby, and may ask any standby to confirm commits.
		_, isSilent := s.status.Silence(n.ID)
		isUnreachableOrStopping := n.ID != s.self.ID && !isSilent && !s.remainsAfterStop(n)
		if isUnreachableOrStopping || s.answers[hostOf(n.Peer)].HasStartedRecently {
			return fmt.Errorf("standby %s is stopping or unreachable, or DNS may return its former address", n.Name)
		}
	}
	return nil
}
