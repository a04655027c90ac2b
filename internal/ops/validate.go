package ops

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// ParameterReport describes the effect of changing the PostgreSQL parameters of one scope, such as the cluster, a group
// or a node.
type ParameterReport struct {
	Scope     string            `json:"scope"`
	Revision  uint64            `json:"revision,omitempty"` // zero unless the change is committed
	TrialNode string            `json:"trial,omitempty"`    // the node on which parameters are tried out, if any
	TrialEnd  time.Time         `json:"until,omitzero"`     // when that trial ends; zero if it has ended
	Changes   []ParameterChange `json:"changes"`
	// AccessRuleChanges describes the lines that are added to or removed from pg_hba.conf and pg_ident.conf.
	AccessRuleChanges []string `json:"access_rule_changes,omitempty"`
	Warnings          []string `json:"warnings,omitempty"`    // about new lines of pg_hba.conf
	Overridden        []string `json:"overridden,omitempty"`  // changed parameters that a narrower scope sets too
	Unvalidated       []string `json:"unvalidated,omitempty"` // the nodes that could not validate the change
	Waiting           []string `json:"waiting,omitempty"`     // the nodes that have not applied the change yet

	IsEmpty bool `json:"-"` // The scope has the requested parameters already.
}

// ParameterChange is the change of one PostgreSQL parameter. Nodes names the nodes on which the change has the
// described effect.
type ParameterChange struct {
	settings.Change
	Nodes []string `json:"nodes"`
}

// keepChanges removes the changes of all parameters except the named ones.
func (p *ParameterReport) keepChanges(names []string) {
	p.Changes = slices.DeleteFunc(p.Changes, func(c ParameterChange) bool { return !slices.Contains(names, c.Name) })
}

// NeedsRestart reports whether one of the changes takes effect only after a restart.
func (p *ParameterReport) NeedsRestart() bool {
	return slices.ContainsFunc(p.Changes, func(c ParameterChange) bool {
		return c.When == settings.AtRestart && c.NodeValue == "" && c.AlterSystemValue == ""
	})
}

// validateParameters checks a change of PostgreSQL parameters locally, and then on every server that the change applies
// to. It asks for confirmation if the change may lock clients out, or admit them without authentication.
//
// The change is refused if a server is up but cannot run the validation. A node that is known to be down is skipped,
// and later ignores any value that it cannot apply. A rollback or a removal of values is never refused because a server
// did not answer, since that change may be needed to start the server again.
func (r *Runner) validateParameters(
	ctx context.Context, st view.Status, put fsm.ParametersPut, o ConfigOptions,
) (*ParameterReport, error) {
	s := st.State
	old := st.State.Cluster.Parameters.Scopes[put.Scope]
	next := put.Parameters
	newHBA := addedLines(old.HBA, next.HBA)
	badLines := pgformat.ValidateHBALines("", newHBA)
	if badLines != nil { // The servers still validate the values.
		next.HBA = old.HBA
		if next.Equal(old) {
			return nil, &InvalidError{badLines}
		}
	}
	report := &ParameterReport{
		Scope: wording.ScopeName(s, put.Scope), TrialEnd: next.Until, Changes: []ParameterChange{},
		AccessRuleChanges: DiffAccessRules(old, next), Overridden: findOverrides(s, put.Scope, old, next),
		Warnings: pgformat.WarnOfWeakHBALines(newHBA),
	}
	changed, nodes := s.WithParameters(put.Scope, next), listScopeNodes(s, put.Scope)
	if put.Scope.IsTrial() {
		report.TrialNode = nodes[0].Name
	}
	type answer struct {
		changes []settings.Change
		err     error
	}
	var unvalidated NodeErrors
	for i, a := range queryNodes(nodes, func(n fsm.Node) answer {
		p := changed.ParametersOf(n.ID, changed.RevisionOf(n.ID))
		overridden := addOverriddenValues(&p, old, next)
		changes, err := admin.ValidateParameters.Send(ctx, r.Client, n, p)
		return answer{slices.DeleteFunc(changes, func(c settings.Change) bool {
			return c.Refused == "" && overridden[c.Name]
		}), err}
	}) {
		n := nodes[i]
		if a.err != nil {
			report.Unvalidated = append(report.Unvalidated, n.Name)
			if _, isDown := st.Silence(n.ID); !isDown && put.Undoes == 0 && next.AddsTo(old) {
				unvalidated = append(unvalidated, a.err)
			}
		}
		report.addChanges(n.Name, a.changes)
	}
	exposure, lockout := findNewAccessProblems(s, changed, nodes)
	report.addAccessWarnings(exposure, lockout)
	var forceableRefusals error
	if !o.Force && !o.allowOverrides {
		forceableRefusals = checkOverrides(s, put.Scope, next, report)
	}
	forceHint := ""
	if !o.HasNoForceFlag && !put.Scope.IsTrial() {
		forceableRefusals, forceHint = suggestForce(forceableRefusals), " (--force skips them)"
	}
	switch refusals := errlist.Join(badLines, report.collectRefusals(), forceableRefusals); {
	case refusals != nil:
		return nil, &InvalidError{refusals}
	case unvalidated != nil && !o.Force:
		return nil, fmt.Errorf("nothing was changed, because some servers could not validate the change%s: %w",
			forceHint, unvalidated)
	case o.DryRun || o.skipQuestions:
		return report, nil
	}
	if err := r.confirmAccessChange(report.Scope, old, next, exposure); err != nil {
		return nil, err
	}
	return report, nil
}

func (p *ParameterReport) addAccessWarnings(exposure string, lockout fsm.Condition) {
	if lockout.Code != "" {
		p.Warnings = append(p.Warnings, lockout.String()+"; to remove the line, run "+
			"'matriarch config set --drop-hba LINE' for the same servers")
	}
	if exposure != "" {
		p.Warnings = append(p.Warnings, exposure)
	}
}

// findNewAccessProblems compares the nodes' access rules before and after a change. It returns a warning if the change
// admits clients without authentication, and a condition if the change rejects every client.
func findNewAccessProblems(before, after *fsm.State, nodes []fsm.Node) (exposure string, lockout fsm.Condition) {
	for _, n := range nodes {
		text := serverconfig.FindClusterExposure(after, n).String()
		if text != serverconfig.FindClusterExposure(before, n).String() {
			exposure = cmp.Or(exposure, text)
		}
		if found := serverconfig.FindClusterLockout(after, n); found != serverconfig.FindClusterLockout(before, n) {
			lockout = cmp.Or(lockout, found)
		}
	}
	return exposure, lockout
}

// confirmAccessChange asks the operator before a change of the access rules that locks clients out, or that lets the
// proxy in without a password. The argument exposure describes the latter, and may be empty.
func (r *Runner) confirmAccessChange(scope string, old, next fsm.Parameters, exposure string) error {
	if hasDefaultRules(old.HBA) && !hasDefaultRules(next.HBA) {
		if err := r.Confirmf("The current pg_hba.conf lines for %s will be replaced, and clients that match no new "+
			"line will be locked out. To keep the default rules, include the line 'default'.", scope); err != nil {
			return err
		}
	}
	if exposure != "" {
		if err := r.Confirmf("After this change, %s.", exposure); err != nil {
			return fmt.Errorf("%w: after this change, %s", err, exposure)
		}
	}
	return nil
}

// addChanges merges the parameter changes that one node has reported into p. The report stays sorted by parameter and
// by node.
func (p *ParameterReport) addChanges(node string, changes []settings.Change) {
	for _, change := range changes {
		i := slices.IndexFunc(p.Changes, func(c ParameterChange) bool { return c.Change == change })
		if i < 0 {
			i, p.Changes = len(p.Changes), append(p.Changes, ParameterChange{Change: change})
		}
		p.Changes[i].Nodes = append(p.Changes[i].Nodes, node)
		slices.Sort(p.Changes[i].Nodes)
	}
	slices.SortStableFunc(p.Changes, func(a, b ParameterChange) int { return strings.Compare(a.Name, b.Name) })
}

// collectRefusals returns an error that lists the values that servers have refused.
func (p *ParameterReport) collectRefusals() error {
	var merged ParameterReport // Servers that differ only in their current values share one refusal.
	for _, c := range p.Changes {
		for _, node := range c.Nodes {
			merged.addChanges(node, []settings.Change{{Name: c.Name, New: c.New, Refused: c.Refused}})
		}
	}
	var refusals []error
	for _, c := range merged.Changes {
		if c.Refused != "" {
			refusals = append(refusals, fmt.Errorf("cannot set %s = %s: %s (on %s)", c.Name, c.New, c.Refused,
				strings.Join(c.Nodes, ", ")))
		}
	}
	return errlist.Join(refusals...)
}

// listScopeNodes returns the database nodes that receive the parameters of a scope.
func listScopeNodes(s *fsm.State, scope fsm.Scope) (nodes []fsm.Node) {
	changed := s.WithParameters(scope, fsm.Parameters{})
	for _, id := range s.NodeIDs() {
		if changed.RevisionOf(id) > s.Cluster.Parameters.Revision && !s.Nodes[id].IsArbiter() {
			nodes = append(nodes, s.Nodes[id])
		}
	}
	return nodes
}

// findOverrides describes each parameter that differs between old and next and is also set in a narrower scope. The
// narrower scope's value takes precedence.
func findOverrides(s *fsm.State, scope fsm.Scope, old, next fsm.Parameters) (overrides []string) {
	widestFirst := []string{string(fsm.ClusterScope), string(fsm.WorkersScope), "group", "node", "trial"}
	rank := func(scope fsm.Scope) int {
		kind, _, _ := strings.Cut(string(scope), "/")
		return slices.Index(widestFirst, kind)
	}
	for _, other := range slices.Sorted(maps.Keys(s.Cluster.Parameters.Scopes)) {
		for name := range s.Cluster.Parameters.Scopes[other].Values {
			was, had := old.Values[name]
			is, has := next.Values[name]
			if rank(other) > rank(scope) && (had != has || was != is) {
				overrides = append(overrides, fmt.Sprintf("%s for %s", name, wording.ScopeName(s, other)))
			}
		}
	}
	return overrides
}

// addOverriddenValues adds to p, the parameters that one server will validate, the changed values that would not reach
// that server because a narrower scope, such as the node, overrides them. It also adds the new pg_hba.conf lines, and
// returns the names of the added values. Such values need validation too, because they take effect when the override is
// removed or another server joins.
func addOverriddenValues(p *fsm.Parameters, old, next fsm.Parameters) map[string]bool {
	overridden := map[string]bool{}
	for name, v := range next.Values {
		if old.Values[name] != v && p.Values[name] != v {
			p.Values[name], overridden[name] = v, true
		}
	}
	p.HBA = slices.Concat(p.HBA, addedLines(slices.Concat(p.HBA, old.HBA), next.HBA))
	return overridden
}

// hasDefaultRules reports whether the configured pg_hba.conf lines include Matriarch's default rules. An empty list
// stands for the default rules.
func hasDefaultRules(hba []string) bool {
	return len(hba) == 0 || slices.Contains(hba, fsm.DefaultLine)
}

// addedLines returns the lines that are in next but not in old. It omits the placeholder line that stands for the
// default rules.
func addedLines(old, next []string) []string {
	return Subtract(Subtract(next, old), []string{fsm.DefaultLine})
}

// DiffAccessRules describes each line of pg_hba.conf and pg_ident.conf that a change adds or removes.
func DiffAccessRules(old, next fsm.Parameters) (diff []string) {
	add := func(file string, old, next []string) {
		for _, line := range addedLines(next, old) {
			diff = append(diff, file+" without "+line)
		}
		for _, line := range addedLines(old, next) {
			diff = append(diff, file+" with "+line)
		}
	}
	add("pg_hba.conf", old.HBA, next.HBA)
	if had, has := hasDefaultRules(old.HBA), hasDefaultRules(next.HBA); had && !has {
		diff = append(diff, "pg_hba.conf without the default lines")
	} else if has && !had {
		diff = append(diff, "pg_hba.conf with the default lines")
	}
	add("pg_ident.conf", old.Ident, next.Ident)
	return diff
}
