package majorupgrade

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/backup/backupjob"
	"matriarch/internal/local/env"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/convert"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
	"matriarch/transport/rpc"
)

// standbyTimeout is how long a stopped primary looks for a standby that has its shutdown checkpoint.
const standbyTimeout = 5 * time.Second

// Job does one node's work in a major upgrade. It implements agent.Converter.
type Job struct {
	Env       *env.Env
	PG        *pgmanager.Instance
	Converter *convert.Converter
	Citus     *citus.Pool // nil without Citus
	Backups   *backupjob.Runner

	isResuming atomic.Bool // resumeClients is running.
}

// NewJob returns the node's Job.
func NewJob(e *env.Env, pg *pgmanager.Instance, pool *citus.Pool, backups *backupjob.Runner) *Job {
	return &Job{Env: e, PG: pg, Citus: pool, Backups: backups, Converter: &convert.Converter{
		Host: pg.Host, State: pg.State, Sessions: pg.Sessions, Data: pg.Data, Files: pg.Settings,
	}}
}

// HandleCalls registers the handlers of Check, ReadDelta and Unregister.
func (j *Job) HandleCalls() {
	Check.Handle(j.Env.Router, j.check)
	ReadDelta.Handle(j.Env.Router, func(_ context.Context, offset int64) ([]byte, error) {
		return j.Converter.ReadDelta(offset)
	})
	Unregister.Handle(j.Env.Router, rpc.NoAnswer(func(_ context.Context, major int) error {
		return j.Converter.Unregister(major)
	}))
}

func (j *Job) check(ctx context.Context, req CheckRequest) (res CheckResult, _ error) {
	if s := j.Env.State(); j.Env.IsPrimary(s) {
		res.Findings = j.Converter.CheckData(ctx, req.UpgradeOptions)
		local := host.Upstream{Host: j.PG.Host.SocketDir, Port: j.PG.Host.Port}
		source, err := rebuild.InspectSource(ctx, j.PG.Sessions, local)
		res.Object(err)
		res.Footprint = source.Footprint
		req.Libraries, req.Footprint = res.Libraries, res.Footprint
		if j.Citus != nil && j.Env.Group() == 0 {
			res.Object(j.checkNoShardMoves(ctx, s))
		}
	}
	j.checkStandby(ctx, req, &res)
	// A standby is cloned if it cannot be relinked, and the primary after an abort.
	policy := datadir.KeepOld
	if req.OneCopy {
		policy = datadir.DeleteIfNoRoom
	}
	layout, err := j.PG.Data.PlanClone(ctx, req.Footprint, policy)
	if err == nil {
		_, err = j.PG.Data.CheckFits(layout)
	}
	res.Object(err)
	if linkErr := j.PG.Data.CheckLinksLeadOutside(); linkErr != nil && err == nil { // Only a clone applies the map.
		res.Object(fmt.Errorf("the node must first be cloned as a standby: %w", linkErr))
	}
	res.DeletesOld = layout.DeletesOld
	if j.Env.State().Cluster.Settings.Backups.Tool == fsm.PgBackRest {
		res.Object(backup.CheckPgBackRestSupports(ctx, j.PG.Host, req.To))
	}
	// A missing package comes first, because it causes other objections.
	installation := j.Converter.CheckInstallation(ctx, req.To, req.Libraries)
	j.Converter.WarnOfNodeFiles(&installation, j.Env.Config.ListCredentialFiles())
	res.Objections = append(installation.Objections, res.Objections...)
	res.Parts = append(installation.Parts, res.Parts...)
	res.Warnings = append(installation.Warnings, res.Warnings...)
	return res, nil
}

func (j *Job) checkNoShardMoves(ctx context.Context, s *fsm.State) error {
	wants, err := plan.WantAll(s)
	for _, want := range wants {
		moves, movesErr := j.Citus.Admin.MovesRunning(ctx, want)
		if len(moves) > 0 {
			return fmt.Errorf("shards are moving: %s", plan.JoinFindings(moves))
		}
		err = errors.Join(err, movesErr)
	}
	return err
}

// Run does the work of the phases in which PostgreSQL runs, until ctx ends.
func (j *Job) Run(ctx context.Context) error {
	if err := j.Env.CatchUp(ctx); err != nil {
		return err
	}
	if s := j.Env.State(); !s.Cluster.Upgrade.IsRunning() && s.Groups[j.Env.Group()].Former.MayRelink {
		if err := j.Converter.DiscardInterruptedRelink(ctx); err != nil {
			j.Env.Log.Warn("could not remove the files of an interrupted relink", "error", err)
		}
	}
	var cleanedUpID, removedDeltaID string
	var unregisteredAt time.Time
	return j.Env.Changes.Run(ctx, func() time.Duration {
		s := j.Env.State()
		u := s.Cluster.Upgrade
		j.startResuming(ctx, u)
		var err error
		major := s.Nodes[j.Env.Self.NodeID].Report.PGVersion / 10000
		switch lead := j.Env.Leading.Load(); {
		case u.Phase == fsm.UpgradePreparing && u.Awaits(s.Nodes[j.Env.Self.NodeID]):
			err = j.runPhase(ctx, u, j.prepare)
		case u.Phase == fsm.UpgradePausing && lead != nil:
			err = j.pauseUntilStopped(ctx, u, lead.Term())
		case u.AwaitsStatistics(j.Env.Group()) && j.Env.IsPrimary(s) && servesClients(s, j.Env.Group()):
			err = j.runPhase(ctx, u, func(ctx context.Context, _ *fsm.UpgradeAdvance) error {
				return j.Converter.Analyze(ctx)
			})
		case !u.IsRunning() && u.ID != cleanedUpID && s.Groups[j.Env.Group()].IsOpen():
			// Until the group has a primary again, the new directory may be its only usable copy.
			cleanedUpID = u.ID
			err = j.Converter.DiscardUnused(ctx, s.Groups[j.Env.Group()].SystemID)
		case j.awaitsRelink(s):
			err = j.createRestartpoint(ctx)
		case u.ID != removedDeltaID && isDeltaObsolete(s, j.Env.Group()):
			removedDeltaID = u.ID
			err = j.Converter.RemoveDelta()
		case u.AwaitsResume: // A failed attempt to resume the clients changes no state, and must be repeated.
		case major == 0 || s.Groups[j.Env.Group()].Former.SystemID == "":
			return poll.UntilNotified
		case time.Since(unregisteredAt) < time.Minute:
			return time.Minute - time.Since(unregisteredAt)
		default:
			// A host may have joined later, and configuration management may have restored Debian's file.
			unregisteredAt = time.Now()
			err = j.Converter.Unregister(major)
		}
		if err != nil && ctx.Err() == nil {
			j.Env.Log.Warn("could not complete a step of the major upgrade", "phase", u.Phase, "error", err)
			poll.Sleep(ctx, time.Second)
		}
		return time.Second
	})
}

// servesClients reports whether the group's primary has been probed as a client since its promotion, and the
// proxies' clients may return. Until then, Run must stay free to resume them.
func servesClients(s *fsm.State, id fsm.GroupID) bool {
	primary, isOpen := s.Primary(id)
	return isOpen && primary.Report.Clients.Epoch == s.Groups[id].Epoch && !s.Cluster.Upgrade.AwaitsResume
}

// runPhase calls work, and reports its result. It cancels the work if the upgrade leaves its current phase.
// Interrupted work has no result, so Run repeats it.
func (j *Job) runPhase(
	ctx context.Context, u fsm.MajorUpgrade, work func(context.Context, *fsm.UpgradeAdvance) error,
) error {
	workCtx, cancel := poll.While(ctx, func() bool {
		now := j.Env.State().Cluster.Upgrade
		return now.ID == u.ID && now.Phase == u.Phase
	})
	defer cancel()
	advance := fsm.UpgradeAdvance{ID: u.ID, Phase: u.Phase, Group: j.Env.Group()}
	err := work(workCtx, &advance)
	var report fsm.Command = advance
	switch {
	case workCtx.Err() != nil || errors.Is(err, convert.ErrInterrupted):
		return err
	case err != nil:
		why := fsm.ReasonAbout.With(j.Env.Self.Name, fsm.Quote(err.Error()))
		report = fsm.UpgradeFail{
			ID: u.ID, Reason: why, InAnalyze: u.Phase == fsm.UpgradeAnalyzing, Group: j.Env.Group(),
		}
	}
	if _, err := j.Env.Consensus.Submit(ctx, report); err != nil {
		return err
	}
	_, err = j.Env.Consensus.Read(ctx) // A stale state would cause the work to be repeated.
	return err
}

// prepare does all work that needs no outage.
func (j *Job) prepare(ctx context.Context, report *fsm.UpgradeAdvance) (err error) {
	u := j.Env.State().Cluster.Upgrade
	options := j.Env.GroupState().Former.InitDB
	if !u.OfStandby {
		options, err = j.Converter.ReadInitOptions(ctx, u.To)
		if err != nil {
			return err
		}
	}
	dir, systemID, err := j.Converter.Prepare(ctx, u.To, options)
	report.Target = fsm.NewCluster{SystemID: systemID, InitDB: options}
	if err != nil || u.OfStandby { // A group without a primary must not depend on the repository.
		return err
	}
	if err := j.Backups.PrepareUpgrade(ctx, u.RepositoryPrefix(), dir); err != nil {
		return err
	}
	if err := errors.Join(j.Converter.FindObstacles(ctx, u.UpgradeOptions)...); err != nil {
		return err
	}
	return j.PG.Checkpointer.PrepareShutdown(ctx)
}

// DrainSlots implements agent.Converter.
func (j *Job) DrainSlots(ctx context.Context, s *fsm.State) {
	j.Converter.DrainSlots(ctx, s.Groups[j.Env.Group()].Slots)
}

// VerifyStop returns an error unless the primary has stopped cleanly, and a standby that can be elected has all its
// WAL. A standby that converts its own data must have all WAL of the old version itself.
func (j *Job) VerifyStop(ctx context.Context, s *fsm.State) error {
	g := s.Groups[j.Env.Group()]
	if s.Cluster.Upgrade.OfStandby {
		return j.verifyFormerData(ctx, g.Former)
	}
	if err := j.Converter.VerifyShutdown(ctx, s.Cluster.Upgrade.UpgradeOptions); err != nil {
		return err
	}
	// The reports are used, because reading a standby's WAL would take longer the more the cluster has written.
	ctx, cancel := context.WithTimeout(ctx, standbyTimeout)
	defer cancel()
	err := poll.Until(ctx, pausedInterval, func() (bool, error) {
		return slices.ContainsFunc(j.Env.State().ElectableStandbys(g), func(n fsm.Node) bool {
			flushed := n.Report.Flushed
			return g.Shutdown.IsContainedIn(flushed.Timeline, flushed.Epoch, flushed.LSN)
		}), nil
	})
	if err != nil {
		return errors.New("no standby that could take over has received the shutdown checkpoint")
	}
	return nil
}

// verifyFormerData returns an error unless a crash recovery of the data directory would reach the old version's
// shutdown checkpoint. Such a recovery stays on the timeline that the control file names.
func (j *Job) verifyFormerData(ctx context.Context, former fsm.FormerData) error {
	old, err := j.PG.Host.WithVersion(j.PG.Host.ReadMajorVersion(j.PG.Host.DataDir))
	if err != nil {
		return err
	}
	control, controlErr := old.ControlData(ctx)
	wal, walErr := (&pgwal.Dir{Host: old, State: j.PG.State}).Summarize(ctx)
	local, localErr := j.PG.State.Read()
	if err := errors.Join(controlErr, walErr, localErr); err != nil {
		return err
	}
	timeline := control.LastTimeline()
	if wal.SystemID != former.SystemID || !former.Shutdown.IsContainedIn(timeline, local.Lineage[timeline], wal.End) {
		return message.Errorf("the data directory does not have all writes from before the upgrade:" +
			"\nHINT: choose another standby")
	}
	return nil
}

// Convert implements agent.Converter.
func (j *Job) Convert(ctx context.Context, u fsm.MajorUpgrade) error {
	g := j.Env.GroupState()
	shutdown := g.Shutdown
	if u.OfStandby {
		shutdown = g.Former.Shutdown
	}
	return j.Converter.Convert(ctx, u.UpgradeOptions, u.Groups[g.ID].Target.SystemID, shutdown)
}

// Install implements agent.Converter.
func (j *Job) Install(_ context.Context, lineage map[fsm.Timeline]fsm.Epoch) error {
	return j.Converter.Install(lineage)
}
