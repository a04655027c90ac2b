package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/leader/restartguard"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
)

// applyTimeout is how long a change of parameters may take to reach every running server.
const applyTimeout = 10 * time.Second

// ParameterOptions holds the options that all changes of PostgreSQL parameters have.
type ParameterOptions struct {
	DryRun   bool
	Force    bool                   // Continues without servers that cannot validate the change.
	OnChange func(*ParameterReport) // It is called once for each scope.
}

// ParameterPatch is a change of the PostgreSQL parameters, pg_hba.conf lines and pg_ident.conf lines of one scope, such
// as the cluster or a group.
type ParameterPatch struct {
	Values     map[string]*string // A nil value removes the parameter.
	HBA, Ident []string           // A list that is not nil replaces the present lines.
	AddHBA     []string           // These lines are put before all others, in this order.
	DropHBA    []string
	// Replace removes all parameters and lines that the patch does not name. The patch is then refused after a
	// concurrent change, instead of being merged.
	Replace bool
}

func (patch ParameterPatch) apply(old fsm.Parameters) (fsm.Parameters, error) {
	next := fsm.Parameters{Values: map[string]string{}}
	if !patch.Replace {
		maps.Copy(next.Values, old.Values)
		next.HBA, next.Ident = old.HBA, old.Ident
	}
	for name, v := range patch.Values {
		delete(next.Values, name)
		if v != nil {
			next.Values[name] = *v
		}
	}
	if patch.HBA != nil {
		next.HBA = patch.HBA
	}
	if patch.Ident != nil {
		next.Ident = patch.Ident
	}
	for _, line := range slices.Backward(patch.AddHBA) {
		if len(next.HBA) == 0 {
			next.HBA = []string{fsm.DefaultLine}
		}
		if !slices.Contains(next.HBA, line) {
			next.HBA = append([]string{line}, next.HBA...)
		}
	}
	var missing []error
	for _, line := range patch.DropHBA {
		if !slices.Contains(next.HBA, line) {
			missing = append(missing,
				message.Errorf("access rule %q does not exist:\nHINT: 'matriarch config show' lists the rules", line))
		}
		next.HBA = Subtract(next.HBA, []string{line})
	}
	if slices.Equal(next.HBA, []string{fsm.DefaultLine}) {
		next.HBA = nil
	}
	return next, errlist.Join(missing...)
}

// ChangeParameters applies a patch to the PostgreSQL parameters of a scope, such as the cluster or a group. Every
// affected server first validates the new values. ChangeParameters then commits them, and waits until the servers have
// applied them.
func (r *Runner) ChangeParameters(
	ctx context.Context, st view.Status, scope fsm.Scope, patch ParameterPatch, o ParameterOptions,
) error {
	edit := parameterEdit{scope: scope, apply: patch.apply, merge: !patch.Replace, needsConfirmation: true}
	return r.putParameters(ctx, st, o, edit)
}

// parameterEdit describes how to compute the new PostgreSQL parameters of a scope from its current parameters.
type parameterEdit struct {
	isImport          bool // The values come from the nodes' configuration files.
	scope             fsm.Scope
	apply             func(fsm.Parameters) (fsm.Parameters, error)
	merge             bool   // Applies the edit again after a concurrent change, instead of failing.
	needsConfirmation bool   // Asks for confirmation of dangerous pg_hba.conf changes.
	undoes            uint64 // for a rollback, the first revision that is reverted
}

func newReplacingEdit(scope fsm.Scope, next fsm.Parameters) parameterEdit {
	return parameterEdit{scope: scope, apply: func(fsm.Parameters) (fsm.Parameters, error) { return next, nil }}
}

// putParameters validates edits of different scopes, and commits all of them or none.
func (r *Runner) putParameters(ctx context.Context, st view.Status, o ParameterOptions, edits ...parameterEdit) error {
	res, err := r.Configure(ctx, st, ConfigOptions{
		DryRun: o.DryRun, Force: o.Force,
		Merge:          !slices.ContainsFunc(edits, func(e parameterEdit) bool { return !e.merge }),
		skipQuestions:  !slices.ContainsFunc(edits, func(e parameterEdit) bool { return e.needsConfirmation }),
		allowOverrides: slices.ContainsFunc(edits, func(e parameterEdit) bool { return e.isImport || e.undoes > 0 }),
		Edit: func(s *fsm.State) (change fsm.ConfigChange, _ error) {
			var errs []error
			t := s.Cluster.Parameters
			for _, e := range edits {
				next, err := e.apply(t.Scopes[e.scope])
				errs = append(errs, err)
				if !next.Equal(t.Scopes[e.scope]) {
					change.Parameters = append(change.Parameters, fsm.ParametersPut{
						Scope: e.scope, Base: t.Revision, Undoes: e.undoes, Parameters: next, By: r.By,
					})
				}
			}
			return change, errlist.Join(errs...)
		},
	})
	if err != nil {
		return err
	}
	for _, e := range edits {
		report := res.Parameters[e.scope]
		if report == nil {
			report = &ParameterReport{Scope: wording.ScopeName(st.State, e.scope), IsEmpty: true}
		} else if !o.DryRun {
			if err := r.awaitParameters(ctx, e.scope, res.Base.Cluster.Parameters.Revision, report); err != nil {
				return err
			}
		}
		o.OnChange(report)
	}
	return nil
}

// awaitParameters waits until every running server of the scope has applied a change of the PostgreSQL parameters. The
// argument baseRevision is the revision before that change. The function stores the new revision in report, together
// with the names of the servers that have not applied it in time.
func (r *Runner) awaitParameters(
	ctx context.Context, scope fsm.Scope, baseRevision uint64, report *ParameterReport,
) error {
	err := r.awaitCluster(ctx, applyTimeout, func(st view.Status) bool {
		revision := findFirstRevision(st.State.Cluster.Parameters, scope, baseRevision)
		if revision <= baseRevision {
			return false
		}
		report.Revision, report.Waiting = revision, nil
		for _, n := range r.refreshReports(ctx, listScopeNodes(st.State, scope)) {
			if n.Report.Parameters < revision && !slices.Contains(report.Unvalidated, n.Name) {
				report.Waiting = append(report.Waiting, n.Name)
			}
		}
		return len(report.Waiting) == 0
	})
	if report.Revision != 0 {
		return nil
	}
	return OrUnfinished(err, "the change was saved, but no node has reported applying it yet:"+
		"\nHINT: see 'matriarch config history'")
}

// findFirstRevision returns the first revision of a scope after base, or else its newest. The former belongs to the
// accepted change that was derived from base, because the state machine refuses any later one.
func findFirstRevision(all fsm.ClusterParameters, scope fsm.Scope, base uint64) uint64 {
	for _, change := range all.Changes {
		if change.Scope == scope && change.Revision > base {
			return change.Revision
		}
	}
	return all.Scopes[scope].Revision
}

// RollbackPlan is a rollback of the PostgreSQL parameters to an earlier revision. It has not been committed yet.
type RollbackPlan struct {
	// Restored lists the pg_hba.conf lines, pg_ident.conf lines and admin-only parameters that the rollback brings
	// back. They need review, because an earlier revision may contain values that an attacker planted and an operator
	// has since removed.
	Restored []AccessItem

	r     *Runner
	st    view.Status
	edits []parameterEdit
}

// PlanRollback prepares a rollback of the PostgreSQL parameters to the given revision. It returns nil if the rollback
// would change nothing. Parameters that were set only for a limited time ("config try") are not restored.
func (r *Runner) PlanRollback(st view.Status, revision uint64) *RollbackPlan {
	p, t := &RollbackPlan{r: r, st: st}, st.State.Cluster.Parameters
	scopes, _ := t.ScopesAt(revision)
	for _, scope := range slices.Sorted(maps.Keys(scopes)) {
		if former := scopes[scope]; !former.Equal(t.Scopes[scope]) && former.Until.IsZero() {
			e := newReplacingEdit(scope, former)
			e.undoes = revision + 1
			p.edits = append(p.edits, e)
			present := listParameters(st.State, scope, t.Scopes[scope])
			p.Restored = append(p.Restored, Subtract(listParameters(st.State, scope, former), present)...)
		}
	}
	if p.edits == nil {
		return nil
	}
	return p
}

// Run commits the former parameters as new revisions, one for each scope.
func (p *RollbackPlan) Run(ctx context.Context, o ParameterOptions) error {
	return p.r.putParameters(ctx, p.st, o, p.edits...)
}

// TrialOptions describes a trial, which sets PostgreSQL parameters on one standby for a limited time.
type TrialOptions struct {
	Values    map[string]*string // A nil value removes the parameter from a running trial.
	For       time.Duration
	Timeout   time.Duration // for the restart
	DryRun    bool
	OnChange  func(*ParameterReport)
	OnRestart func(StandbyRestart)
}

// Validate returns an OptionError for options that no cluster would accept.
func (o TrialOptions) Validate() error {
	if o.For <= 0 {
		return BadOptionf("--for %s must be positive", o.For)
	}
	return nil
}

// ErrEmptyTrial is returned if a trial of PostgreSQL parameters would set no parameter.
var ErrEmptyTrial = errors.New("the trial would have no parameters left")

// BeginTrial sets PostgreSQL parameters on the standby n for a limited time, and restarts the standby if a parameter
// requires it. If the restart fails, the parameters are removed immediately.
func (r *Runner) BeginTrial(ctx context.Context, st view.Status, n fsm.Node, o TrialOptions) error {
	scope := fsm.TrialScope(n.ID)
	next, _ := ParameterPatch{Values: o.Values}.apply(st.State.Cluster.Parameters.Scopes[scope])
	var errs []error
	if st.State.Groups[n.Group].Lease.Holder == n.ID {
		errs = append(errs, fmt.Errorf("node %s is a primary: parameters can be tried only on a standby", n.Name))
	}
	if len(next.Values) == 0 {
		errs = append(errs, ErrEmptyTrial)
	}
	if err := errlist.Join(errs...); err != nil {
		return errlist.Join(o.Validate(), err)
	}
	// The leader's clock ends the trial. The parameters are checked even if the duration is invalid.
	next.Until = st.At.Add(max(o.For, time.Second)).UTC().Truncate(time.Second)
	var report *ParameterReport
	dryRun := ParameterOptions{DryRun: true, OnChange: func(p *ParameterReport) { report = p }}
	err := errlist.Join(o.Validate(), r.putParameters(ctx, st, dryRun, newReplacingEdit(scope, next)))
	switch {
	case err != nil:
	case len(report.Unvalidated) > 0:
		err = fmt.Errorf("node %s is unreachable: nothing was changed", n.Name)
	case o.DryRun:
		o.OnChange(report)
		return nil
	case report.NeedsRestart():
		err = restartguard.CheckStandby(st.State, n.Group)
		if err == nil {
			err = r.Confirmf("PostgreSQL will restart on %s now, and again when the trial ends.", n.Name)
		}
	}
	if err == nil {
		err = r.putParameters(ctx, st, ParameterOptions{OnChange: o.OnChange}, newReplacingEdit(scope, next))
	}
	if err != nil || !report.NeedsRestart() {
		return err
	}
	restart, restartErr := r.restartStandby(ctx, n, false, o.Timeout)
	if restartErr == nil {
		o.OnRestart(restart)
		return nil
	}
	st, err = ReadCluster(ctx, r)
	if err == nil {
		err = r.Submit(ctx, fsm.ParametersPut{Scope: scope, Base: st.State.Cluster.Parameters.Revision, By: r.By})
	}
	if err != nil {
		return message.Errorf("%w;\nDETAIL: could not end the trial and restore the previous parameters: %w",
			restartErr, err)
	}
	return message.Errorf("%w;\nDETAIL: the trial has ended", restartErr)
}

// EndTrial removes the temporary PostgreSQL parameters that are being tried out on the node n, before they expire.
func (r *Runner) EndTrial(ctx context.Context, st view.Status, n fsm.Node, o ParameterOptions) error {
	return r.putParameters(ctx, st, o, newReplacingEdit(fsm.TrialScope(n.ID), fsm.Parameters{}))
}
