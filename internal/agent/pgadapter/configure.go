package pgadapter

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/util/dnscache"
	"matriarch/pgmanager"
)

// activationTimeout limits the checkpoint that activates synchronous commit. It is longer than a checkpoint takes on
// the busiest server.
const activationTimeout = time.Hour

// Configurator writes, reloads and verifies the configuration of the local PostgreSQL server. It implements
// agent.Configurator.
type Configurator struct {
	server
	slots *SlotManager
	names *dnscache.Cache

	runningVersion atomic.Int64 // the server_version_num of the last observation, or 0 if the server did not answer

	// mu also guards activation, because a change of the configuration can invalidate it.
	mu         sync.Mutex
	written    decide.Conf     // the configuration that was written last
	isInEffect bool            // The server was seen to use the configuration in the field written.
	activation *syncActivation // nil if commits may have stopped waiting since the last activation
}

// syncActivation tracks a CHECKPOINT command that the agent runs to activate synchronous commit. Backends wait for
// standbys only after the checkpointer process has seen a nonempty synchronous_standby_names, and a completed
// checkpoint proves that it has.
type syncActivation struct {
	done chan struct{}
	err  error // valid once done is closed
}

// PrepareStart writes the configuration files with which PostgreSQL starts as a standby. If c names an upstream server,
// the start is already in progress, so PrepareStart also signals the postmaster to reload the files.
func (cf *Configurator) PrepareStart(ctx context.Context, t agent.Topology, c decide.Conf) error {
	isStarting := c.Upstream != ""
	if !isStarting {
		cf.slots.copyMissingSlots(ctx, t)
		cf.slots.removeAbandonedSlots()
	}
	settings, err := cf.prepareSettings(t, c)
	if err != nil {
		return err
	}
	if _, err := cf.pg.Applier.Apply(settings); err != nil {
		return err
	}
	cf.setWritten(c, false)
	if isStarting {
		return cf.pg.Host.Postmaster.SignalReload()
	}
	if op := t.Group.Op; op != nil && op.Kind == fsm.Restart && op.To == t.Self {
		if err := cf.pg.Settings.LowerLimits(ctx); err != nil {
			cf.log.Warn("could not apply lowered values of parameters such as max_connections before starting "+
				"PostgreSQL", "error", err)
		}
	}
	if c.AsyncIfPromoted { // An operator will start the server, which needs the files that the starter prepares.
		_, err = cf.pg.Starter.Prepare(ctx)
	}
	return err
}

// Configure writes and reloads the configuration. If the standby must stop streaming, Configure also terminates the
// walreceiver.
func (cf *Configurator) Configure(ctx context.Context, t agent.Topology, c decide.Conf) error {
	settings, err := cf.prepareSettings(t, c)
	if err != nil {
		return err
	}
	if err := cf.stopRelayingOtherEpochs(ctx, c.Epoch); err != nil {
		return err
	}
	cf.mu.Lock()
	isLeaving := streamSource(c) == "" && (streamSource(cf.written) != "" || c.NoStream && !cf.written.NoStream)
	if cf.written.AwaitsPromotion && c.Upstream == "" && c.Phase != decide.Closed {
		isLeaving = false // The promotion has ended the walreceiver.
	}
	isUnchanged := cf.isInEffect && cf.written.Equal(c)
	if c.Sync.K == 0 {
		cf.activation = nil
	}
	cf.mu.Unlock()
	if isLeaving {
		err = cf.pg.Applier.ClearUpstream(ctx, settings)
	} else {
		var filesChanged bool
		filesChanged, err = cf.pg.Applier.Apply(settings)
		if err == nil && (filesChanged || !isUnchanged) {
			err = cf.pg.Applier.Reload(ctx)
		}
	}
	if err != nil {
		cf.setWritten(decide.Conf{}, false) // The effective configuration is unknown, and has to be observed again.
		return err
	}
	cf.setWritten(c, true)
	return nil
}

// stopRelayingOtherEpochs drops the replication slots of the cascading standbys that follow an epoch other than e. This
// keeps those standbys from receiving the WAL of epoch e through this server.
//
// A failure is ignored if this server rejects the agent's login. A standby is read-only, so the login can only be
// repaired by WAL from the primary, and an error here would keep that WAL from arriving.
func (cf *Configurator) stopRelayingOtherEpochs(ctx context.Context, e fsm.Epoch) error {
	if e.IsZero() || e == cf.AppliedConf().Epoch {
		return nil
	}
	if err := cf.pg.Slots.DropRelaySlots(ctx, e); err != nil && !cf.pg.Monitor.Observe(ctx).Refused {
		return err
	}
	return nil
}

// AppliedConf returns the configuration that was last written, provided that the running server has been observed to
// use it. Otherwise it returns the zero Conf.
func (cf *Configurator) AppliedConf() decide.Conf {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	if !cf.isInEffect {
		return decide.Conf{}
	}
	return cf.written
}

func (cf *Configurator) setWritten(c decide.Conf, isInEffect bool) {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	cf.written, cf.isInEffect = c, isInEffect
}

// effectiveConf returns the configuration that the server runs with. If the observed primary_conninfo and
// synchronous_standby_names match the last written configuration, it returns that configuration. Otherwise it returns
// only the upstream and the epoch that primary_conninfo reveals.
func (cf *Configurator) effectiveConf(t agent.Topology, o pgmanager.Observation) decide.Conf {
	cf.mu.Lock()
	written := cf.written
	cf.mu.Unlock()
	if !o.Reachable {
		return written
	}
	observed := confFromConninfo(t, o.Conninfo)
	if streamSource(observed) == streamSource(written) &&
		(observed.Upstream == "" || observed.Epoch == written.Epoch) &&
		syncNames(t, written) == o.SyncNames {
		return written
	}
	cf.mu.Lock()
	defer cf.mu.Unlock()
	if cf.written.Equal(written) {
		cf.isInEffect = false // A user has changed the settings.
	}
	if o.SyncNames == "" { // Commits have stopped waiting, so an earlier activation no longer counts.
		cf.activation = nil
	}
	observed.Phase = decide.Closed
	return observed
}

// PromiseEpoch ensures that this standby never again follows a primary of an epoch below e, much like a vote in Raft.
// It performs these steps in order: it stores e on disk, deletes the replication credentials of older epochs, clears
// primary_conninfo, and terminates the walreceiver. The order keeps a new walreceiver from reconnecting to the old
// primary. The candidate of a switchover keeps primary_conninfo if that primary has shut down cleanly.
func (cf *Configurator) PromiseEpoch(ctx context.Context, t agent.Topology, e fsm.Epoch) error {
	if err := cf.pg.State.Promise(e); err != nil {
		return err
	}
	if err := cf.pg.Credentials.DropCredentialsBelow(e); err != nil {
		return err
	}
	o, err := cf.observeReachable(ctx)
	if err != nil {
		return err
	}
	current := cf.effectiveConf(t, o)
	if current.Upstream != "" && !current.Epoch.Less(e) {
		return nil // The standby already follows the promised epoch.
	}
	if current.MayKeepUpstream(t.Group) {
		return cf.pg.Host.Postmaster.TerminateWALReceiver(ctx)
	}
	detached := current.Detached()
	settings, err := cf.prepareSettings(t, detached)
	if err != nil {
		return err
	}
	if err := cf.pg.Applier.ClearUpstream(ctx, settings); err != nil {
		return err
	}
	cf.setWritten(detached, false)
	return nil
}

// ActivateSyncCommit makes every later commit wait for the configured synchronous standbys. It runs a checkpoint,
// because backends wait only after the checkpointer has seen the new synchronous_standby_names. On a busy server the
// checkpoint can take longer than the caller's timeout, so a repeated call waits for the checkpoint in progress.
func (cf *Configurator) ActivateSyncCommit(ctx context.Context) error {
	cf.mu.Lock()
	a := cf.activation
	if a == nil {
		a = &syncActivation{done: make(chan struct{})}
		cf.activation = a
		go cf.runActivation(context.WithoutCancel(ctx), a)
	}
	cf.mu.Unlock()
	select {
	case <-a.done:
		return a.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (cf *Configurator) runActivation(ctx context.Context, a *syncActivation) {
	ctx, cancel := context.WithTimeout(ctx, activationTimeout)
	defer cancel()
	a.err = cf.pg.Server.ArmSynchronousCommit(ctx)
	if a.err != nil {
		cf.mu.Lock()
		if cf.activation == a {
			cf.activation = nil
		}
		cf.mu.Unlock()
	}
	close(a.done)
}
