// Package siteops has the operator's procedure that moves a cluster to its standby site without losing a write. It
// consists of ordinary switchovers, so it can be interrupted, and continued towards either site.
package siteops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/citusops"
	"matriarch/internal/ops"
	"matriarch/internal/site"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// readyTimeout is how long the new standby site may take to become ready, in addition to two restore points.
const readyTimeout = time.Minute

// Options describes a site switchover.
type Options struct {
	To fsm.Site
	// AcceptUnfitHost permits new primaries whose hosts cannot serve the data. The switchovers are then forced, which
	// also terminates blocking transactions.
	AcceptUnfitHost bool
	Timeout         time.Duration // for each wait and each switchover
}

// CheckSwitchover returns all reasons why the cluster cannot move to a site, and the status that it has checked. That
// status can be newer than st, because the Raft leader changes by itself after a switchover. It changes nothing.
func CheckSwitchover(ctx context.Context, r *ops.Runner, st view.Status, o Options) (view.Status, error) {
	err := r.CheckWithRetries(ctx, st, func(newest view.Status) error {
		st = newest
		return checkMove(st, o)
	})
	if err != nil || st.State.Cluster.Sites.Moving { // An interrupted move must be able to end, however slowly.
		return st, err
	}
	return st, checkLink(ctx, r, st, o.To)
}

// checkLink returns an error if the link is too slow for a switchover, in which clients wait until each standby has
// received the primary's last WAL segment. Groups move one by one, so the group with the most standbys decides.
func checkLink(ctx context.Context, r *ops.Runner, st view.Status, to fsm.Site) error {
	var standbys []fsm.Node
	for _, g := range listGroupsToMove(st.State, to) {
		far := slices.DeleteFunc(st.State.Members(g.ID), func(n fsm.Node) bool {
			return n.Site != to || st.IsKnownSilent(n)
		})
		if len(far) > len(standbys) {
			standbys = far
		}
	}
	defer r.ShowProgress()
	r.ShowProgress(progress.Task{Name: "checking", Activity: "measuring the link"})
	var tests errgroup.Group
	for _, n := range standbys {
		tests.Go(func() error {
			isTooSlow, err := site.TestLink.Send(ctx, r.Client, n, rpc.None{})
			isTooSlow = isTooSlow || errors.Is(err, context.DeadlineExceeded)
			if err != nil { // A node that cannot measure does not prevent the move.
				r.Notifyf("could not measure the link to %s: %v", n.Name, err)
			}
			if !isTooSlow {
				return nil
			}
			return ops.Refusef("the link to site %s is too slow:"+
				"\nDETAIL: clients would wait while one WAL segment crosses it for each standby there (%d), which "+
				"takes more than %s; nothing was changed:"+
				"\nHINT: free the link, or stop all but one standby of each group at that site",
				to, len(standbys), site.LinkTimeout)
		})
	}
	return tests.Wait()
}

func checkMove(st view.Status, o Options) error {
	s, to := st.State, o.To
	if standby, exists := s.StandbySite(); to != s.Cluster.Sites.Active && (!exists || to != standby) {
		return ops.Refusef("the cluster has no site %s:\nHINT: see 'matriarch site status'", to)
	}
	if !st.Raft.Leads {
		return ops.Refusef("no Raft leader answers:\nHINT: see 'matriarch site status'")
	}
	errs := decide.CheckStrictGroups(s, to)
	for _, sentence := range view.ListLeftBehind(s) {
		if to != s.Cluster.Sites.Active {
			errs = append(errs, errors.New(sentence))
		}
	}
	for _, g := range listGroupsToMove(s, to) {
		isAccepted := func(n fsm.Node) bool { return o.checkHost(s, n) == nil }
		switch candidates := listCandidates(st, g, to); {
		case len(candidates) == 0:
			errs = append(errs, fmt.Errorf("%s has no standby at site %s that can take over", s.Label(g.ID), to))
		case !slices.ContainsFunc(candidates, isAccepted):
			errs = append(errs, o.checkHost(s, candidates[0]))
		}
	}
	return errlist.Join(errs...)
}

// listCandidates returns the standbys of a group that could take over at a site, once they have caught up.
func listCandidates(st view.Status, g fsm.Group, to fsm.Site) []fsm.Node {
	moved := st.State.WithActiveSite(to)
	return slices.DeleteFunc(st.State.Members(g.ID), func(n fsm.Node) bool {
		return st.IsKnownSilent(n) || n.Report.Role != fsm.RoleStandby || !decide.CanBecomeCandidate(moved, g, n)
	})
}

// ListFailoverCandidates returns the nodes that the plan of a site failover promotes.
func ListFailoverCandidates(s *fsm.State, plan view.Sites) []fsm.Node {
	return slices.DeleteFunc(s.StandbyNodes(), func(n fsm.Node) bool {
		return !slices.ContainsFunc(plan.Candidates, func(c view.SiteCandidate) bool { return c.Name == n.Name })
	})
}

func (o Options) checkHost(s *fsm.State, candidate fsm.Node) error {
	if why := decide.HostObstacle(s, candidate); !why.IsZero() && !o.AcceptUnfitHost {
		return fmt.Errorf("%s; accept that with --force", why)
	}
	return nil
}

// listGroupsToMove returns the groups that have no primary at the site. The coordinator is last.
func listGroupsToMove(s *fsm.State, to fsm.Site) (groups []fsm.Group) {
	for _, id := range slices.Backward(s.GroupIDs()) {
		if primary, isOpen := s.Primary(id); !s.Groups[id].Lost && (!isOpen || primary.Site != to) {
			groups = append(groups, s.Groups[id])
		}
	}
	return groups
}

// SwitchOver moves all primaries to a site, and waits until the cluster no longer depends on the other site.
func SwitchOver(ctx context.Context, r *ops.Runner, s *fsm.State, o Options) error {
	if sites := s.Cluster.Sites; sites.Moving || sites.Active != o.To {
		if err := r.Submit(ctx, fsm.SiteMoveBegin{By: r.By}); err != nil {
			return err
		}
		if err := movePrimaries(ctx, r, o); err != nil {
			return message.Errorf("%w; the site switchover is unfinished:"+
				"\nHINT: repeat the command, or name the other site with --to", err)
		}
	}
	err := await(ctx, r, o.Timeout, func(st view.Status) error { return checkIndependent(st, o.To) })
	return cmp.Or(err, ops.AwaitWrites(ctx, r, readyTimeout))
}

func movePrimaries(ctx context.Context, r *ops.Runner, o Options) error {
	for {
		var s *fsm.State
		var next fsm.Node
		// All groups must be ready before the first one moves, so that queries cross the link only briefly.
		err := await(ctx, r, o.Timeout, func(st view.Status) (err error) {
			s, next = st.State, fsm.Node{}
			if s.PausesClients() {
				return errors.New("a switchover or restart is in progress")
			}
			for _, g := range slices.Backward(listGroupsToMove(s, o.To)) {
				next, err = chooseCandidate(st, g, o)
				if err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		if next.ID == "" {
			return r.Submit(ctx, fsm.SiteMoveEnd{Site: o.To, By: r.By})
		}
		options := ops.SwitchoverOptions{Candidate: next.ID, Force: o.AcceptUnfitHost, Timeout: o.Timeout}
		plan, err := r.PlanSwitchover(s.Groups[next.Group], options)
		if err != nil {
			return err
		}
		if _, err := plan.Run(ctx); err != nil {
			return err
		}
		r.Notifyf("%s is the primary%s", next.Name, s.Label(next.Group).Of())
	}
}

func chooseCandidate(st view.Status, g fsm.Group, o Options) (fsm.Node, error) {
	if !g.IsSyncEstablished() || g.Sync.IsJoint() || g.Op != nil {
		return fsm.Node{}, fmt.Errorf("%s has no primary, or is changing its standbys", st.State.Label(g.ID))
	}
	id, err := decide.ChooseSwitchoverCandidate(st.State.WithActiveSite(o.To), g, "", st.SinceKeepalive)
	if err != nil {
		return fsm.Node{}, fmt.Errorf("no standby at site %s can take over yet (%w)", o.To, err)
	}
	n := st.State.Nodes[id]
	if decide.MissesSlotCopies(n) {
		return n, fmt.Errorf("%s has not copied the logical replication slots yet", n.Name)
	}
	return n, o.checkHost(st.State, n)
}

// checkIndependent returns an error while a node outside the site votes or acknowledges commits.
func checkIndependent(st view.Status, active fsm.Site) error {
	for _, id := range st.State.NodeIDs() {
		switch n := st.State.Nodes[id]; {
		case n.Site == active:
		case st.Raft.Suffrage[id] == fsm.Voter:
			return fmt.Errorf("site %s still has Raft voters", n.Site)
		case st.State.Groups[n.Group].Sync.Has(id):
			return fmt.Errorf("site %s still has synchronous standbys", n.Site)
		}
	}
	return nil
}

// AwaitReady waits until the standby site could take over. It gives up at once if waiting cannot help.
func AwaitReady(ctx context.Context, r *ops.Runner, s *fsm.State) (notReady error) {
	err := await(ctx, r, 2*s.Cluster.Settings.Backups.PointEvery+readyTimeout, func(st view.Status) error {
		sites := view.NewSites(st)
		notReady = sites.Err()
		if len(sites.Warnings) > 0 || slices.ContainsFunc(st.State.StandbyNodes(), st.IsKnownSilent) {
			return nil
		}
		return notReady
	})
	return cmp.Or(notReady, err)
}

// RemoveOmittedGroups removes the groups that a site failover has abandoned from the Citus metadata, unless a table
// would lose rows. It tries until the timeout, because the metadata of the other groups is being updated too.
func RemoveOmittedGroups(ctx context.Context, r *ops.Runner, groups []fsm.GroupID, timeout time.Duration) (last error) {
	r.Notifyf("removing the empty groups;"+
		"\nHINT: if this is interrupted, run 'matriarch citus remove-group %s --accept-data-loss'",
		strings.Trim(fmt.Sprint(groups), "[]"))
	defer r.ShowProgress()
	err := poll.Within(ctx, timeout, func(ctx context.Context) (bool, error) {
		var plan citusops.LostGroupsPlan
		plan, last = citusops.PlanRemoveLostGroups(ctx, r, groups)
		if slices.ContainsFunc(plan.Losses, func(a citusops.Answer) bool { return len(a.Loss.Shards) > 0 }) {
			return true, errors.New("the group has shards after all")
		}
		if last == nil {
			_, last = plan.Run(ctx)
		}
		if last != nil {
			r.ShowProgress(progress.Task{Name: "removing groups", Activity: last.Error()})
		}
		return last == nil, nil
	})
	return cmp.Or(last, err)
}

// await shows the error of check as progress, until check accepts the Raft leader's status or the timeout expires.
func await(ctx context.Context, r *ops.Runner, timeout time.Duration, check func(view.Status) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	obstacle := errors.New("no Raft leader answers")
	err := r.WatchCluster(ctx, func(st view.Status) (bool, error) {
		if st.Raft.Leads {
			obstacle = check(st)
		}
		if obstacle != nil {
			r.ShowProgress(progress.Task{Name: "waiting", Activity: obstacle.Error()})
		}
		return obstacle == nil, nil
	})
	return ops.OrUnfinished(err, "stopped waiting: %v", obstacle)
}
