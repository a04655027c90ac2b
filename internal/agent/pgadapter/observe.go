package pgadapter

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/agent/forecast"
	"matriarch/internal/util/message"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// Observer gathers the facts about the local PostgreSQL server on which the agent bases its decisions. It implements
// agent.Observer.
type Observer struct {
	server
	archive  Archive
	conf     *Configurator
	slots    *SlotManager
	access   *AccessKeeper
	stall    stallDetector
	slowDisk slowDiskDetector
	trimmer  walTrimmer
	commits  commitVerifier
	forecast *forecast.Sampler
	walEnd   atomic.Pointer[cachedWALEnd]
	identity atomic.Pointer[host.DataIdentity] // from the last successful read of the data directory
	setAside atomic.Pointer[[]string]          // the last result of listSetAsidePaths

	subscriptions *SubscriptionKeeper
	indexes       *IndexRebuilder
	host          *HostKeeper
	connections   connectionWatch
}

// identifyData identifies the data directory. A directory that was intact keeps its identity while a shortage of
// resources prevents the check, so that the shortage does not change any decision.
func (ob *Observer) identifyData() (host.DataIdentity, error) {
	data, err := ob.pg.Host.IdentifyData()
	if err == nil {
		ob.identity.Store(&data)
	} else if last := ob.identity.Load(); last != nil && last.SystemID != "" && last.Damage == nil {
		return *last, nil
	}
	return data, err
}

// Local returns the facts that the node has stored on its own disk, and the state of its data directory. It does not
// connect to PostgreSQL.
func (ob *Observer) Local() (decide.Local, error) {
	l, err := ob.pg.State.Read()
	if err != nil {
		return decide.Local{}, err
	}
	data, err := ob.identifyData()
	if err != nil {
		return decide.Local{}, err
	}
	local := decide.Local{
		HasData: data.SystemID != "" || data.Damage != nil, SystemID: data.SystemID, Promise: l.Promise,
		Lineage: l.Lineage, Pledge: l.Pledge, MaintenanceNumber: l.MaintenanceIndex, IsOlderCopy: l.IsOlderCopy,
		StoppedAsPrimary: ob.pg.Unlogged.StoppedAsPrimary(),
	}
	var volumeErr error
	if !local.HasData {
		volumeErr = ob.pg.Data.CheckSameVolume(l)
	}
	if volumeErr != nil {
		local.HasData = true
		local.Damage = volumeErr.Error()
	} else if l.Unfinished != nil && l.Unfinished.OldDataIntact {
		local.CloneInterrupted = true
	} else if l.Unfinished != nil {
		local.Unfinished = "unfinished " + l.Unfinished.Kind
		local.ConvertingTo = l.Unfinished.ConvertingTo
		local.RewindFailed = l.Unfinished.Kind == "rewind"
		p := l.Unfinished.Rewind
		local.PendingRewind = decide.PendingRewind{Epoch: p.Epoch, Fork: p.Fork, NeedsOnlyReplay: p.NeedsOnlyReplay}
		if l.Unfinished.Error != "" {
			local.Unfinished += " (" + l.Unfinished.Error + ")"
		}
	}
	if data.Damage != nil && local.Unfinished == "" {
		local.Damage = "the data directory is damaged: " + data.Damage.Error()
		if errors.Is(data.Damage, fs.ErrPermission) {
			local.Damage = data.Damage.Error()
		}
	}
	if pid, ok := ob.pg.Host.Postmaster.Running(); ok && pid != ob.sentinel.Status().Postmaster {
		local.Unmanaged = true
		local.Frozen = isFrozen(pid)
		local.Writable = !ob.pg.Host.HasStandbySignal()
	}
	return local, nil
}

// Observe queries the running server for its role, WAL positions, walsenders, slots and effective configuration.
func (ob *Observer) Observe(ctx context.Context, t agent.Topology) agent.Observation {
	ob.pg.Access.SetDatabases(t.Databases)
	o := ob.pg.Monitor.ObserveChanges(ctx)
	ob.conf.runningVersion.Store(int64(o.Version))
	setAside := ob.listSetAsidePaths(o)
	out := agent.Observation{
		PG: decide.Postgres{
			Reachable: o.Reachable, UnreachableReason: o.Reason, RefusesLogins: o.Refused, InRecovery: o.InRecovery,
			Timeline: o.Timeline, LSN: o.CurrentLSN,
		},
		Conf: ob.conf.effectiveConf(t, o), ReceiveLSN: o.ReceiveLSN, Version: int(o.Version),
		PendingRestart: o.PendingRestart, IsPendingStale: o.Stale, LowersLimits: o.LowersLimits,
		RaisesLimits: o.RaisesLimits, SetAsidePaths: setAside, Conditions: o.Conditions, HasStarted: o.HasStarted,
	}
	out.Conditions.Add(ob.access.checkLogin(o), pgformat.FindExposure(o.Rules, t.Self, t.Proxies))
	out.Conditions.Add(ob.pg.Logins.Condition())
	out.Conditions.Add(checkReplicationLimits(ob.pg.Host.Config, t)...)
	if len(setAside) > 0 && ob.pg.Data.IsSetAsideLimitReached() {
		out.Conditions.Add(fsm.AsideLimitReached.With())
	}
	ob.subscriptions.notify(t.Group, out.Conf, o)
	ob.indexes.notify(t.Group, out.Conf, o)
	ob.host.notify(t.Group, out.Conf, o)
	ob.trimmer.notify(ctx, t.Group, o)
	out.Conditions.Add(ob.host.Faults()...)
	if !o.Reachable {
		return out
	}
	out.Slots = translateSlots(o.Slots)
	out.Flushed = o.Flushed
	out.SyncResets = o.SyncResets
	out.Sessions = agent.Sessions(o.Sessions)
	out.Conditions.Add(ob.connections.check(out.Sessions))
	ob.forecast.Refresh(ctx)
	if sample := ob.forecast.Latest(); sample != nil {
		out.Conditions.Add(sample.CheckSlots(out.Slots)...)
		if !o.InRecovery { // The ages are the same on every member, and only the primary can vacuum.
			out.Conditions.Add(sample.CheckWraparound()...)
		}
	}
	if o.InRecovery {
		ob.addStandbyFacts(ctx, t, o, &out)
		return out
	}
	if slices.ContainsFunc(t.Members, isTryingToStream) {
		ob.pg.Logins.MakeRoomForStandbys(ctx, o)
	}
	archived, failing := ob.archive.Report()
	out.Archived, out.IsReadOnly = archived, o.ReadOnly.AppliesToAll(t.Databases)
	out.PG.Senders = memberSenders(t, o)
	out.SenderPIDs, out.ConsumerPIDs = listSenderPIDs(t, o)
	out.OldestWaitingCommit, out.Inserted = o.OldestWaitingCommit, o.InsertLSN
	out.PG.SyncOverridden = !matchesSyncSet(o.SyncNames, t) && !hasStandbyConf(t, o)
	out.FalseStandby = ob.findFalseStandby(ctx, t, o)
	out.PG.SlotsOutdated = memberSlotsDiffer(withRetentionSlot(t, memberSlots(t)), o)
	out.Conditions.Add(decide.CheckPrimarySlots(ob.slots.slotViewForReport(t, o), pgformat.SlotPrefix)...)
	out.Conditions.Add(checkSubscriptions(t, o), checkRestoredPrepared(t.Group, o), failing)
	return out
}

// listSetAsidePaths reads the directories only with a full observation. Nothing is set aside while the server rests.
func (ob *Observer) listSetAsidePaths(o pgmanager.Observation) []string {
	if last := ob.setAside.Load(); last != nil && o.IsRepeated {
		return *last
	}
	paths := ob.pg.Data.ListSetAsidePaths()
	ob.setAside.Store(&paths)
	return paths
}

func isTryingToStream(n fsm.Node) bool {
	return n.Report.Role == fsm.RoleStandby && n.Report.State == fsm.StateRunning
}

// ProbeAsClient uses one database of the local primary as an application would. It is a health.ClientProbeFunc.
func (ob *Observer) ProbeAsClient(
	ctx context.Context, database string, commits bool, onStep func(fsm.ProbeStep),
) fsm.ProbeFailure {
	return ob.pg.ClientProbe.Run(ctx, database, commits, pgformat.Security(ob.linkSecurity()), onStep)
}

func (ob *Observer) addStandbyFacts(
	ctx context.Context, t agent.Topology, o pgmanager.Observation, out *agent.Observation,
) {
	pg := &out.PG
	pg.LSN = o.ReplayLSN
	pg.ReplayComplete = o.Settled && o.Receiver == nil
	pg.Streaming = isStreaming(o) && !isStillFetching(o, out.Conf)
	pg.ReplayObstacle = o.ReplayWaits
	pg.Delayed = o.ReplayDelay != ""
	out.ApplyDelay = o.ReplayDelay
	out.Replay = agent.Replay{Paused: o.ReplayPaused, At: o.Replayed}
	pg.SlotsOutdated = memberSlotsDiffer(withRetentionSlot(t, relaySlots(t)), o)
	if pg.Delayed && out.Conf.Upstream == "" && o.Receiver == nil {
		pg.EndTimeline, pg.End = ob.findDelayedWALEnd(t.Group.Epoch, o)
	}
	if o.Receiver != nil {
		ob.observeReceiver(t.Group, o, out)
	}
	pg.CopySlots = ob.slots.needsRestart(t)
	out.Conditions.Add(ob.slots.checkSlotCopies(t, o))
	out.Conditions.Add(decide.CheckStandbySlots(ob.slots.slotViewForReport(t, o), pgformat.SlotPrefix)...)
	if o.ReplayPaused { // PostgreSQL pauses replay if a limit such as max_connections is lower than on the primary.
		var err error
		pg.LimitsTooLow, err = ob.pg.Settings.LimitsTooLow(ctx)
		if err != nil {
			ob.log.Warn("could not determine why WAL replay is paused", "error", err)
		}
	}
	pg.WALRemoved, pg.Stuck, pg.UpstreamRefusal = ob.stall.diagnose(ctx, t, out.Conf, o)
	pg.AbandonedTimeline = ob.stall.findAbandonedTimeline(t.Group.LastPromotion().Timeline, o)
	pg.HasArchive, pg.ArchiveMissesWAL = ob.archive.CanFetchWAL(), ob.archive.IsMissingWAL(o.Position)
}

// isStreaming reports whether a standby receives WAL. If the local WAL ends in a torn record, the walreceiver reports
// "streaming" although it receives nothing.
func isStreaming(o pgmanager.Observation) bool {
	return o.Receiver != nil && o.Receiver.Status == "streaming" && !o.Torn
}

// isStillFetching reports whether a standby that fetches WAL from the archive has received nothing from its upstream. A
// walreceiver already reports "streaming" while it waits for a refusal, which over a slow link is most of the time.
func isStillFetching(o pgmanager.Observation, c decide.Conf) bool {
	const refusalTimeout = 4 * time.Second // An idle upstream accepts a walreceiver without sending a message.
	return c.FetchFromArchive && (o.Receiver == nil || !o.Receiver.HasMessage && o.Receiver.LastMsgAge < refusalTimeout)
}

// cachedWALEnd is the cached end position of the WAL on a standby that has no upstream server. The entry is valid until
// the server restarts, the server receives more WAL, or the epoch changes.
type cachedWALEnd struct {
	started  time.Time
	received fsm.LSN
	epoch    fsm.Epoch
	timeline fsm.Timeline
	lsn      fsm.LSN
}

// findDelayedWALEnd reads pg_wal, and returns the timeline and the LSN at which the WAL on disk ends. It is meant for a
// delayed standby (recovery_min_apply_delay) without an upstream server, whose replay position may be far behind that
// end. It returns zeros if the end cannot be determined.
func (ob *Observer) findDelayedWALEnd(e fsm.Epoch, o pgmanager.Observation) (fsm.Timeline, fsm.LSN) {
	c := ob.walEnd.Load()
	if c != nil && c.started.Equal(o.PostmasterStart) && c.received == o.ReceiveLSN && c.epoch == e {
		return c.timeline, c.lsn
	}
	tl, lsn, err := ob.pg.WAL.FindEnd(o.WALProgress())
	if err != nil {
		ob.log.Warn("could not determine the last WAL position received by this delayed standby", "error", err)
		return 0, 0
	}
	ob.walEnd.Store(&cachedWALEnd{o.PostmasterStart, o.ReceiveLSN, e, tl, lsn})
	return tl, lsn
}

// checkSubscriptions returns a condition if an operator has given subscriptions synchronous_commit=local. Their apply
// workers acknowledge changes that exist only on this server, so a failover can lose those changes.
func checkSubscriptions(t agent.Topology, o pgmanager.Observation) fsm.Condition {
	if t.Group.Mode == fsm.Off || len(o.AsyncSubscriptions) == 0 {
		return fsm.Condition{}
	}
	return fsm.SubscriptionsAsync.With(message.List(o.AsyncSubscriptions))
}

// checkRestoredPrepared returns a condition while the primary has a prepared transaction that the group's last restore
// brought back. The client of such a transaction has usually finished it after the restore's target time, and will not
// do so again.
func checkRestoredPrepared(g fsm.Group, o pgmanager.Observation) fsm.Condition {
	if len(g.PastRestores) == 0 || o.OldestPrepared == nil {
		return fsm.Condition{}
	}
	last := g.PastRestores[len(g.PastRestores)-1]
	if last.Fork == nil || last.Fork.Prepared == 0 || !o.OldestPrepared.Before(last.From) {
		return fsm.Condition{}
	}
	return fsm.PreparedRestored.With(last.Fork.Prepared)
}

// memberSenders returns, for every other member of the group, whether it streams from this primary and how far it lags.
func memberSenders(t agent.Topology, o pgmanager.Observation) []decide.Sender {
	var senders []decide.Sender
	for _, n := range t.Members {
		if n.ID == t.Self {
			continue
		}
		s := decide.Sender{Node: n.ID}
		if found, ok := findSender(n, t.Group.Epoch, o); ok {
			s.Streaming, s.CatchingUp = found.State == "streaming", found.State == "catchup"
			s.Lag = int64(o.CurrentLSN) - int64(found.FlushLSN)
			s.Flush, s.Replay = found.FlushLSN, found.ReplayLSN
		}
		if inherited := t.Group.InheritedSync; inherited != nil && inherited.Names[n.ID] != "" {
			s.UsesPatroniName = slices.ContainsFunc(o.Senders, func(sender pgmanager.Sender) bool {
				return sender.AppName == inherited.Names[n.ID]
			})
		}
		senders = append(senders, s)
	}
	return senders
}

// listSenderPIDs returns the PIDs of the walsenders that use the slot of a member, and those of the others.
func listSenderPIDs(t agent.Topology, o pgmanager.Observation) (members map[fsm.NodeID]int, consumers []int) {
	members = map[fsm.NodeID]int{}
	for _, s := range o.Senders {
		ownsSlot := func(n fsm.Node) bool { return s.SlotName == pgformat.SlotName(n) }
		if i := slices.IndexFunc(t.Members, ownsSlot); i >= 0 {
			members[t.Members[i].ID] = s.PID
		} else {
			consumers = append(consumers, s.PID)
		}
	}
	return members, consumers
}

// findSender returns the walsender that sends WAL to the member n. The walsender must have the member's application
// name for epoch e, and use the member's slot. Only one walsender can use a slot, so no member counts twice.
func findSender(n fsm.Node, e fsm.Epoch, o pgmanager.Observation) (pgmanager.Sender, bool) {
	app, slot := pgformat.AppName(n, e), pgformat.SlotName(n)
	for _, s := range o.Senders {
		if s.AppName == app && s.SlotName == slot && (s.State == "streaming" || s.State == "catchup") {
			return s, true
		}
	}
	return pgmanager.Sender{}, false
}

// SummarizeWAL returns this node's timeline history and the end position of its WAL. Before maintenance mode is turned
// off, the summaries of all members are compared with each other. The server may be running or stopped.
func (ob *Observer) SummarizeWAL(ctx context.Context) (decide.WALSummary, error) {
	local, err := ob.Local()
	if err != nil || !local.HasData || local.Unfinished != "" {
		return decide.WALSummary{}, err
	}
	if local.Damage != "" { // Unlike a member without data, this member may have commits that no other member has.
		return decide.WALSummary{}, errors.New(local.Damage)
	}
	control, err := ob.pg.Host.ControlData(ctx)
	if err != nil {
		return decide.WALSummary{}, err
	}
	if err := ob.pg.WAL.CompleteFirstSegment(control.SegmentSize); err != nil {
		return decide.WALSummary{}, err
	}
	wal, err := ob.pg.WAL.Summarize(ctx)
	if err != nil {
		return decide.WALSummary{}, err
	}
	_, isRunning := ob.pg.Host.Postmaster.Running()
	isStandby := ob.pg.Host.HasStandbySignal()
	s := decide.WALSummary{
		SystemID: wal.SystemID, Timeline: wal.History.TimelineAt(wal.End), End: wal.End, LastCommit: wal.LastCommit,
		Extent: wal.Extent, IsOlderCopy: local.IsOlderCopy,
		IsWritable: isRunning && !isStandby, IsStandby: isStandby,
	}
	s.Lineage = local.LineageOf(s.Timeline)
	for _, e := range wal.History.Entries {
		if e.End < wal.End {
			s.Forks = append(s.Forks, decide.TimelineEnd{Timeline: e.Timeline, LSN: e.End})
		}
	}
	return s, nil
}
