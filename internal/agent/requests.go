package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// busyRetryInterval is the time between two attempts of an operator's request while a job is running.
const busyRetryInterval = 50 * time.Millisecond

var (
	errBusy          = errors.New("is in progress on this node; try again later")
	errInMaintenance = message.Errorf("maintenance mode is on;" +
		"\nHINT: do this manually, or run 'matriarch maintenance end' first")
)

// runInLoop passes f to the goroutine of the agent's main loop, which calls f with its own context. runInLoop does not
// wait for f to return.
func (a *Agent) runInLoop(ctx context.Context, name string, f func(context.Context)) error {
	select {
	case a.requests <- f:
		return nil
	case <-ctx.Done():
		return wrapError(name, ctx.Err())
	}
}

// requestJob makes the agent's main loop call newJob and start the returned job. While newJob returns errBusy,
// requestJob retries for a short time, because most jobs end quickly.
func (a *Agent) requestJob(ctx context.Context, name string, newJob func() (job, error)) error {
	retryCtx, cancel := context.WithTimeout(ctx, actionTimeout)
	defer cancel()
	result := make(chan error, 1)
	for {
		err := a.runInLoop(ctx, name, func(loopCtx context.Context) {
			j, err := newJob()
			if err == nil {
				a.jobs.start(loopCtx, j)
			}
			result <- err
		})
		if err == nil {
			err = <-result
		}
		if !errors.Is(err, errBusy) || !poll.Sleep(retryCtx, busyRetryInterval) {
			return err
		}
	}
}

// checkAcceptsRequests returns an error during maintenance and while a job is running.
func (a *Agent) checkAcceptsRequests() error {
	switch {
	case a.control.group(a.control.State()).Maintenance != nil || a.sentinel.status().InMaintenance:
		return errInMaintenance
	case a.jobs.current != nil:
		return fmt.Errorf("action %q %w", a.jobs.current.name.Phrase(), errBusy)
	}
	return nil
}

// Restart begins a clean shutdown of a standby, which the agent then starts again. It returns an error on a primary:
// the Raft leader restarts a primary, so that its clients can be paused.
func (a *Agent) Restart(ctx context.Context) error {
	return a.requestJob(ctx, "restart", func() (job, error) {
		switch status, err := a.sentinel.status(), a.checkAcceptsRequests(); {
		case err != nil:
			return job{}, err
		case status.Primary:
			return job{}, message.Errorf("the node is the primary;" +
				"\nHINT: restart it with 'matriarch restart' without --node")
		case status.Postmaster == 0:
			return job{}, errors.New("PostgreSQL is not running on this node")
		}
		a.callbacks.isRestartRequested = true
		return job{fsm.StateRestarting, priorityRoutine, noTimeout, func(ctx context.Context) error {
			if a.cfg.AwaitReadersLeft != nil { // The proxies react to the job's state.
				a.cfg.AwaitReadersLeft(ctx)
			}
			return a.stopper.stopAfterHook(ctx)
		}}, nil
	})
}

// ReinitRequest asks a standby to replace its data directory with a new clone.
type ReinitRequest struct {
	From       fsm.NodeID `json:"from,omitempty"` // If empty, replica_sources chooses a backup or the primary.
	FromBackup bool       `json:"from_backup,omitempty"`
	OneCopy    bool       `json:"one_copy,omitempty"`
}

// Options returns the options of the requested clone.
func (r ReinitRequest) Options() CloneOptions {
	opts := CloneOptions{OneCopy: r.OneCopy}
	switch {
	case r.FromBackup:
		opts.Source = decide.SourceBackup
	case r.From != "":
		opts.Source = decide.SourceMember
	}
	return opts
}

// Reinit begins to clone this standby again, and does not wait for the result. A restarted agent resumes the clone. If
// the clone fails, or an election needs the old data before the clone is complete, the server starts again on the old
// data.
func (a *Agent) Reinit(ctx context.Context, req ReinitRequest) error {
	return a.requestJob(ctx, "reinit", func() (job, error) { return a.newReinitJob(req) })
}

func (a *Agent) newReinitJob(req ReinitRequest) (job, error) {
	s := a.control.State()
	from, err := ResolveCloneSource(s, a.self, req.From)
	if err != nil {
		return job{}, err
	}
	status := a.sentinel.status()
	if err := a.checkAcceptsRequests(); err != nil {
		return job{}, err
	}
	if status.Primary {
		return job{}, message.Errorf("the node is running as a primary;\nHINT: switch over first")
	}
	local, err := a.store.Local()
	switch {
	case err != nil:
		return job{}, err
	case local.Unmanaged:
		return job{}, message.Errorf("the node runs a PostgreSQL server that Matriarch did not start;" +
			"\nHINT: stop that server first")
	}
	// The standby's WAL is a prefix of the primary's WAL in two cases: the standby streams on the current epoch's
	// timeline, or it follows the current primary and that primary has removed the next WAL that it needs.
	g := a.control.group(s)
	pg := a.observed.PG
	conf := a.observed.Conf
	opts := req.Options()
	opts.IsOldDataRedundant = decide.HasSupersededData(g, local) || conf.Epoch == g.Epoch &&
		(pg.Streaming && local.LineageOf(pg.Timeline) == g.Epoch || pg.WALRemoved && conf.Upstream != "")
	if opts.OneCopy && !opts.IsOldDataRedundant && local.HasData {
		return job{}, message.Errorf("the node is not following the primary, so its data directory may have commits " +
			"that no other node has;" +
			"\nHINT: stop Matriarch on it, move or delete the directory manually, and start Matriarch again")
	}
	if decide.HasSupersededData(g, local) {
		opts.BeforeDelete = func(ctx context.Context) error {
			if err := a.rebuilder.claimFormerData(ctx, g); !errors.Is(err, errRetry) {
				return err
			}
			return nil // The operator's request overrides another standby's claim.
		}
	}
	return job{fsm.StateCloning, priorityRoutine, noTimeout, func(ctx context.Context) error {
		if err := a.rebuilder.confirmAndStop(ctx, g.ID, g.Epoch, status.Postmaster != 0); err != nil {
			return err
		}
		return a.cfg.Rebuilder.Clone(ctx, RebuildSource{from, g.Epoch, g.TimelineEpochs()}, opts)
	}}, nil
}

// ResolveCloneSource returns the member sourceID, or the group's primary if sourceID is empty. It returns an error if
// the node targetID may not be cloned from that member now.
func ResolveCloneSource(s *fsm.State, targetID, sourceID fsm.NodeID) (fsm.Node, error) {
	group := s.Nodes[targetID].Group
	g := s.Groups[group]
	sourceID = cmp.Or(sourceID, g.Lease.Holder)
	source, ok := s.Nodes[sourceID]
	switch {
	case g.Lease.Holder == targetID && len(s.Members(g.ID)) == 1:
		return source, errors.New("the node is the primary, and has no standby from which it could be cloned")
	case g.Lease.Holder == targetID:
		return source, message.Errorf("the node is the primary;\nHINT: switch over first")
	case !mayCloneFromPrimary(s, g):
		return source, errors.New("there is no primary that accepts clients, so this node may have the last copy of " +
			"the data")
	case !ok || source.Group != group:
		return source, errors.New("the source node is neither the primary nor a standby of the same primary")
	case sourceID == targetID:
		return source, errors.New("a node cannot be cloned from itself")
	case sourceID != g.Lease.Holder && !source.Report.StreamsIn(g.Epoch):
		return source, message.Errorf("%s is not streaming from the primary;\nHINT: choose another source", source.Name)
	}
	return source, nil
}
