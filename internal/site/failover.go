package site

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/leader/probe"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// probeTimeout is how long a node may take to answer before a site failover proceeds without it.
const probeTimeout = 2 * time.Second

// survey is the result of contacting the nodes.
type survey struct {
	peers     []fsm.Node // peers lists the nodes of the standby site that answer.
	greetings map[fsm.NodeID]greeting
	survivors []string // survivors names the database nodes of the active site that answer on either port.
}

// AskAll calls ask for all nodes concurrently. It returns the successful answers, and the errors of the others.
func AskAll[T any](nodes []fsm.Node, ask func(fsm.Node) (T, error)) (map[fsm.NodeID]T, error) {
	results, errs := make([]T, len(nodes)), make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		calls.Go(func() { results[i], errs[i] = ask(n) })
	}
	calls.Wait()
	answers := map[fsm.NodeID]T{}
	for i, n := range nodes {
		if errs[i] == nil {
			answers[n.ID] = results[i]
		} else {
			errs[i] = fmt.Errorf("%s: %w", n.Name, Unwrap(errs[i]))
		}
	}
	return answers, errors.Join(errs...)
}

// Unwrap returns a node's refusal without the name and the address of the call, or any other error unchanged.
func Unwrap(err error) error {
	if refusal, ok := errors.AsType[*transport.Error](err); ok {
		return refusal
	}
	return err
}

// survey contacts all nodes of the standby site, and the given servers of the active site.
func (m *Member) survey(ctx context.Context, s *fsm.State, active ...fsm.Node) (found survey) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var greetings sync.WaitGroup
	greetings.Go(func() {
		found.greetings, _ = AskAll(append(s.StandbyNodes(), active...), func(n fsm.Node) (greeting, error) {
			return greetCall.Send(ctx, m.Env.Router, n, rpc.None{})
		})
	})
	isServerUp, _ := AskAll(active, func(n fsm.Node) (bool, error) {
		return true, probe.SendSSLRequest(ctx, m.Env.Config.Listen, n.Postgres)
	})
	greetings.Wait()
	isSilent := func(n fsm.Node) bool {
		_, answers := found.greetings[n.ID]
		return !answers && !isServerUp[n.ID]
	}
	found.peers = slices.DeleteFunc(s.StandbyNodes(), isSilent)
	for _, n := range slices.DeleteFunc(active, isSilent) {
		found.survivors = append(found.survivors, n.Name)
	}
	slices.Sort(found.survivors)
	return found
}

// chooseFounder returns the database node with the newest cluster state. Among equals, the lowest id wins.
func (found survey) chooseFounder() fsm.Node {
	return slices.MaxFunc(slices.DeleteFunc(slices.Clone(found.peers), fsm.Node.IsArbiter), func(a, b fsm.Node) int {
		return cmp.Compare(found.greetings[a.ID].Index, found.greetings[b.ID].Index)
	})
}

func (m *Member) checkAtStandbySite() error {
	s := m.state()
	switch self, isMember := s.Nodes[m.Env.Self.NodeID]; {
	case !isMember:
		return rpc.Refusef("this node has no copy of the cluster state yet:\nHINT: wait, or use another node")
	case self.Site == s.Cluster.Sites.Active:
		return rpc.Refusef("this node is at the active site %s:\nHINT: see 'matriarch status'", self.Site)
	}
	return nil
}

// failOver handles the RPC Failover.
func (m *Member) failOver(ctx context.Context, req FailoverRequest) (res FailoverResult, err error) {
	s := m.state()
	if err := m.checkAtStandbySite(); err != nil {
		return res, err
	}
	if !req.IsForwarded {
		if founder := m.survey(ctx, s).chooseFounder(); founder.ID != m.Env.Self.NodeID {
			req.IsForwarded = true
			res, err = Failover.Send(ctx, m.Env.Router, founder, req)
			return res, Unwrap(err)
		}
	}
	active := slices.DeleteFunc(s.Servers(), func(n fsm.Node) bool { return n.Site != s.Cluster.Sites.Active })
	found := m.survey(ctx, s, active...)
	if req.Confirmed != nil {
		// The failover either takes effect or is withdrawn, even if the operator's connection ends.
		return m.foundIncarnation(context.WithoutCancel(ctx), s, found, req)
	}
	failover, stored, plan := m.plan(ctx, s, found, req)
	res.Plan, res.State = plan, s
	if s.Cluster.Settings.Backups.Tool != "" {
		res.CopyCommand = view.FormatCopyCommand(s)
		res.Plan.Warnings = append(plan.Warnings, m.checkArchive(ctx, s, failover, stored)...)
	}
	return res, nil
}

// plan asks the peers for their WAL, and returns what a failover would do.
func (m *Member) plan(
	ctx context.Context, s *fsm.State, found survey, req FailoverRequest,
) (fsm.SiteFailover, map[fsm.NodeID]fsm.StoredWAL, view.Sites) {
	stored, _ := AskAll(found.peers, func(n fsm.Node) (wal fsm.StoredWAL, _ error) {
		if !n.IsArbiter() {
			wal, _ = inspectCall.Send(ctx, m.Env.Router, n, rpc.None{}) // A node with unreadable data is no candidate.
		}
		return wal, nil
	})
	failover, obstacles := decide.PlanSiteFailover(s, stored, req.AcceptInconsistency)
	if len(found.survivors) > 0 && (!req.IsDryRun || req.Confirmed != nil) {
		advice := "stop those nodes first"
		if m.Env.Consensus.Status().Leader != "" {
			advice += ", use 'matriarch site switchover', or rehearse with --dry-run"
		}
		obstacles = append(obstacles, fmt.Errorf("site %s still answers (%s): %s", s.Cluster.Sites.Active,
			strings.Join(found.survivors, ", "), advice))
	}
	return failover, stored, view.DescribeSites(s, stored, failover, obstacles)
}

// foundIncarnation carries out a site failover. One durable write makes it final. This node then restarts as the only
// voter of the new incarnation, and its peers follow when they see that incarnation in a handshake.
func (m *Member) foundIncarnation(
	ctx context.Context, s *fsm.State, found survey, req FailoverRequest,
) (res FailoverResult, err error) {
	if !m.founding.TryLock() {
		return res, rpc.Refusef("another site failover is in progress:\nHINT: see 'matriarch site status'")
	}
	defer m.founding.Unlock()
	promise := decide.SitePromise{
		Incarnation: m.Env.Self.Incarnation + fsm.SiteIncarnationStep, Founder: m.Env.Self.NodeID,
	}
	for _, n := range found.peers {
		if !n.IsArbiter() {
			promise.Incarnation = max(promise.Incarnation, found.greetings[n.ID].Promise.Incarnation+1)
		}
	}
	if err := m.promise(ctx, promise); err != nil {
		return res, rpc.Refusef("%s: %v", m.Env.Self.Name, err)
	}
	bound, refusals := AskAll(found.peers, func(n fsm.Node) (rpc.None, error) {
		if n.ID == promise.Founder {
			return rpc.None{}, nil
		}
		return promiseCall.Send(ctx, m.Env.Router, n, promise)
	})
	found.peers = slices.DeleteFunc(found.peers, func(n fsm.Node) bool { _, ok := bound[n.ID]; return !ok })
	res.Plan, err = m.commit(ctx, s, found, req, promise)
	if err != nil {
		err = errors.Join(err, refusals, m.withdraw(ctx, found.peers, promise))
		return res, rpc.Refusef("%v", err)
	}
	res.Incarnation = promise.Incarnation
	return res, nil
}

// commit plans the failover again, now that the peers' positions are frozen. It then brings the candidates to the
// point, and makes the failover final.
func (m *Member) commit(
	ctx context.Context, s *fsm.State, found survey, req FailoverRequest, promise decide.SitePromise,
) (view.Sites, error) {
	failover, stored, plan := m.plan(ctx, s, found, req)
	if err := plan.Err(); err != nil {
		return plan, err
	}
	if plan.LosesMoreThan(*req.Confirmed) {
		return plan, message.Errorf("the failover would now lose more than you have confirmed:" +
			"\nHINT: repeat the command")
	}
	servers := slices.DeleteFunc(slices.Clone(found.peers), fsm.Node.IsArbiter)
	_, err := AskAll(servers, func(n fsm.Node) (rpc.None, error) {
		candidate := failover.Candidates[n.Group]
		if candidate == "" || !s.NeedsCommonRestorePoint() { // A single group may still gain WAL from the archive.
			return rpc.None{}, nil
		}
		end := cmp.Or(failover.Point.Ends[n.Group].LSN, stored[candidate].End)
		if _, err := releaseCall.Send(ctx, m.Env.Router, n, end); n.ID == candidate {
			return rpc.None{}, err
		}
		return rpc.None{}, nil // Any other member can catch up later, or is rewound.
	})
	if err != nil {
		return plan, err
	}
	failover.Incarnation = promise.Incarnation
	failover.By = req.By
	return plan, m.updateRecord(func(r *statedir.SiteRecord) error {
		if r.Promise != promise || m.state().Index != s.Index {
			return errors.New("the failover was aborted, or the active site has returned")
		}
		r.Failover = failover
		r.Enters = promise.Incarnation
		return nil
	})
}

// withdraw releases the nodes from a promise. The founder comes first, because it refuses if the failover is final.
func (m *Member) withdraw(ctx context.Context, nodes []fsm.Node, promise decide.SitePromise) error {
	ask := func(n fsm.Node) (rpc.None, error) {
		return promiseCall.Send(ctx, m.Env.Router, n, decide.SitePromise{Incarnation: promise.Incarnation})
	}
	if _, err := ask(m.state().Nodes[promise.Founder]); err != nil {
		return fmt.Errorf("node %s may have made the failover final: %w", m.state().Name(promise.Founder), err)
	}
	_, err := AskAll(nodes, ask)
	return err
}

// abort handles the RPC AbortFailover.
func (m *Member) abort(ctx context.Context, _ rpc.None) error {
	s := m.state()
	if err := m.checkAtStandbySite(); err != nil {
		return err
	}
	found := m.survey(ctx, s)
	bound := map[decide.SitePromise][]fsm.Node{}
	for _, n := range found.peers {
		if p := found.greetings[n.ID].Promise; p.BindsIn(m.Env.Self.Incarnation) {
			bound[p] = append(bound[p], n)
		}
	}
	if len(bound) == 0 {
		return rpc.Refusef("no node that answers takes part in a site failover")
	}
	var errs []error
	for promise, nodes := range bound {
		errs = append(errs, m.withdraw(ctx, nodes, promise))
	}
	if err := errors.Join(errs...); err != nil {
		return rpc.Refusef("%v", err)
	}
	return nil
}
