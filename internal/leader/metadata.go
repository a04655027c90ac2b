package leader

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/citus/pause"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// MetadataReport is the result of one check of the Citus metadata.
type MetadataReport struct {
	At          time.Time      `json:"at"`
	Synced      bool           `json:"synced"`
	Differences []plan.Finding `json:"differences,omitempty"`
	Error       string         `json:"error,omitempty"`
	// Problems lists the differences that need an operator.
	Problems []plan.Finding `json:"problems,omitempty"`
	// Waits lists what has to happen before the remaining differences can be repaired.
	Waits []plan.Finding `json:"waits,omitempty"`
	Rows  []citus.Report `json:"rows,omitempty"`
	// UnlistedDatabases lists the databases that were removed from the settings. Their metadata is no longer
	// maintained.
	UnlistedDatabases []string `json:"unlisted_databases,omitempty"`

	// Prepared lists the prepared transactions, in all databases, that have held locks for a long time.
	Prepared []plan.Prepared `json:"prepared,omitempty"`
}

const (
	// metadataInterval is the time between two checks of the Citus metadata. A manual change is reverted when it is its
	// database's turn.
	metadataInterval   = 1500 * time.Millisecond
	metadataRetryDelay = 250 * time.Millisecond
	// metadataRetryWindow is for how long after a change of primary a failed check of the metadata is repeated quickly.
	metadataRetryWindow = 30 * time.Second
	// metadataTimeout limits the check of one database. A round that has lasted so long begins no further check.
	metadataTimeout = 20 * time.Second
	everyGroup      = fsm.GroupID(-1) // everyGroup matches no group, so TakeOver skips none.
)

// maintainMetadata reconciles the Citus metadata until ctx ends. It does so at once when a group's new primary begins
// to accept clients, every metadataRetryDelay while a recent transaction is undecided, and otherwise every
// metadataInterval unless the cluster is at rest.
func (l *Leader) maintainMetadata(ctx context.Context, lead Leadership) {
	defer l.cfg.Citus.Gate.CancelSlowWork()
	var seen, published []string
	var schedule metadataSchedule
	next, tookOver := time.Now(), false
	var changed time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(next)):
		case <-l.wakeMetadata:
			l.prewriteNewPrimary(ctx, lead)
			if slices.Equal(primaryFingerprint(lead.State(), seen), seen) {
				continue
			}
		}
		s := lead.State()
		next = time.Now().Add(metadataInterval)
		if !s.Cluster.Settings.Citus {
			continue
		}
		_, err := l.updateSchedule(lead, &schedule) // A node may have fallen silent.
		if last := l.metadataReport.Load(); schedule.isAtRest(s, time.Now()) && err == nil && last != nil &&
			last.Synced && len(last.Prepared) == 0 {
			continue
		}
		if !tookOver {
			l.endEarlierSessions(ctx, lead.Term(), s)
			tookOver = true
		}
		var wants []plan.Wanted
		if now := primaryFingerprint(s, published); !slices.Equal(now, published) {
			wants, _ = plan.WantAll(s) // The check reports an error.
			published = now
		}
		reconcile := func(ctx context.Context) (MetadataReport, error) {
			return l.reconcileMetadata(ctx, lead, &schedule, wants)
		}
		rep, err := l.reconcileUntilPrimaryChanges(ctx, lead, published, reconcile)
		if err != nil && wants != nil {
			published = nil
		}
		if errors.Is(err, errPrimaryChanging) {
			l.prewriteNewPrimary(ctx, lead)
			next = time.Now()
			continue
		}
		if errors.Is(err, citus.ErrPaused) { // A switchover or restart is using the metadata, which is not an error.
			next = time.Now().Add(metadataRetryDelay)
			continue
		}
		if now := primaryFingerprint(s, seen); !slices.Equal(now, seen) {
			seen, changed = now, time.Now()
		}
		l.publishMetadataReport(rep)
		l.recordAddressCheck(ctx, lead, &addressCheck{s, rep})
		if schedule.isUrgent || !rep.Synced && time.Since(changed) < metadataRetryWindow {
			next = time.Now().Add(metadataRetryDelay)
		}
	}
}

// errPrimaryChanging means that a check of the Citus metadata was canceled because a group is about to get a new
// primary.
var errPrimaryChanging = errors.New("the primary of a group is changing")

// reconcileUntilPrimaryChanges calls reconcile for the primaries with the given fingerprint. It returns
// errPrimaryChanging as soon as a group has a new primary or is about to get one, because clients are then waiting.
func (l *Leader) reconcileUntilPrimaryChanges(
	ctx context.Context, lead Leadership, primaries []string, reconcile func(context.Context) (MetadataReport, error),
) (rep MetadataReport, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		rep, err = reconcile(ctx)
	}()
	for {
		select {
		case <-done:
			return rep, err
		case <-l.wakeMetadata:
		}
		if g, ok := openingGroup(lead.State()); ok && g.Epoch != l.prewrittenEpoch {
			cancel()
			l.cfg.Citus.Interrupt(lead.State().Members(g.ID))
			<-done
			return rep, errPrimaryChanging
		}
		if !slices.Equal(primaryFingerprint(lead.State(), primaries), primaries) {
			cancel()
			<-done
			return rep, errPrimaryChanging
		}
		defer l.wakeMetadata.Notify() // The change is handled after this round.
	}
}

// endEarlierSessions terminates the PostgreSQL sessions of earlier Raft leaders. Those sessions may still hold the
// locks that pause clients, which would block the first check of the metadata. Servers that do not answer are skipped;
// a timeout ends the sessions there.
func (l *Leader) endEarlierSessions(ctx context.Context, term uint64, s *fsm.State) {
	ctx, cancel := context.WithTimeout(ctx, metadataTimeout)
	defer cancel()
	ws, err := plan.WantAll(s)
	if err == nil {
		err = pause.TakeOver(ctx, l.cfg.Citus, term, ws, everyGroup)
	}
	if err != nil {
		l.cfg.Log.Debug("could not terminate all sessions of previous Raft leaders", "error", err)
	}
}

// reconcileMetadata checks and repairs the Citus metadata of the databases that are due. It first corrects the
// addresses in all databases of moved. It reads the replicated state again for each database, because the checks can
// take seconds. The only error that it returns is citus.ErrPaused; other errors are in the report.
func (l *Leader) reconcileMetadata(
	ctx context.Context, lead Leadership, schedule *metadataSchedule, moved []plan.Wanted,
) (MetadataReport, error) {
	out := MetadataReport{At: time.Now(), Synced: true}
	if len(moved) > 1 { // For a single database, Reconcile is as fast.
		ctx, cancel := context.WithTimeout(ctx, metadataTimeout)
		defer cancel()
		if err := l.cfg.Citus.PublishAddresses(ctx, lead.Term(), moved); err != nil {
			return out, err
		}
	}
	databases := lead.State().Cluster.Settings.Databases
	_, _ = l.updateSchedule(lead, schedule) // The first database that is due reports an error.
	schedule.advance(databases)
	var errs []error
	var postponed []string
	for _, db := range schedule.order(databases) {
		rep, isSettled := schedule.settled[db]
		if !isSettled && time.Since(out.At) > metadataTimeout {
			postponed = append(postponed, db)
			rep.Database = db
		} else if !isSettled {
			want, err := l.updateSchedule(lead, schedule)
			if err != nil {
				errs = append(errs, err)
				break
			}
			want.Database = db
			ctx, cancel := context.WithTimeout(ctx, metadataTimeout)
			rep, err = l.cfg.Citus.Reconcile(ctx, lead.Term(), want)
			cancel()
			if errors.Is(err, citus.ErrPaused) {
				return out, err
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("database %s: %w", db, err))
			}
			schedule.record(rep)
		}
		out.Differences = append(out.Differences, plan.InDatabase(db, rep.Differences)...)
		out.Problems = append(out.Problems, plan.InDatabase(db, rep.Problems)...)
		out.Waits = append(out.Waits, plan.InDatabase(db, rep.Waits)...)
		out.Prepared = plan.MergePrepared(out.Prepared, rep.Prepared)
		out.Synced = out.Synced && rep.Synced
		out.Rows = append(out.Rows, rep)
	}
	schedule.postponed = postponed
	if len(postponed) > 0 {
		errs = append(errs, fmt.Errorf("slow work in other databases delays the check of %s", message.List(postponed)))
	}
	if err := errors.Join(errs...); err != nil {
		out.Error, out.Synced = err.Error(), false
	}
	out.UnlistedDatabases = slices.Clone(l.unlistedDatabases)
	return out, nil
}

// updateSchedule returns the desired metadata, without the name of a database, and passes it to the schedule.
func (l *Leader) updateSchedule(lead Leadership, schedule *metadataSchedule) (plan.Wanted, error) {
	s := lead.State()
	want, err := plan.Want(s, "", silentNodes(s, lead)...)
	if schedule.update(metadataInputs{want, l.cfg.Citus.Dialer.Authinfo()}) {
		l.closeUnlistedDatabases(s.Cluster.Settings.Databases)
	}
	return want, err
}

// silentNodes lists the nodes that send no keepalives to this leader.
func silentNodes(s *fsm.State, lead Leadership) []fsm.NodeID {
	since := make(map[fsm.NodeID]time.Duration, len(s.Nodes))
	for id := range s.Nodes {
		if ago, ok := lead.SinceKeepalive(id); ok {
			since[id] = ago
		}
	}
	return plan.SilentNodes(s, since)
}

// closeUnlistedDatabases closes the sessions with databases that are no longer in the settings, and records their
// names for the report.
func (l *Leader) closeUnlistedDatabases(databases []string) {
	l.unlistedDatabases = append(l.unlistedDatabases, l.cfg.Citus.CloseUnlistedDatabases(databases)...)
	slices.Sort(l.unlistedDatabases)
	l.unlistedDatabases = slices.DeleteFunc(slices.Compact(l.unlistedDatabases), func(db string) bool {
		return slices.Contains(databases, db)
	})
}

func (l *Leader) publishMetadataReport(rep MetadataReport) {
	old := l.metadataReport.Load()
	failures := plan.DescribeFailures(rep.Error, rep.Problems)
	if failures != "" && (old == nil || plan.DescribeFailures(old.Error, old.Problems) != failures) {
		l.cfg.Log.Warn("could not repair Citus metadata", "error", failures)
	}
	for _, d := range rep.Differences {
		if rep.Error != "" {
			l.cfg.Log.Info("tried to repair Citus metadata", "difference", d.String())
		} else if len(rep.Waits) == 0 {
			l.cfg.Log.Info("repaired Citus metadata", "difference", d.String())
		}
	}
	l.metadataReport.Store(&rep)
}

// primaryFingerprint returns a value that changes whenever pg_dist_node must change. It lists the databases, and the
// address and epoch of each group's primary. If a group's primary does not accept clients yet, there is no new address
// to write, so the group's entry is copied from the previous fingerprint.
func primaryFingerprint(s *fsm.State, previous []string) []string {
	out := []string{fsm.FormatDatabases(s.Cluster.Settings.Databases...)}
	for i, id := range s.GroupIDs() {
		text := fmt.Sprint(id, " ")
		n, open := s.Primary(id)
		p, promoted := s.PromotedPrimary(id)
		switch {
		case s.Groups[id].Retired:
			text += "retired"
		case open:
			text += n.Postgres + " " + s.Groups[id].Epoch.String()
		case promoted && id == 0:
			text += "promoted " + p.Postgres
		case i+1 < len(previous) && strings.HasPrefix(previous[i+1], text):
			text = previous[i+1]
		}
		out = append(out, text)
	}
	return out
}

// prewriteTimeout limits how long clients are blocked while pg_dist_node is updated in advance for a group's new
// primary. A switchover pauses the clients by other means.
const prewriteTimeout = 3 * time.Second

// prewriteNewPrimary writes the address of a group's new primary to pg_dist_node on all other primaries in advance. The
// rows then take effect the moment the new primary accepts clients. After a failure, the next periodic check repairs
// the rows.
func (l *Leader) prewriteNewPrimary(ctx context.Context, lead Leadership) {
	s := lead.State()
	g, ok := openingGroup(s)
	if !ok || g.Epoch == l.prewrittenEpoch || !s.Cluster.Settings.Citus {
		return
	}
	l.prewrittenEpoch = g.Epoch
	wants, err := plan.WantAll(s.WithGroupOpen(g.ID))
	if err != nil {
		return // The next round reports the error.
	}
	ctx, cancel := context.WithTimeout(ctx, prewriteTimeout)
	defer cancel()
	open, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- l.cfg.Citus.PrewriteAddress(ctx, lead.Term(), wants, g.ID, open) }()
	before := primaryFingerprint(s, nil)
	for {
		select {
		case err := <-done:
			if err != nil {
				l.cfg.Log.Debug("could not update pg_dist_node before the new primary accepts clients",
					"group", int(g.ID), "error", err)
			}
			return
		case <-l.wakeMetadata:
		}
		now := lead.State()
		switch at := now.Groups[g.ID]; {
		case open == nil:
		case at.Epoch == g.Epoch && at.IsOpen():
			if l.cfg.WaitOpen != nil {
				_ = l.cfg.WaitOpen(ctx, now, g.ID) // The rows are correct even if the wait fails.
			}
			close(open)
			open = nil
		// The promotion has failed, or another primary has changed too.
		case at.Epoch != g.Epoch, !at.HasHolder(), !slices.Equal(primaryFingerprint(now, before), before):
			cancel()
		}
	}
}

// openingGroup returns the Citus worker group whose newly elected primary does not accept clients yet. It returns false
// if there is no such group or more than one, or if the group is in a switchover or restart.
func openingGroup(s *fsm.State) (found fsm.Group, ok bool) {
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		if !g.HasHolder() || g.IsOpen() || g.Retired || id == 0 {
			continue
		}
		if ok || g.Op.BlocksClients() {
			return fsm.Group{}, false
		}
		found, ok = g, true
	}
	return found, ok
}

// recordTermination logs that an urgent change of the Citus metadata has terminated a transaction, and queues that for
// the history. It never blocks.
func (l *Leader) recordTermination(holder plan.LockHolder) {
	select {
	case l.terminated <- holder:
	default:
	}
	l.cfg.Log.Warn("terminated a transaction that blocked the update of pg_dist_node", "server", holder.Node.String(),
		"database", holder.Database, "transaction", plan.DescribeTransaction(holder))
}

// submitTerminations writes the transactions from recordTermination to the history, until ctx ends.
func (l *Leader) submitTerminations(ctx context.Context, lead Leadership) {
	for {
		select {
		case <-ctx.Done():
			return
		case holder := <-l.terminated:
			c := fsm.RecordTermination{Database: holder.Database, Transaction: plan.DescribeTransaction(holder)}
			for _, n := range lead.State().Servers() {
				if n.Postgres == holder.Node.String() {
					c.Node = n.ID
				}
			}
			_, _ = lead.Submit(ctx, c) // The log has it too.
		}
	}
}
