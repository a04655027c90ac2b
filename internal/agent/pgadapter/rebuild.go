package pgadapter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/util/message"
	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
)

// repositoryTimeout is how long a clone waits for a backup repository that hangs.
const repositoryTimeout = 10 * time.Minute

var errServerExited = message.Errorf("PostgreSQL exited:\nHINT: see PostgreSQL's log with 'matriarch logs'")

// Rebuilder creates, replaces and rewinds the local data directory. It implements agent.Rebuilder. Only one clone or
// rewind may run at a time.
type Rebuilder struct {
	server
	conf       *Configurator
	archive    Archive
	self       fsm.NodeID
	state      func() *fsm.State
	openBackup func(context.Context, fsm.Backup) (rebuild.RestoreSpec, error)

	failedBackup string                   // the label of the last backup from which a clone failed
	progress     atomic.Pointer[[2]int64] // bytes copied and total; nil unless a copy is running
	lastClone    atomic.Pointer[agent.CloneResult]
}

// InitDB creates a new data directory with initdb.
func (r *Rebuilder) InitDB(ctx context.Context) error {
	s := r.state()
	// A new group gets the coordinator's version. Before a major upgrade, a host without that version may use another.
	if err := r.pg.Host.UseVersion(s.MajorVersion(0)); err != nil && s.Cluster.UpgradedTo != 0 {
		return err
	}
	cluster := settings.ClusterParameters{Parameters: s.ParametersOf(r.self, s.RevisionOf(r.self)).Values}
	_, err := r.pg.Initializer.InitDBWith(ctx, rebuild.InitSpec{InitOptions: s.Cluster.Init, Cluster: cluster})
	return err
}

// IdentifySystem returns the system identifier and the timeline from the data directory's control file.
func (r *Rebuilder) IdentifySystem(ctx context.Context) (string, fsm.Timeline, error) {
	control, err := r.pg.Host.ControlData(ctx)
	return control.SystemID, control.LastTimeline(), err
}

// InstallRestoredCopy replaces the stopped server's data directory with the directory that a point-in-time restore has
// built. restoreID identifies that restore. The call is idempotent.
func (r *Rebuilder) InstallRestoredCopy(_ context.Context, restoreID string) error {
	return r.pg.Restorer.InstallCopy(restoreID)
}

// TrimWAL moves all WAL of timeline tl at or after the LSN fork out of pg_wal. The caller must have stopped the
// standby. If the standby has already replayed some of that WAL, TrimWAL changes nothing, and a rewind is needed
// instead.
func (r *Rebuilder) TrimWAL(ctx context.Context, tl fsm.Timeline, fork fsm.LSN) error {
	return r.pg.Rewinder.TrimWAL(ctx, tl, fork)
}

// CopyProgress returns the copied and the total bytes of the running clone or rewind. It returns zeros if neither is
// running.
func (r *Rebuilder) CopyProgress() (copied, total int64) {
	if p := r.progress.Load(); p != nil {
		return p[0], p[1]
	}
	return 0, 0
}

func (r *Rebuilder) setProgress(copied, total int64) { r.progress.Store(&[2]int64{copied, total}) }

// LastClone returns the last clone that this agent has finished, or nil.
func (r *Rebuilder) LastClone() *agent.CloneResult { return r.lastClone.Load() }

// Clone replaces the data directory with a base backup of the source member, or with a backup from the repository if
// the settings prefer that. If the repository's backup fails, Clone falls back to the member.
func (r *Rebuilder) Clone(ctx context.Context, from agent.RebuildSource, opts agent.CloneOptions) error {
	source, err := r.cloneSource(from, opts)
	if err != nil {
		return err
	}
	major := cmp.Or(r.state().Cluster.UpgradedTo, from.Node.Report.PGVersion/10000)
	if err := r.pg.Host.UseVersion(major); err != nil {
		return err
	}
	if l, err := r.pg.State.Read(); err == nil && l.Unfinished != nil && opts.Source == "" {
		source.Method.RequestedSource = l.Unfinished.RequestedSource // An earlier agent began this clone.
	}
	defer r.progress.Store(nil)
	result := agent.CloneResult{From: from.Node.Name}
	choice, backup := decide.ChooseCloneSource(decide.SourceView{
		State: r.state(), Group: from.Node.Group, Requested: source.Method.RequestedSource,
		FailedBackup: r.failedBackup,
	})
	r.log.Info("selected the source for cloning this node", "from", choice.Action, "rule", choice.Rule,
		"reason", choice.Name)
	if choice.Action == decide.SourceBackup {
		err := r.cloneFromBackup(ctx, source, backup, opts.IsOldDataRedundant)
		if err == nil {
			r.lastClone.Store(&agent.CloneResult{At: time.Now(), From: "backup " + backup.Label})
		}
		if !errors.Is(err, rebuild.ErrFromBackup) || ctx.Err() != nil || r.group().Lease.Epoch != from.Epoch {
			return err
		}
		r.log.Warn("could not restore this standby from a base backup; cloning from another node instead",
			"backup", backup.Label, "from", from.Node.Name, "error", err)
		r.failedBackup, source.Method.RequestedSource = backup.Label, decide.SourceMember
		result.Fallback = "backup " + backup.Label + " failed: " + err.Error()
	}
	if err := r.pg.Cloner.Clone(ctx, source, opts.IsOldDataRedundant, r.setProgress); err != nil {
		return err
	}
	result.At = time.Now()
	r.lastClone.Store(&result)
	return nil
}

func (r *Rebuilder) group() fsm.Group {
	s := r.state()
	return s.Groups[s.Nodes[r.self].Group]
}

func (r *Rebuilder) cloneFromBackup(ctx context.Context, source rebuild.Source, b fsm.Backup, isPrefix bool) error {
	openCtx, cancel := context.WithTimeout(ctx, repositoryTimeout)
	defer cancel()
	spec, err := r.openBackup(openCtx, b)
	if err != nil {
		return fmt.Errorf("%w: %w", rebuild.ErrFromBackup, err)
	}
	archived := func() (fsm.Archived, error) {
		g := r.group()
		if g.Lease.Epoch != source.Epoch {
			return fsm.Archived{}, errors.New("the primary has changed since this clone started")
		}
		if reason := r.state().Nodes[g.Lease.Holder].Report.ArchiveError(); reason != "" {
			return fsm.Archived{}, errors.New(reason)
		}
		return g.Archived, nil
	}
	source.Method.Backup = &rebuild.CloneBackup{Spec: spec, StallTimeout: repositoryTimeout, Archived: archived}
	return r.pg.Cloner.Clone(ctx, source, isPrefix, r.setProgress)
}

// CheckCloneSpace returns an error if a clone of the given member would not fit on the disk. It changes nothing.
func (r *Rebuilder) CheckCloneSpace(ctx context.Context, from fsm.Node, opts agent.CloneOptions) error {
	source, err := r.cloneSource(agent.RebuildSource{Node: from}, opts)
	if err != nil {
		return err
	}
	return r.pg.Cloner.CheckSpace(ctx, source)
}

// cloneSource converts the source member and the options of a clone into the argument that pgmanager's cloner takes.
func (r *Rebuilder) cloneSource(from agent.RebuildSource, opts agent.CloneOptions) (rebuild.Source, error) {
	s := r.state()
	member, memberErr := r.upstreamFor(from.Node)
	primary, primaryErr := r.upstreamFor(s.Nodes[cmp.Or(s.Groups[from.Node.Group].Lease.Holder, from.Node.ID)])
	member.Epoch, member.Lineage = from.Epoch, from.Lineage
	primary.Epoch, primary.Slot = from.Epoch, pgformat.SlotName(s.Nodes[r.self])
	method := rebuild.CloneMethod{
		Primary: &primary, RequestedSource: opts.Source, MaxRate: s.Cluster.Settings.ReplicaMaxRate,
		BeforeDelete: opts.BeforeDelete,
	}
	switch {
	case opts.OneCopy:
		method.DeletePolicy = datadir.DeleteFirst
	case opts.MayDeleteOld:
		method.DeletePolicy = datadir.DeleteIfNoRoom
	}
	return rebuild.Source{Upstream: member, Method: method}, errors.Join(memberErr, primaryErr)
}

// Rewind discards the local changes after the position fork, where the source's timeline branched off. It then starts
// the server, and waits until the server is consistent.
func (r *Rebuilder) Rewind(ctx context.Context, t agent.Topology, from agent.RebuildSource, fork fsm.LSN) error {
	up, err := r.upstreamFor(from.Node)
	if err != nil {
		return err
	}
	up.Epoch, up.Lineage = from.Epoch, from.Lineage
	defer r.progress.Store(nil)
	catchUp := func(ctx context.Context) error {
		r.progress.Store(nil)
		return r.catchUpAfterRewind(ctx, t, from.Node.ID, up)
	}
	return r.pg.Rewinder.Rewind(ctx, up, fork, catchUp, r.setProgress)
}

// catchUpAfterRewind starts a rewound server, and waits until it has replayed enough WAL to be consistent. Meanwhile
// the server streams under a special application name, so that it never counts as a synchronous standby. If this step
// fails, catchUpAfterRewind stops the server, because its data is unusable.
func (r *Rebuilder) catchUpAfterRewind(
	ctx context.Context, t agent.Topology, from fsm.NodeID, up host.Upstream,
) (err error) {
	up.AppName = "matriarch_rewound"
	up.PassFile, err = r.pg.Credentials.WriteCredential(up.Epoch, up.Security)
	if err != nil {
		return err
	}
	desired, err := r.conf.prepareSettings(t, decide.Conf{Phase: decide.Closed}) // as for an ordinary start
	if err != nil {
		return err
	}
	desired.Upstream = &up
	desired.Fetch = r.hasNoSlot()
	start := func() error {
		if _, err := r.pg.Applier.Apply(desired); err != nil {
			return err
		}
		r.conf.setWritten(decide.Conf{Phase: decide.Closed, Upstream: from, Epoch: up.Epoch}, false)
		return r.sentinel.Start(ctx)
	}
	if err := start(); err != nil {
		return err
	}
	// As with any start, the second attempt omits the settings and pg_hba.conf rules that may have caused the failure.
	err = r.awaitConsistency(ctx, up)
	if errors.Is(err, errServerExited) && start() == nil {
		err = r.awaitConsistency(ctx, up)
	}
	if err == nil {
		return nil
	}
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*immediateStopTimeout)
	defer cancel()
	return errors.Join(err, r.sentinel.Stop(stopCtx, true))
}

// hasNoSlot reports whether the primary retains no WAL for this node, so that a rewind depends on the archive.
func (r *Rebuilder) hasNoSlot() bool {
	s := r.state()
	return s.EffectiveTags(s.Nodes[r.self]).NoSlot && r.archive.CanFetchWAL()
}

// awaitConsistency waits until a rewound server accepts connections. It returns an error if the server exits, or if the
// source has removed WAL that the server needs.
func (r *Rebuilder) awaitConsistency(ctx context.Context, from host.Upstream) error {
	query := time.NewTicker(sourceQueryInterval)
	defer query.Stop()
	for {
		_, unreachable := r.observeReachable(ctx)
		if unreachable == nil {
			return nil
		}
		status, err := r.sentinel.Ping(ctx)
		if err != nil {
			return err
		}
		if status.Postmaster == 0 {
			return errServerExited
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", unreachable, ctx.Err())
		case <-query.C:
			if err := r.checkSourceHasWAL(ctx, from); err != nil {
				return err
			}
		case <-time.After(pollInterval):
		}
	}
}

// checkSourceHasWAL returns an error if the source has removed WAL that the rewound server needs to become consistent.
// A source that does not answer is not an error.
func (r *Rebuilder) checkSourceHasWAL(ctx context.Context, from host.Upstream) error {
	if r.hasNoSlot() && !r.archive.IsExhausted() {
		return nil
	}
	control, err := r.pg.Host.ControlData(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, sourceQueryTimeout)
	defer cancel()
	if hasWAL, err := pgmanager.KeepsWAL(ctx, r.pg.Sessions, from, control.MinRecoveryEnd); err == nil && !hasWAL {
		return fmt.Errorf("the source server has already removed WAL that this standby must replay (up to LSN %s)",
			control.MinRecoveryEnd)
	}
	return nil
}
