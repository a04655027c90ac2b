package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// ConfigOptions describes a change of settings, parameters or slots.
type ConfigOptions struct {
	// Edit returns the change for the given state. If part of the request is invalid, Edit returns the error together
	// with the other parts, so that their errors are reported too.
	Edit func(*fsm.State) (fsm.ConfigChange, error)
	// Merge makes Configure call Edit again with the new state after a concurrent change. Without Merge, a concurrent
	// change causes a refusal.
	Merge bool

	DryRun         bool
	Force          bool // Saves parameters that some servers cannot validate, or would not use.
	HasNoForceFlag bool // The operator cannot set Force, so errors do not suggest it.
	// CreateRepository creates the backup repository if it is missing. Without the option, a newly configured
	// repository must exist already.
	CreateRepository bool

	// NoWait makes Configure return as soon as the change is committed. Otherwise Configure waits until the primaries
	// have created new databases and slots, because the operator's next command may need them.
	NoWait      bool
	SlotTimeout time.Duration // how long to wait for a new slot

	skipQuestions  bool // Omits the confirmation of pg_hba.conf changes, because the caller has already asked for one.
	allowOverrides bool // Skips checkOverrides, for an import or a rollback.
}

// ConfigResult is the result of a change of settings, parameters or slots.
type ConfigResult struct {
	Base       *fsm.State                     // the state that Edit was last called with
	Index      uint64                         // a Raft index at which the state includes the change
	Parameters map[fsm.Scope]*ParameterReport // for each scope whose parameters change
}

// Configure validates a change of settings, PostgreSQL parameters or replication slots, and commits all its parts in
// one Raft command. The caller must pass a recent status.
func (r *Runner) Configure(ctx context.Context, st view.Status, o ConfigOptions) (ConfigResult, error) {
	for retries := 0; ; retries++ {
		res, err := r.configureOnce(ctx, st, o)
		refusal, isRefusal := errors.AsType[*RefusedError](err)
		if !isRefusal || !refusal.Conflict || !o.Merge || retries == maxConflictRetries {
			return res, err
		}
		st, err = ReadCluster(ctx, r)
		if err != nil {
			return res, err
		}
	}
}

// maxConflictRetries limits how often a configuration change is retried after it conflicts with a concurrent change.
// Each conflict means that another change has succeeded, so up to this number of concurrent changes all complete.
const maxConflictRetries = 50

func (r *Runner) configureOnce(ctx context.Context, st view.Status, o ConfigOptions) (ConfigResult, error) {
	res := ConfigResult{Base: st.State, Index: st.State.Index}
	change, err := o.Edit(st.State)
	if sizeErr := change.CheckSize(); sizeErr != nil {
		return res, errlist.Join(err, &InvalidError{sizeErr})
	}
	commands := fsm.Parts(change)
	res.Parameters, err = r.checkChange(ctx, st, commands, err, o)
	if err != nil || o.DryRun || len(commands) == 0 {
		return res, err
	}
	var command fsm.Command = change
	if len(commands) == 1 { // A single part has a more specific permission rule and history entry.
		command = commands[0]
	}
	if err := r.Submit(ctx, command); err != nil {
		return res, err
	}
	r.recordCommand(ctx, st.State, command)
	res.Index = max(res.Index, r.minStateIndex)
	if o.NoWait {
		return res, nil
	}
	for _, c := range commands {
		switch c := c.(type) {
		case fsm.SettingsPut:
			err = r.awaitDatabases(ctx, st.State, c.Settings.Databases)
		case fsm.SlotPut:
			unfinished := fmt.Sprintf("slot %s was added to the configuration, but does not exist on the primary yet",
				c.Slot)
			err = r.awaitSlot(ctx, c, o.SlotTimeout, unfinished)
		}
		if err != nil {
			break
		}
	}
	return res, err
}

// checkChange runs every check that could refuse one of the commands, and returns all objections together with editErr.
// It asks for confirmation and creates a backup repository only if there is no other objection.
func (r *Runner) checkChange(
	ctx context.Context, st view.Status, commands []fsm.Command, editErr error, o ConfigOptions,
) (map[fsm.Scope]*ParameterReport, error) {
	accepted, refusals, err := r.simulateEach(ctx, st, commands)
	if err != nil {
		return nil, err
	}
	objections := []error{editErr}
	for _, refusal := range refusals {
		objections = append(objections, &InvalidError{refusal})
	}
	for _, c := range accepted {
		env, err := fsm.Wrap(c)
		if err == nil {
			_, err = admin.CheckCommand.Send(ctx, r.Client, rpc.Nearest, env)
		}
		objections = append(objections, err, checkCertificateSwitch(st, c))
	}
	reports, edited := map[fsm.Scope]*ParameterReport{}, st
	for _, c := range accepted {
		if put, ok := c.(fsm.ParametersPut); ok {
			o.skipQuestions = o.skipQuestions || cmp.Or(objections...) != nil
			report, err := r.validateParameters(ctx, edited, put, o)
			objections = append(objections, err)
			if err != nil {
				continue
			}
			// The servers compare with their running values, so their report repeats the changes of the scopes that
			// this loop has already validated. Only this scope's own changes belong in its report.
			if len(reports) > 0 {
				report.keepChanges(fsm.ChangedParameters(st.State.Cluster.Parameters.Scopes[put.Scope], put.Parameters))
			}
			reports[put.Scope], edited.State = report, edited.State.WithParameters(put.Scope, put.Parameters)
		}
	}
	// With o.CreateRepository, checkRepository may create a repository, which a refused change must not do.
	mayCheckRepository := !o.CreateRepository || cmp.Or(objections...) == nil
	for _, c := range accepted {
		if put, ok := c.(fsm.SettingsPut); ok && mayCheckRepository {
			objections = append(objections, r.checkRepository(ctx, st.State, put.Settings.Backups, o))
		}
	}
	return reports, joinInvalid(objections)
}

// checkCertificateSwitch refuses to leave postgresql_tls=off while an agent is down. Its standby would keep requiring
// channel binding, but pg_hba.conf cannot accept a password within TLS from a role that may also use a certificate.
func checkCertificateSwitch(st view.Status, c fsm.Command) error {
	put, isPut := c.(fsm.SettingsPut)
	if !isPut || st.State.Cluster.Settings.PostgresTLS != fsm.LinksOff || put.Settings.PostgresTLS == fsm.LinksOff {
		return nil
	}
	for _, n := range st.State.Servers() {
		if _, isSilent := st.Silence(n.ID); isSilent {
			return Refusef("cannot change postgresql_tls while node %s is down:"+
				"\nDETAIL: if its PostgreSQL still runs, it could not connect to the others;"+
				"\nHINT: start Matriarch there, or remove the node", n.Name)
		}
	}
	return nil
}

// checkRepository verifies that every server can access a newly configured backup repository, before the new settings
// are committed. If o.CreateRepository is set, the primaries first create the repository if it is missing, even if its
// configuration has not changed. A dry run creates nothing.
func (r *Runner) checkRepository(ctx context.Context, s *fsm.State, next fsm.Backups, o ConfigOptions) (err error) {
	isNew := next.Tool != s.Cluster.Settings.Backups.Tool || next.Name != s.Cluster.Settings.Backups.Name
	if next.Tool == "" || !isNew && !o.CreateRepository {
		return nil
	}
	request := admin.RepositoryCheck{Backups: next, By: r.By, MayBeMissing: o.DryRun && o.CreateRepository}
	check := func(nodes []fsm.Node) error {
		return errlist.Join(queryNodes(nodes, func(n fsm.Node) error {
			_, err := admin.CheckRepository.Send(ctx, r.Client, n, request)
			return err
		})...)
	}
	switch effect := describeFateOfStanzas(s, next); {
	case effect == "" || !isNew:
	case o.DryRun:
		r.Notifyf("%s", effect)
	default:
		if err := r.Confirmf("%s", effect); err != nil {
			return err
		}
	}
	if request.MayBeMissing {
		if err := check(slices.DeleteFunc(s.Servers(), s.IsPassive)); err != nil {
			return &InvalidError{err}
		}
		r.Notifyf("A dry run creates no repository, so it has not tested that a new one can be written.")
		return nil
	}
	if !isNew {
		if missing := check(listPrimaries(s)); missing != nil {
			if err := r.Confirmf("%v. If a mount, a permission or the configuration is wrong, stop here and "+
				"repair it. Otherwise a new, empty repository will be created there.", missing); err != nil {
				return fmt.Errorf("%w; a new, empty repository would be created, because %w", err, missing)
			}
		}
	}
	if o.CreateRepository {
		err = cmp.Or(queryNodes(listPrimaries(s), func(n fsm.Node) error {
			_, err := admin.CreateRepository.Send(ctx, r.Client, n, next)
			return err
		})...)
	}
	if err == nil {
		err = check(slices.DeleteFunc(s.Servers(), s.IsPassive))
	}
	if err != nil {
		return &InvalidError{err}
	}
	return nil
}

// describeFateOfStanzas says what the next settings do to the stanzas of the operator's archive_command, if any.
func describeFateOfStanzas(s *fsm.State, next fsm.Backups) string {
	stanzas, after := s.ListOwnStanzas(), *s
	after.Cluster.Settings.Backups = next
	var effects []string
	for _, g := range s.GroupIDs() {
		switch name, isOwn := stanzas[g]; {
		case name == after.RepositoryName(g) || isOwn && name == "" && next.Name != "":
			effects = append(effects, fmt.Sprintf("Stanza %s gets a new backup, and then its older backups expire, "+
				"except for %s.", after.RepositoryName(g), wording.Retention(next)))
		case name != "":
			effects = append(effects, fmt.Sprintf("Stanza %s receives no more WAL, unless backup_name names it.", name))
		}
	}
	return strings.Join(effects, " ")
}

// listPrimaries returns the primaries that are open to clients.
func listPrimaries(s *fsm.State) (primaries []fsm.Node) {
	for _, id := range s.GroupIDs() {
		if n, ok := s.Primary(id); ok {
			primaries = append(primaries, n)
		}
	}
	return primaries
}

// databasesTimeout is how long a primary may take to create the databases.
const databasesTimeout = 30 * time.Second

// ChangeSettings applies the function edit to the cluster's settings, and commits the result. After a concurrent change
// it applies edit again to the new settings. It sets o.Edit and o.Merge itself.
func (r *Runner) ChangeSettings(
	ctx context.Context, st view.Status, edit func(*fsm.Settings) error, o ConfigOptions,
) error {
	o.Merge = true
	o.Edit = func(s *fsm.State) (fsm.ConfigChange, error) {
		next := s.Cluster.Settings
		err := edit(&next)
		return fsm.ConfigChange{Settings: new(s.Cluster.ReplaceSettings(next, r.By))}, err
	}
	_, err := r.Configure(ctx, st, o)
	return err
}

// awaitDatabases waits until every primary has created the listed databases. It returns immediately if the earlier
// state, oldState, already had the same list.
func (r *Runner) awaitDatabases(ctx context.Context, oldState *fsm.State, databases []string) error {
	if slices.Equal(databases, oldState.Cluster.Settings.Databases) {
		return nil
	}
	for _, n := range listPrimaries(oldState) {
		if err := r.awaitNode(ctx, n, databasesTimeout, func(self *view.Self) (bool, error) {
			return slices.Equal(self.Databases, databases), nil
		}); err != nil {
			return OrUnfinished(err,
				"the setting databases was changed, but node %s has not created the databases yet:"+
					"\nHINT: see 'matriarch explain %[1]s'", n.Name)
		}
	}
	return nil
}

// ChangeGroupSettings validates and commits a change of one group's settings.
func (r *Runner) ChangeGroupSettings(ctx context.Context, st view.Status, set fsm.GroupSet) error {
	set.By = r.By
	_, err := r.Configure(ctx, st, ConfigOptions{
		Edit: func(*fsm.State) (fsm.ConfigChange, error) { return fsm.ConfigChange{Group: &set}, nil },
	})
	return err
}

// PlanAutomaticFailover returns the command that turns a group's automatic failover on or off. The caller passes the
// command to ChangeGroupSettings. A request that would change nothing is refused.
func PlanAutomaticFailover(r *Runner, g fsm.Group, on bool) (set fsm.GroupSet, err error) {
	if isOn := !g.AutoFailoverOff; isOn == on {
		err = Refusef("automatic failover is already %s", map[bool]string{true: "on", false: "off"}[on])
	}
	return fsm.GroupSet{Group: g.ID, Values: fsm.SettingValues{fsm.AutomaticFailover: fmt.Sprint(on)}, By: r.By}, err
}
