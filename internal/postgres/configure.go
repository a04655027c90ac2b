package postgres

import (
	"context"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
)

// activationTimeout is longer than a checkpoint takes on the busiest server.
const activationTimeout = time.Hour

// Configurator implements agent.Configurator.
type Configurator struct {
	server
	slots *SlotManager

	// mu also guards activation, because a change of the configuration can invalidate it.
	mu         sync.Mutex
	written    decide.Conf     // the configuration that was written last
	isInEffect bool            // The server was seen to use written.
	activation *syncActivation // nil if commits may have stopped waiting since the last activation
}

// syncActivation is a checkpoint, running or finished, after which commits wait for synchronous standbys.
type syncActivation struct {
	done chan struct{}
	err  error // valid once done is closed
}

// PrepareStart implements agent.Configurator.
func (cf *Configurator) PrepareStart(ctx context.Context, t agent.Topology, c decide.Conf) error {
	isStarting := c.Upstream != ""
	if !isStarting {
		cf.slots.copyMissingSlots(ctx, t)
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
			cf.log.Warn("could not lower PostgreSQL's limits", "error", err)
		}
	}
	if c.AsyncIfPromoted { // An operator will start the server, which needs the files that the starter prepares.
		_, err = cf.pg.Starter.Prepare(ctx)
	}
	return err
}

// Configure implements agent.Configurator.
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
	isUnchanged := cf.isInEffect && cf.written.Equal(c)
	if c.Sync.K == 0 {
		cf.activation = nil
	}
	cf.mu.Unlock()
	if isLeaving {
		err = cf.pg.Applier.ClearUpstream(ctx, settings)
	} else {
		var filesChanged bool
		if filesChanged, err = cf.pg.Applier.Apply(settings); err == nil && (filesChanged || !isUnchanged) {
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

// stopRelayingOtherEpochs keeps standbys that follow another epoch from receiving the WAL of e through this server. A
// server that refuses the agent's login is exempt, because it must follow its primary in order to be repaired.
func (cf *Configurator) stopRelayingOtherEpochs(ctx context.Context, e fsm.Epoch) error {
	if e.IsZero() || e == cf.AppliedConf().Epoch {
		return nil
	}
	if err := cf.pg.Slots.DropRelaySlots(ctx, e); err != nil && !cf.pg.Monitor.Observe(ctx).Refused {
		return err
	}
	return nil
}

// AppliedConf implements agent.Configurator.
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

// effectiveConf returns the server's configuration in the group's terms. That is the configuration written last if the
// observed values agree with it, and otherwise as much as the observed values reveal.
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
		syncNames(written) == o.SyncNames {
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

// PromiseEpoch implements agent.Configurator. The order matters: it stores the promise, removes the older credentials,
// clears primary_conninfo, and then ends the walreceiver.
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

// ActivateSyncCommit implements agent.Configurator. On a busy server the checkpoint outlasts the caller's timeout, so
// all calls share one checkpoint.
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
	if a.err = cf.pg.Server.ArmSynchronousCommit(ctx); a.err != nil {
		cf.mu.Lock()
		if cf.activation == a {
			cf.activation = nil
		}
		cf.mu.Unlock()
	}
	close(a.done)
}
