package citus

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
)

// stepTimeout bounds one step of a reconciliation, except in a task. It is long because Citus may contact all nodes
// during a step.
const stepTimeout = 15 * time.Second

// Report is the result of reconciling the Citus metadata of one database once.
type Report struct {
	Database    string          `json:"database"`
	Synced      bool            `json:"synced"` // all primaries had correct metadata; nothing was left to do
	Differences []plan.Finding  `json:"-"`      // found in this round, and corrected if possible
	Problems    []plan.Finding  `json:"-"`      // need an operator
	Waits       []plan.Finding  `json:"-"`      // what must happen before the metadata can be in sync
	Prepared    []plan.Prepared `json:"-"`      // old prepared transactions of any database
	Rows        []RowStatus     `json:"rows"`
	FailingJobs []FailingJob    `json:"failing_jobs,omitempty"`
	Error       string          `json:"error,omitempty"` // the text of the error that Reconcile returned
	// Misroutes means that a primary's row in pg_dist_node is wrong, and could not be corrected.
	Misroutes bool `json:"misroutes,omitempty"`
	// NeedsRecheck means that a standby's grace period is running, or that a check was left to the next round.
	NeedsRecheck bool `json:"-"`
	// UndecidedIn lists the databases, of all, in which a prepared transaction of Citus may need recovery.
	UndecidedIn []string `json:"-"`
	// IsUndecidedRecent means that one of those transactions is only seconds old, so the next round should come soon.
	IsUndecidedRecent bool `json:"-"`
	// UnderWay describes slow work in the background. During an activation, the report is from its beginning.
	UnderWay   plan.Finding `json:"under_way,omitzero"`
	UnderWayAt time.Time    `json:"under_way_since,omitzero"`
	// Inequalities says how the workers' databases differ from the coordinator's. It does not affect Synced.
	Inequalities []plan.Finding `json:"inequalities,omitempty"`
	// AwaitingStandbys says which new workers take no shards yet. It does not affect Synced.
	AwaitingStandbys []plan.Finding `json:"awaiting_standbys,omitempty"`
	// HasNoPlaceForShards means that no group takes shards, so no distributed table can be created.
	HasNoPlaceForShards bool `json:"no_place_for_shards,omitempty"`
}

// RowStatus compares the wanted address of one server with its row in the coordinator's pg_dist_node.
type RowStatus struct {
	Group     fsm.GroupID `json:"group"`
	Role      string      `json:"role"`              // primary or secondary
	NodeID    int         `json:"node_id,omitempty"` // 0: no row seen
	Wanted    string      `json:"wanted"`            // host:port, or none
	Actual    string      `json:"actual"`            // address on the coordinator, or none
	Synced    bool        `json:"synced"`            // metadatasynced; for a standby, whether it has a row
	Answered  bool        `json:"answered"`          // the group's primary could be observed
	Extension string      `json:"extension,omitempty"`
}

// Reconcile reads the Citus metadata of one database on every primary, and corrects the differences from want. The Raft
// leader calls it repeatedly, with its current term.
//
// The report is valid even after an error. The error joins all failures, and includes ErrNewerTerm if a leader of a
// higher term is active. While a switchover pauses clients, the error is ErrPaused and the report is incomplete.
func (p *Pool) Reconcile(ctx context.Context, term uint64, want plan.Wanted) (Report, error) {
	if err := p.beginRound(term); err != nil {
		return Report{Database: want.Database}, err
	}
	defer p.Gate.mu.Unlock()
	r := round{
		Pool: p, want: want, stepTimeout: stepTimeout, report: Report{Database: want.Database},
		timedOut: map[fsm.GroupID]error{},
	}
	haveTasksEnded := r.collectTasks()
	if last := p.activations[want.Database]; r.isActivating() { // It has locked what a round reads.
		return last.report, last.roundErr
	}
	p.commitInherited(ctx, want, want.Groups()...)
	primaries := fingerprint(want)
	havePrimariesChanged := p.published[want.Database] != primaries
	if havePrimariesChanged {
		p.published[want.Database] = primaries
		r.publishAddresses(ctx)
	}
	r.observeAll(ctx)
	if errors.Is(ctx.Err(), context.Canceled) { // Further statements would close sessions that PrewriteAddress needs.
		return r.report, ctx.Err()
	}
	if c, ok := r.seen[0]; ok {
		r.want = p.absences.ApplyGrace(r.want, c.Rows, time.Now())
	}
	if len(p.absences[want.Database]) > 0 || havePrimariesChanged || haveTasksEnded {
		r.report.NeedsRecheck = true
	}
	r.findUndecided(ctx)
	r.want.Recover = want.Recover || r.recoveryDue() && !haveTasksEnded // Slow recoveries must not starve activations.
	steps := plan.Diff(r.want, r.seen)
	r.report.Problems = plan.Problems(r.want, r.seen)
	if !r.apply(ctx, steps) {
		return r.report, ErrPaused
	}
	if last := p.activations[want.Database]; r.isActivating() {
		r.fillRows()
		last.report, last.roundErr = r.result()
		p.activations[want.Database] = last
		return last.report, last.roundErr
	}
	r.errs = append(r.errs, r.copyPasswordsToNewDatabase(ctx))
	r.copyPasswordsToWorkers(ctx)
	orphans := r.Admin.findOrphanedShards(ctx, r.want, r.seen, r.borrowSession)
	r.report.Problems = slices.Concat(r.report.Problems, orphans, r.checkOwners(ctx, havePrimariesChanged))
	r.fillReport(ctx, steps)
	r.report.FailingJobs = r.findFailingJobs(ctx)
	return r.result()
}

func (r *round) result() (Report, error) {
	err := errors.Join(r.errs...)
	if err != nil {
		r.report.Error = err.Error()
	}
	return r.report, err
}

// round holds the state of one pass that reconciles the Citus metadata of one database.
type round struct {
	*Pool
	want       plan.Wanted
	seen       map[fsm.GroupID]plan.Actual
	timedOut   map[fsm.GroupID]error // groups on which publishAddresses timed out
	abandoned  []plan.Prepared       // of this database; their initiators' sessions no longer work on them
	earlySteps []plan.Step           // applied before the observation
	report     Report
	mu         sync.Mutex // guards timedOut, earlySteps and report.Misroutes
	errs       []error    // may contain nil

	stepTimeout time.Duration // 0 in a task
}

// publishAddresses corrects the addresses in pg_dist_node as quickly as possible after a change of primary, because
// clients are waiting. It updates each server with which the pool already has a session. The updates are independent of
// each other, so an unreachable server or a slow connection to the new primary delays no other update. Other
// differences in the metadata are left to the full comparison that follows.
func (r *round) publishAddresses(ctx context.Context) {
	var wg sync.WaitGroup
	for g, at := range r.want.PrimaryEndpoints() {
		publish := func() error { _, err := r.session(ctx, at); return err }
		if s := r.existingSession(at); s != nil && (!s.Fresh || g != 0) {
			publish = func() error { return r.publishTo(ctx, g, at) }
		} else if g == 0 { // correctNewCoordinator must run first.
			continue
		}
		wg.Go(func() {
			if err := publish(); errors.Is(err, context.DeadlineExceeded) || pgconn.Timeout(err) {
				r.mu.Lock()
				r.timedOut[g] = err
				r.mu.Unlock()
			}
		})
	}
	wg.Wait()
}

func (r *round) publishTo(ctx context.Context, g fsm.GroupID, at plan.Endpoint) error {
	a, err := r.observe(ctx, at)
	if err != nil {
		return err
	}
	want := r.want
	if g == 0 {
		want = r.absences.ApplyGrace(want, a.Rows, time.Now())
	}
	steps := plan.DiffAddresses(want, g, a)
	if len(steps) == 0 {
		return nil
	}
	if err := r.applyRowSteps(ctx, g, map[fsm.GroupID]plan.Actual{g: a}, steps); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.earlySteps = append(r.earlySteps, steps...)
	return nil
}

// observeAll reads the Citus metadata of all primaries concurrently. A new session with the coordinator may mean that
// the coordinator was just promoted and has outdated rows. In that case, observeAll first corrects the addresses in the
// coordinator's pg_dist_node, before Citus can copy them to the workers.
func (r *round) observeAll(ctx context.Context) {
	r.closeUnwantedSessions(r.want)
	observe := func(ctx context.Context, g fsm.GroupID, at plan.Endpoint) (plan.Actual, error) {
		if err := r.timedOut[g]; err != nil {
			return plan.Actual{}, err
		}
		if g == 0 {
			if err := r.correctNewCoordinator(ctx, at); err != nil {
				return plan.Actual{}, err
			}
		}
		return r.observe(ctx, at)
	}
	var failed map[fsm.GroupID]error
	r.seen, failed = r.Dialer.ObserveAll(ctx, r.want, observe)
	for _, g := range r.want.Groups() {
		r.errs = append(r.errs, failed[g])
	}
}

func (r *round) correctNewCoordinator(ctx context.Context, at plan.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	s, err := r.session(ctx, at)
	if err != nil || !s.Fresh {
		return err
	}
	settled, err := r.Dialer.CorrectCoordinator(ctx, s, r.want, r.absences)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.earlySteps = append(r.earlySteps, settled...)
	return err
}

// apply executes the planned changes of the Citus metadata. It first creates extensions and changes metadata rows, on
// all nodes concurrently. Then it recovers prepared transactions, and adds and removes nodes, until one of these steps
// continues in the background. If a switchover begins to pause clients meanwhile, the quick row changes still finish,
// the other steps are cancelled, and apply returns false.
func (r *round) apply(ctx context.Context, steps []plan.Step) bool {
	slowCtx, done := r.Gate.yieldToPause(ctx)
	defer done()
	rows := map[fsm.GroupID][]plan.Step{}
	var members, recoveries []plan.Step
	var all metadata.Parallel
	for _, s := range steps {
		switch s := s.(type) {
		case plan.CreateExtension:
			all.Go(func() error { return r.createExtension(slowCtx, s) })
		case plan.CopyAccess:
			r.errs = append(r.errs, r.copyAccess(slowCtx, s.Group))
		case plan.UpdateNode, plan.UpdateRow, plan.FixRow, plan.CopyRow, plan.DropRow, plan.SetPool, plan.DropPool:
			rows[s.RunsOn()] = append(rows[s.RunsOn()], s)
		case plan.RecoverPrepared:
			recoveries = append(recoveries, s)
		default:
			members = append(members, s)
		}
	}
	for g, steps := range rows {
		all.Go(func() error { r.noteResult(r.applyRowSteps(ctx, g, r.seen, steps), steps...); return nil })
	}
	for _, err := range all.Wait() {
		r.noteResult(err)
	}
	r.recoverAll(slowCtx, recoveries)
	r.changeMembers(slowCtx, members)
	return !r.Gate.IsPaused() && slowCtx.Err() == nil || ctx.Err() != nil
}

// changeMembers adds and removes nodes, one at a time, while no task of the database is running.
func (r *round) changeMembers(ctx context.Context, steps []plan.Step) {
	for _, s := range steps {
		switch {
		case r.isActivating():
		case r.report.UnderWay.Code != "":
			r.report.Waits = []plan.Finding{r.report.UnderWay}
		case isActivation(s):
			r.activate(ctx, s)
		default:
			r.noteResult(r.applyMemberStep(ctx, s), s)
		}
	}
}

// noteResult records in the report that steps have ended with err, which may be nil.
func (r *round) noteResult(err error, steps ...plan.Step) {
	r.mu.Lock()
	defer r.mu.Unlock()
	busy, isBusy := errors.AsType[*metadata.BusyError](err)
	if !isBusy {
		r.errs = append(r.errs, err)
	} else if waits := (plan.Finding{Code: plan.UpkeepWaits, Holder: busy.Holder}); len(r.report.Waits) == 0 {
		r.report.Waits = []plan.Finding{waits}
	}
	if err != nil && slices.ContainsFunc(steps, func(s plan.Step) bool { return plan.CorrectsRouting(s, r.seen) }) {
		r.report.Misroutes = true
	}
}

func (r *round) createExtension(ctx context.Context, s plan.CreateExtension) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	locale := r.seen[0].Database.Locale
	if s.Group != 0 && r.seen[s.Group].Missing && locale == nil { // The coordinator's database must exist first.
		return nil
	}
	err := r.ensureDatabase(ctx, r.want.Primaries[s.Group].Addr, r.want.Database, locale, s.NewOwner)
	if err == nil && s.Group == 0 && r.seen[0].Extension == "" {
		r.awaitsPasswords[r.want.Database] = true
	}
	return err
}

// write runs f in a transaction on a group's primary. See metadata.Dialer.Transact.
func (r *round) write(
	ctx context.Context, g fsm.GroupID, mode metadata.LockMode, urgency metadata.Urgency,
	f func(context.Context, pgx.Tx) error,
) error {
	ctx, cancel := r.limitStep(ctx)
	defer cancel()
	s, err := r.session(ctx, r.want.PrimaryEndpoints()[g])
	if err != nil {
		return err
	}
	return r.Dialer.Transact(ctx, s, mode, urgency, func(tx pgx.Tx) error { return f(ctx, tx) })
}

// limitStep returns the context for one step.
func (r *round) limitStep(ctx context.Context) (context.Context, context.CancelFunc) {
	if r.stepTimeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, r.stepTimeout)
}

// applyRowSteps changes rows on a group's primary. That is urgent if clients cannot reach a primary without it.
func (r *round) applyRowSteps(
	ctx context.Context, g fsm.GroupID, seen map[fsm.GroupID]plan.Actual, steps []plan.Step,
) error {
	urgency := metadata.Routine
	steps, isUrgent := plan.LimitLocks(steps, seen)
	if isUrgent {
		urgency = metadata.Urgent
	}
	return r.applyInTransaction(ctx, g, metadata.ChangeRows, urgency, steps...)
}

// applyInTransaction applies steps on a group's primary, in one transaction.
func (r *round) applyInTransaction(
	ctx context.Context, g fsm.GroupID, mode metadata.LockMode, urgency metadata.Urgency, steps ...plan.Step,
) error {
	err := r.write(ctx, g, mode, urgency, func(ctx context.Context, tx pgx.Tx) error {
		return metadata.Apply(ctx, tx, true, steps...)
	})
	return metadata.Wrap(err, "could not update the Citus metadata on group %d", g)
}

func (r *round) fillReport(ctx context.Context, steps []plan.Step) {
	for _, s := range slices.Concat(r.earlySteps, steps) {
		if _, ok := s.(plan.RecoverPrepared); !ok {
			r.report.Differences = append(r.report.Differences, s.Difference())
		}
	}
	r.report.Inequalities = plan.CompareDatabases(r.want, r.seen)
	r.report.AwaitingStandbys = plan.ListAwaitingStandbys(r.want, r.seen[0])
	r.report.HasNoPlaceForShards = plan.HasNoPlaceForShards(r.want, r.seen[0])
	r.report.Prepared = r.Admin.listOldPrepared(r.want, r.seen)
	if waits := plan.Waits(r.want, r.seen); len(r.report.Differences) == 0 && len(waits) > 0 {
		r.report.Waits = append(waits, metadata.FindMetadataLockers(ctx, r.want, r.seen, r.borrowSession)...)
	}
	r.report.Synced = errors.Join(r.errs...) == nil &&
		len(r.report.Differences)+len(r.report.Problems)+len(r.report.Waits) == 0
	r.fillRows()
}

func (r *round) fillRows() {
	for _, g := range r.want.Groups() {
		if r.want.IsRetired(g) {
			continue
		}
		a, answered := r.seen[g]
		row, _ := r.seen[0].PrimaryRow(g)
		r.report.Rows = append(r.report.Rows, RowStatus{
			Group: g, Role: plan.RolePrimary, NodeID: row.NodeID,
			Wanted: r.want.Primaries[g].Addr.String(), Actual: row.Addr.String(),
			Synced: row.Synced, Answered: answered, Extension: a.Extension,
		})
		r.reportSecondaries(g)
	}
}

// reportSecondaries adds an entry to the reconciliation report for each standby of group g that should be registered in
// pg_dist_node.
func (r *round) reportSecondaries(g fsm.GroupID) {
	for _, s := range r.want.Secondaries[g] {
		row, has := r.seen[0].RowAt(s.Addr)
		if s.Availability == plan.Unavailable || s.Availability == plan.Uncertain && !has {
			continue
		}
		r.report.Rows = append(r.report.Rows, RowStatus{
			Group: g, Role: plan.RoleSecondary, NodeID: row.NodeID,
			Wanted: s.Addr.String(), Actual: row.Addr.String(), Synced: has, Answered: has,
		})
	}
}
