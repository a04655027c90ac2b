// Package upgradeops has the operator's procedures for a major upgrade of PostgreSQL. They check the cluster, begin the
// upgrade and watch it. The nodes do the work, so a procedure may be interrupted.
package upgradeops

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent/nodeprogress"
	"matriarch/internal/backup/backupops"
	"matriarch/internal/majorupgrade"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

// AssumedRate is the speed, in bytes per second, at which a primary is assumed to feed a clone.
const AssumedRate = 100 << 20

// NewID returns the ID of a new upgrade.
func NewID() string { return strings.ToLower(rand.Text()[:6]) }

// GroupPlan says what an upgrade would mean for one group.
type GroupPlan struct {
	Group        fsm.Group
	Size         int64         // in bytes
	CloneTime    time.Duration // the estimated time until a standby has been cloned
	RelinkTime   time.Duration // the estimated time until a standby has reused its files
	Outage       time.Duration // the estimated time without writes, apart from the wait for a standby
	LogicalSlots []string
	Warnings     []string

	AwaitsStandby bool // The first commit waits for a standby, even if that needs a clone.
	AwaitsRelink  bool // The first commit waits for a standby that reuses its files.
	NeedsClone    bool // Too few standbys are expected to reuse their files.

	objections []error
}

// Check checks all nodes for an upgrade, and returns every objection in one error. It changes nothing.
func Check(ctx context.Context, r *ops.Runner, s *fsm.State, begin fsm.UpgradeBegin) ([]GroupPlan, error) {
	if s.Cluster.ActiveProtocol < fsm.Protocol {
		return nil, ops.Refusef("the upgrade of Matriarch itself is not finished:" +
			"\nHINT: see 'matriarch upgrade status'")
	}
	plans := make([]GroupPlan, len(s.Groups))
	var groups sync.WaitGroup
	for i, id := range s.GroupIDs() {
		plans[i].Group = s.Groups[id]
		if primary, isOpen := s.Primary(id); isOpen && s.MajorVersion(id) < begin.To {
			groups.Go(func() { plans[i].check(ctx, r, s, primary, begin) })
		}
	}
	groups.Wait()
	errs := []error{ops.CheckPreconditions(s, begin)}
	for _, p := range plans {
		errs = append(errs, p.objections...)
	}
	return plans, errlist.Join(append(errs, checkPause(plans, begin.MaxPause))...)
}

// restartTime is about how long the primaries take to stop, and to open again.
const restartTime = 5 * time.Second

func (p *GroupPlan) check(ctx context.Context, r *ops.Runner, s *fsm.State, primary fsm.Node, begin fsm.UpgradeBegin) {
	ask := func(n fsm.Node, req majorupgrade.CheckRequest) majorupgrade.CheckResult {
		res, err := majorupgrade.Check.Send(ctx, r.Client, n, req)
		p.objections = append(p.objections, err)
		for _, text := range res.Objections {
			objection := message.Text{Line: text, Parts: res.Parts}.Err()
			p.objections = append(p.objections, ops.Refusef("%s: %v", n.Name, objection))
		}
		switch {
		case res.DeletesOld && n.ID == primary.ID:
			res.Warnings = append(res.Warnings, "after an abort, the node deletes its unusable data to make room")
		case res.DeletesOld:
			res.Warnings = append(res.Warnings, "if it needs a clone, the node deletes its old data to make room, "+
				"and then cannot replace a lost primary until the clone is complete")
		}
		for _, text := range res.Warnings {
			p.Warnings = append(p.Warnings, n.Name+": "+text)
		}
		return res
	}
	req := majorupgrade.CheckRequest{UpgradeOptions: begin.UpgradeOptions}
	data := ask(primary, req)
	p.LogicalSlots = data.LogicalSlots
	p.Outage = (data.ConversionTime + restartTime).Round(time.Second)
	p.RelinkTime = estimateRelink(data.Findings)
	req.Libraries, req.Footprint = data.Libraries, data.Footprint
	req.HasChecksums = data.HasChecksums
	reads := int64(1)
	cloneReasons := map[fsm.NodeID]string{}
	for _, n := range s.Members(primary.Group) {
		if n.ID == primary.ID {
			continue
		}
		res := ask(n, req)
		cloneReasons[n.ID] = res.CloneReason
		if res.DeletesOld {
			reads = 2 // Such a node first verifies that the primary can be cloned.
		}
	}
	p.planStandbys(s, primary.ID, cloneReasons)
	p.Size = data.Footprint.Size
	for _, tablespace := range data.Footprint.Tablespaces {
		p.Size += tablespace.Size
	}
	rate := min(AssumedRate, cmp.Or(s.Cluster.Settings.ReplicaMaxRate, AssumedRate))
	p.CloneTime = cloneOverhead + time.Duration(reads*p.Size/rate)*time.Second
}

// unregister keeps the removal of the versions before major from deleting the data of any node. It returns an error for
// each node that does not confirm that.
func unregister(ctx context.Context, r *ops.Runner, s *fsm.State, major int) error {
	var errs []error
	for _, id := range s.GroupIDs() {
		for _, n := range s.Members(id) {
			_, err := majorupgrade.Unregister.Send(ctx, r.Client, n, major)
			errs = append(errs, err)
		}
	}
	return errlist.Join(errs...)
}

// CheckStandby returns an error if converting the standby's old data is not the best way to give its group a primary.
func CheckStandby(st view.Status, begin fsm.UpgradeBegin) error {
	errs := []error{ops.CheckPreconditions(st.State, begin)}
	for _, n := range st.State.Members(st.State.Nodes[begin.Standby].Group) {
		switch _, isSilent := st.Silence(n.ID); {
		case n.ID == begin.Standby && (isSilent || n.Report.RuleClass != decide.ClassFormerData):
			errs = append(errs, ops.Refusef("node %s is down, or has no data from before the upgrade", n.Name))
		case st.MayHideUpgradedData(n):
			errs = append(errs, ops.Refusef("node %s is down, and may have the writes since the upgrade:"+
				"\nHINT: start it; only if its data is lost permanently, run 'matriarch remove %[1]s'", n.Name))
		case !isSilent && decide.MayHaveCommits(n.Report):
			errs = append(errs, ops.Refusef("node %s may have upgraded data:"+
				"\nHINT: see '%s'; only if that data is unusable, stop the node's agent and retry", n.Name,
				"matriarch explain"+st.State.Label(n.Group).Flag()))
		}
	}
	return errlist.Join(errs...)
}

// Begin starts an upgrade. If the cluster has backups, it first marks the end of the old version with a restore point.
func Begin(ctx context.Context, r *ops.Runner, s *fsm.State, begin fsm.UpgradeBegin) error {
	if begin.Standby != "" {
		return r.Submit(ctx, begin)
	}
	if err := unregister(ctx, r, s, begin.To); err != nil {
		return err
	}
	if s.Cluster.Settings.Backups.Tool != "" {
		if _, err := backupops.CreateRestorePoint(ctx, r, s, begin.PointName()); err != nil {
			return err
		}
	}
	return r.Submit(ctx, begin)
}

// cloneOverhead is how long even an empty standby takes to be cloned and to start.
const cloneOverhead = 6 * time.Second

// clientTimeout is how long test clients may still fail after all other work of an upgrade has ended.
const clientTimeout = time.Minute

// Await shows the progress of an upgrade until the standbys, the statistics and the backups are complete. After an
// abort it returns an error, once all groups accept writes again. It also returns an error if a standby keeps failing.
func Await(ctx context.Context, r *ops.Runner, id string) error {
	var shown fsm.UpgradePhase
	failures := standbyFailures{}
	err := r.WatchCluster(ctx, func(st view.Status) (bool, error) {
		u := st.State.Cluster.Upgrade
		if u.ID != id {
			return false, message.Errorf("another upgrade has begun:\nHINT: see 'matriarch history'")
		}
		if u.Phase != shown {
			shown = u.Phase
			r.Notifyf("%s", view.DescribeMajorUpgrade(u))
		}
		// The remaining work is not awaited, because some of it may need the failing standby.
		if err := failures.update(st, r.Now()); err != nil {
			return false, fmt.Errorf("the upgrade to PostgreSQL %d is final, but: %w", u.To, err)
		}
		tasks, failure := listRemainingWork(st)
		r.ShowProgress(tasks...)
		switch {
		case len(tasks) > 0 || u.IsRunning() || u.Phase == fsm.UpgradeAnalyzing:
			return false, nil
		case u.Phase == fsm.UpgradeAborted && u.OfStandby:
			return false, errors.New("the standby was not converted")
		}
		switch outage := ops.AwaitWrites(ctx, r, clientTimeout); {
		case outage != nil:
			return false, fmt.Errorf("%s, but %w", view.DescribeMajorUpgrade(u), outage)
		case u.Phase == fsm.UpgradeAborted:
			return false, fmt.Errorf("the upgrade was aborted, and PostgreSQL %d accepts writes",
				st.State.MajorVersion(0))
		case failure != nil:
			return false, fmt.Errorf("the cluster runs PostgreSQL %d, but: %w", u.To, failure)
		case u.OfStandby:
			return true, nil
		}
		// A node may have joined since Begin.
		return true, unregister(ctx, r, st.State, u.To)
	})
	return ops.OrUnfinished(err, "stopped waiting; the upgrade continues:\nHINT: repeat the command to watch it")
}

// standbyRetryTime is how long a standby may repeat a failed clone or start before the upgrade counts as incomplete.
const standbyRetryTime = time.Minute

// standbyFailures has the time since which each failing standby has been failing.
type standbyFailures map[fsm.NodeID]time.Time

// update records which standbys fail after an upgrade has become final. It returns an error for each standby that has
// failed again after standbyRetryTime. An attempt may take any time.
func (f standbyFailures) update(st view.Status, now time.Time) error {
	s, u := st.State, st.State.Cluster.Upgrade
	if u.IsRunning() || u.Phase == fsm.UpgradeAborted {
		return nil
	}
	var errs []error
	for _, id := range s.ActiveGroups() {
		for _, n := range s.Members(id) {
			_, isSilent := st.Silence(n.ID)
			if n.ID == s.Groups[id].LastHolder || isSilent || describeFailure(n) == "" {
				delete(f, n.ID)
				continue
			}
			f[n.ID] = cmp.Or(f[n.ID], now)
			awaitsTurn := n.Report.RuleClass == decide.ClassFormerData
			if n.Report.State == fsm.StateStopped && !awaitsTurn && now.Sub(f[n.ID]) >= standbyRetryTime {
				errs = append(errs, message.Errorf("node %s has not become a standby:\nDETAIL: %s;\nHINT: remove the "+
					"cause, and run 'matriarch upgrade postgres --to %d' to watch the remaining work",
					n.Name, describeFailure(n), u.To))
			}
		}
	}
	return errlist.Join(errs...)
}

// describeFailure returns the error of a node's last clone or start, or "" if that has not failed.
func describeFailure(n fsm.Node) string {
	found := n.Report.Conditions
	return cmp.Or(found.Find(fsm.ActionFailed, fsm.ServerExited).FailureMessage(),
		found.Find(fsm.StartFails, fsm.UpgradeStalled).String())
}

// listRemainingWork returns the tasks that the cluster is still working on, and an error for those that have failed.
func listRemainingWork(st view.Status) (tasks []progress.Task, _ error) {
	s, u := st.State, st.State.Cluster.Upgrade
	add := func(n fsm.Node, activity string) {
		task := progress.Task{Name: n.Name, Stats: nodeprogress.OfReport(n.Report)}
		task.Activity = cmp.Or(task.Activity, activity)
		tasks = append(tasks, task)
	}
	var errs []error
	if !u.Failure.IsZero() {
		errs = append(errs, message.Errorf("statistics are missing:\nHINT: run ANALYZE in every database"))
	}
	for _, id := range s.ActiveGroups() {
		g := s.Groups[id]
		primary := s.Nodes[g.LastHolder]
		switch backup := g.Backups.Last; {
		case u.Awaits(primary):
			add(primary, string(u.Phase))
		case u.IsRunning() || u.Phase == fsm.UpgradeAborted && u.OfStandby:
		case !g.IsOpen() || !primary.Report.Open:
			add(primary, "waiting for a primary that accepts writes; see 'matriarch status' if this persists")
		case u.Phase == fsm.UpgradeAborted || s.Cluster.Settings.Backups.Tool == "" || len(g.UsableBackups()) > 0:
		case backup == nil && g.Former.AwaitsFirstStandby && g.Backups.Run == nil:
			add(primary, "waiting for a standby before the first backup")
		case backup == nil || backup.Interrupted() || g.Backups.Run != nil:
			add(primary, "taking a full backup")
		default:
			errs = append(errs, fmt.Errorf("%s has no backup: %s", s.Label(id), backup.Reason.String()))
		}
		if u.IsRunning() || u.Phase == fsm.UpgradeAborted {
			continue
		}
		for _, n := range s.Members(id) {
			switch _, isSilent := st.Silence(n.ID); {
			case n.ID == primary.ID || isSilent && u.OfStandby:
			case isSilent:
				errs = append(errs, fmt.Errorf("node %s is down, and is upgraded when it returns", n.Name))
			case n.Report.RuleClass == decide.ClassNeedsOperator:
				errs = append(errs, message.Errorf("node %s waits for you:\nHINT: see 'matriarch status'", n.Name))
			case n.Report.RuleClass == decide.ClassFormerData && !n.Report.Conditions.Has(fsm.ActionFailed):
				add(n, "waiting to be upgraded")
			case !n.Report.IsFollowing() || n.Report.PGVersion/10000 != u.To:
				add(n, cmp.Or(describeFailure(n), "becoming a standby"))
			case awaitsSyncStandby(s, g, n):
				add(n, "becoming synchronous")
			}
		}
	}
	return tasks, errlist.Join(errs...)
}

// awaitsSyncStandby reports whether commits do not wait for a standby yet, although n could be one.
func awaitsSyncStandby(s *fsm.State, g fsm.Group, n fsm.Node) bool {
	maySync := g.Mode != fsm.Off && !s.EffectiveTags(n).NoSync && !n.Report.Cascades && n.Report.Delay == ""
	return maySync && (g.Sync.Target().K == 0 || g.Sync.IsJoint())
}
