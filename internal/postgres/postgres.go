package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/serverconfig"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// Postgres implements agent.Postgres on a pgmanager.Instance.
type Postgres struct {
	m        *pgmanager.Instance
	cfg      host.Config
	security func() fsm.LinkSecurity // how a link to another server proves itself now
	sentinel *Sentinel
	log      *slog.Logger

	mu      sync.Mutex
	applied decide.Conf // what Configure wrote last
	loaded  bool        // and the server was seen to go by it
	armed   *arming     // the checkpoint after which commits wait; nil: none since they last did not
	gap     stall
	end     atomic.Pointer[walEnd]
	slots   slotBox
	access  atomic.Pointer[fsm.Condition] // what Tend last found wrong with access to the server
	archive Archive
	clones
}

// Archive is what the agent's archiver knows.
type Archive interface {
	// Report is what the archive has of a primary's log, and what keeps it from having more, in words.
	Report() (at fsm.Archived, failing fsm.Condition)
	// Gives reports whether standbys can ask it for log.
	Gives() bool
	// Lacks reports whether a standby did so in vain.
	Lacks(at fsm.LSN) bool
}

// NewPostgres wraps a manager, whose server the sentinel is parent of. security tells how links prove themselves.
func NewPostgres(m *pgmanager.Instance, cfg host.Config, sentinel *Sentinel, archive Archive, sources Sources, security func() fsm.LinkSecurity, log *slog.Logger) *Postgres {
	return &Postgres{m: m, cfg: cfg, sentinel: sentinel, archive: archive, clones: clones{sources: sources}, security: security, log: log}
}

// Local implements agent.Postgres.
func (p *Postgres) Local() (decide.Local, error) {
	l, err := p.m.State.Read()
	if err != nil {
		return decide.Local{}, err
	}
	d := decide.Local{HasData: p.m.Host.HasData(), Promise: l.Promise, Lineage: l.Lineage, Pledge: l.Pledge, Free: l.MaintenanceIndex, Older: l.IsOlderCopy}
	d.StoppedAsPrimary = p.m.Unlogged.StoppedAsPrimary()
	if l.Unfinished != nil && l.Unfinished.OldDataIntact {
		d.Reclone = true
	} else if l.Unfinished != nil {
		d.Unfinished, d.RewindFailed = "unfinished "+l.Unfinished.Kind, l.Unfinished.Kind == "rewind"
		if l.Unfinished.Error != "" {
			d.Unfinished += " (" + l.Unfinished.Error + ")"
		}
	}
	if d.HasData {
		if d.SystemID, err = p.m.Host.ReadSystemID(); err != nil {
			return d, err
		}
	}
	if pid, ok := p.m.Host.Postmaster.Running(); ok && pid != p.sentinel.Status().Postmaster {
		d.Unmanaged, d.Frozen, d.Writable = true, frozen(pid), !p.m.Host.HasStandbySignal()
	}
	return d, nil
}

// PrepareStart implements agent.Postgres.
func (p *Postgres) PrepareStart(ctx context.Context, r agent.Topology, c decide.Conf) error {
	starting := c.Upstream != ""
	if !starting {
		p.copySlots(ctx, r)
	}
	w, err := p.wanted(r, c)
	if err != nil {
		return err
	}
	if _, err := p.m.Applier.Apply(w); err != nil {
		return err
	}
	p.remember(c)
	if starting {
		return p.m.Host.Postmaster.SignalReload()
	}
	if op := r.Group.Op; op != nil && op.Kind == fsm.Restart && op.To == r.Self {
		if err := p.m.Settings.LowerLimits(ctx); err != nil {
			p.log.Warn("could not lower PostgreSQL's limits", "error", err)
		}
	}
	if c.Alone { // a person starts it, without the command that this makes
		if _, err := p.m.Starter.Prepare(ctx); err != nil {
			return err
		}
	}
	return nil
}

// RepairRoles implements agent.Postgres.
func (p *Postgres) RepairRoles(ctx context.Context) error { return p.m.Roles.Repair(ctx) }

// Configure implements agent.Postgres.
func (p *Postgres) Configure(ctx context.Context, r agent.Topology, c decide.Conf) error {
	w, err := p.wanted(r, c)
	if err != nil {
		return err
	}
	if err := p.endRelaying(ctx, c.Epoch); err != nil {
		return err
	}
	p.mu.Lock()
	leaving := streamSource(c) == "" && (streamSource(p.applied) != "" || c.NoStream && !p.applied.NoStream)
	same := p.loaded && p.applied.Equal(c)
	if c.Sync.K == 0 {
		p.armed = nil
	}
	p.mu.Unlock()
	if leaving {
		err = p.m.Applier.ClearUpstream(ctx, w)
	} else {
		var changed bool
		if changed, err = p.m.Applier.Apply(w); err == nil && (changed || !same) {
			err = p.m.Applier.Reload(ctx)
		}
	}
	if err != nil {
		p.remember(decide.Conf{}) // whatever it is set to now must be looked at again
		return err
	}
	p.remember(c)
	p.mu.Lock()
	p.loaded = true
	p.mu.Unlock()
	return nil
}

// AppliedConf implements agent.Postgres.
func (p *Postgres) AppliedConf() decide.Conf {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.loaded {
		return decide.Conf{}
	}
	return p.applied
}

func (p *Postgres) remember(c decide.Conf) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.applied, p.loaded = c, false
}

// wanted translates into PostgreSQL's terms.
func (p *Postgres) wanted(r agent.Topology, c decide.Conf) (settings.Desired, error) {
	how := pgconf.Security(r.Security)
	var members []string
	for _, n := range r.Members {
		members = append(members, n.Postgres)
	}
	w := settings.Desired{
		Phase: phases[c.Phase], SyncNames: syncNames(c), Databases: len(r.Databases), Links: c.Links, Security: how,
		Nodes: hosts(members), Standbys: hosts(members), Cluster: serverconfig.ClusterParameters(r.Parameters),
	}
	w.Cluster.ClosedByDefault, w.Archive, w.Fetch = r.ClosedByDefault, r.Backups.Tool, c.Fetch
	w.Cluster.Node, w.Cluster.Incarnation, w.Cluster.Index = r.Self, r.Incarnation, r.Index
	if p.cfg.Citus {
		w.Nodes = hosts(strings.Fields(r.Addresses))
	}
	major := p.m.Host.Tools.Version.Major()
	w.Parameters = logicalSlotParameters(c, major)
	w.SlotSync = c.Logical && major*10000 >= decide.FailoverSlots
	if c.Upstream == "" {
		if !c.Epoch.IsZero() { // it is to be promoted, and clients wait for what it still has to replay
			if err := p.m.WAL.ReserveTimelines(decide.Taken(r.Group)); err != nil {
				return w, err
			}
			prompt := maps.Clone(promptReplay)
			maps.Copy(prompt, w.Parameters)
			w.Parameters = prompt
		}
		return w, nil
	}
	if err := p.m.Unlogged.DiscardContents(); err != nil { // The upstream's WAL makes the contents stale.
		return w, err
	}
	up, err := p.upstream(r, c, w.SlotSync)
	w.Upstream, w.NoStream = up, c.NoStream
	return w, err
}

// promptReplay lets nobody hold up replay: not by a delay, nor by reading what the log removes.
var promptReplay = map[string]string{"recovery_min_apply_delay": "0", "max_standby_streaming_delay": "0", "max_standby_archive_delay": "0"}

var phases = map[decide.Phase]pgconf.Phase{decide.Closed: pgconf.Closed, decide.Members: pgconf.Members, decide.Open: pgconf.Open}

// placeholderStandby is a name that no standby has.
const placeholderStandby = "m_nobody"

// syncNames renders the pair. Backends wait for standbys only once the checkpointer has seen that there are names, which a long
// checkpoint puts off: so a server that is not primary has a name already, nobody's, and needs no such moment when promoted.
func syncNames(c decide.Conf) string {
	if c.Alone {
		return ""
	}
	if primary := c.Upstream == "" && !c.Epoch.IsZero(); !primary {
		return pgconf.SyncNames(1, []string{placeholderStandby})
	}
	ids, render := c.Sync.S, pgconf.SyncNames
	if c.Order != nil {
		ids, render = c.Order, pgconf.FirstSyncNames
	}
	return render(c.Sync.K, standbyNames(ids, c.Epoch))
}

// standbyNames returns the application names under which the members stream from the primary of an epoch.
func standbyNames(ids []fsm.NodeID, e fsm.Epoch) []string {
	var names []string
	for _, id := range ids {
		names = append(names, pgconf.AppName(id, e))
	}
	if len(names) == 0 { // without a name commits would not wait, whatever K
		names = []string{placeholderStandby}
	}
	return names
}

// matchesPairInForce reports whether a value of synchronous_standby_names is one of the group's pairs in force.
func matchesPairInForce(value string, g fsm.Group) bool {
	return slices.ContainsFunc(g.Sync.Pairs, func(p fsm.Pair) bool {
		return pgconf.SyncNamesMatch(value, p.K, standbyNames(p.S, g.Epoch))
	})
}

func hosts(addresses []string) []string {
	var out []string
	seen := map[string]bool{}
	for _, addr := range addresses {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			continue
		}
		if ip := net.ParseIP(host); ip != nil && ip.To4() != nil && ip.IsLoopback() {
			host = "127.0.0.0/8" // nodes that share a machine: their connections leave from any of these
		}
		if !seen[host] {
			seen[host] = true
			out = append(out, host)
		}
	}
	return out
}

// PromiseEpoch implements agent.Postgres: durable first, then the credential, then the setting, then the process.
func (p *Postgres) PromiseEpoch(ctx context.Context, r agent.Topology, e fsm.Epoch) error {
	if err := p.m.State.Promise(e); err != nil {
		return err
	}
	if err := p.m.Credentials.DropCredentialsBelow(e); err != nil {
		return err
	}
	o := p.m.Monitor.Observe(ctx)
	if !o.Reachable {
		return fmt.Errorf("PostgreSQL does not answer: %s", o.Reason)
	}
	now := p.effective(r, o)
	if now.Upstream != "" && !now.Epoch.Less(e) {
		return nil // follows the promised epoch already
	}
	c := now.Detached()
	w, err := p.wanted(r, c)
	if err != nil {
		return err
	}
	if err := p.m.Applier.ClearUpstream(ctx, w); err != nil {
		return err
	}
	p.remember(c)
	return nil
}

const (
	settlePoll = 10 * time.Millisecond
	// settleFor is longer than wal_retrieve_retry_interval: the startup process has looked everywhere once more.
	settleFor = 150 * time.Millisecond
)

// FindWALEnd implements agent.Postgres. Nothing is received any more. Replay is not waited for: what is on disk will be replayed, unless the startup
// process has looked at it and asks for more all the same.
func (p *Postgres) FindWALEnd(ctx context.Context) (agent.WALEnd, error) {
	var at fsm.LSN
	var since time.Time
	tick := time.NewTicker(settlePoll)
	defer tick.Stop()
	for {
		o := p.m.Monitor.Observe(ctx)
		switch {
		case !o.Reachable:
			return agent.WALEnd{}, fmt.Errorf("PostgreSQL does not answer: %s", o.Reason)
		case !o.InRecovery:
			return agent.WALEnd{}, errors.New("it is not a standby")
		case o.Receiver != nil:
		default:
			tl, end, err := p.m.WAL.FindEnd(o.WALProgress())
			if err != nil {
				return agent.WALEnd{}, err
			}
			if !o.Settled || end == o.ReplayLSN {
				return p.addExtent(o, agent.WALEnd{Timeline: tl, LSN: end, ReplayBlocker: o.ReplayWaits})
			}
			if o.ReplayLSN != at {
				at, since = o.ReplayLSN, time.Now()
			} else if time.Since(since) >= settleFor {
				return p.addExtent(o, agent.WALEnd{Timeline: o.Timeline, LSN: o.ReplayLSN})
			}
		}
		select {
		case <-ctx.Done():
			return agent.WALEnd{}, fmt.Errorf("its walreceiver does not end: %w", ctx.Err())
		case <-tick.C:
		}
	}
}

// UnblockReplay implements agent.Postgres.
func (p *Postgres) UnblockReplay(ctx context.Context) error {
	n, err := p.m.Server.UnblockReplay(ctx)
	if n > 0 {
		p.log.Warn("ended sessions that blocked replay before a promotion", "sessions", n)
	}
	return err
}

// SetLineage implements agent.Postgres.
func (p *Postgres) SetLineage(made map[fsm.Timeline]fsm.Epoch) error {
	return p.m.State.SetLineage(made)
}

// SetPledge implements agent.Postgres.
func (p *Postgres) SetPledge(length time.Duration) error { return p.m.State.SetPledge(length) }

// SetFree implements agent.Postgres.
func (p *Postgres) SetFree(maintenance uint64) error {
	return p.m.State.SetMaintenanceIndex(maintenance)
}

// FindTimelineFork implements agent.Postgres.
func (p *Postgres) FindTimelineFork(_ context.Context, tl fsm.Timeline) (fsm.Timeline, fsm.LSN, error) {
	h, err := p.m.WAL.ReadHistory(tl)
	if err != nil {
		return 0, 0, err
	}
	from, ok := h.Parent()
	if !ok {
		return 0, 0, fmt.Errorf("the data directory has no history of timeline %d", tl)
	}
	return from.Timeline, from.End, nil
}

// Ended implements agent.Postgres.
func (p *Postgres) Ended(ctx context.Context) (fsm.Timeline, fsm.LSN, bool, error) {
	return p.m.Host.ReadShutdownState(ctx)
}

// EndSenders implements agent.Postgres.
func (p *Postgres) EndSenders(ctx context.Context) error { return p.m.Host.Postmaster.EndSenders(ctx) }

// MakeFirstCommit implements agent.Postgres.
func (p *Postgres) MakeFirstCommit(ctx context.Context, e fsm.Epoch) error {
	_, err := p.m.Server.FirstCommit(ctx, e)
	return err
}

// EnsureRolesAndDatabases implements agent.Postgres.
func (p *Postgres) EnsureRolesAndDatabases(ctx context.Context, r agent.Topology) error {
	if err := p.m.Roles.Ensure(ctx); err != nil {
		return err
	}
	for _, db := range r.Databases {
		if err := p.m.Roles.EnsureDatabase(ctx, db); err != nil {
			return err
		}
	}
	return nil
}
