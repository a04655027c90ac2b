package ops

import (
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

// checkOverrides returns an error if the next parameters of a scope would not take effect, or would let the default
// access rules take effect. report holds each server's validation result.
func checkOverrides(s *fsm.State, scope fsm.Scope, next fsm.Parameters, report *ParameterReport) error {
	old := s.Cluster.Parameters.Scopes[scope]
	changed := s.WithParameters(scope, next)
	nodes := listScopeNodes(s, scope)
	names := fsm.ChangedParameters(old, next)
	return errlist.Join(
		report.checkNotOverriddenByFiles(names),
		checkValuesApply(changed, nodes, names, next),
		checkRulesNotOverridden(changed, nodes, addedLines(old.HBA, next.HBA)),
		checkRulesNotDropped(s, changed, nodes),
	)
}

// suggestForce adds to each refusal in err that --force overrides it.
func suggestForce(err error) error {
	items := errlist.Flatten(err)
	for i, item := range items {
		items[i] = message.Errorf("%w,\nHINT: or use --force", item)
	}
	return errlist.Join(items...)
}

// checkNotOverriddenByFiles returns an error for each of the named parameters whose new value a node's configuration
// file or postgresql.auto.conf would override.
func (p *ParameterReport) checkNotOverriddenByFiles(names []string) error {
	var errs []error
	for _, c := range p.Changes {
		switch {
		case c.Default || !slices.Contains(names, c.Name):
		case c.AlterSystemValue != "" && !pgformat.SameValue(c.AlterSystemValue, c.New):
			errs = append(errs, message.Errorf("the change of %s would have no effect on %s, because ALTER SYSTEM "+
				"overrides it:"+
				"\nHINT: run ALTER SYSTEM RESET %[1]s there", c.Name, strings.Join(c.Nodes, ", ")))
		case c.NodeValue != "" && !pgformat.SameValue(c.NodeValue, c.New):
			errs = append(errs, message.Errorf("the change of %s would have no effect on %s, because the node's "+
				"configuration file overrides it:"+
				"\nHINT: remove the value from that file and run 'matriarch reload'",
				c.Name, strings.Join(c.Nodes, ", ")))
		}
	}
	return errlist.Join(errs...)
}

// checkRulesNotOverridden returns an error if new pg_hba.conf lines would not apply to all the given nodes, because a
// narrower scope replaces the lines. The state must already contain the new lines.
func checkRulesNotOverridden(s *fsm.State, nodes []fsm.Node, newLines []string) error {
	var missed []string
	for _, n := range nodes {
		if len(Subtract(newLines, s.ParametersOf(n.ID, s.RevisionOf(n.ID)).HBA)) > 0 {
			missed = append(missed, n.Name)
		}
	}
	if len(missed) == 0 {
		return nil
	}
	slices.Sort(missed)
	return message.Errorf("the new pg_hba.conf lines would have no effect on %s, because a more specific list "+
		"replaces them:"+
		"\nHINT: add them to the scope that 'matriarch config show' names", strings.Join(missed, ", "))
}

// checkValuesApply returns an error for each of the named parameters whose value in next would apply to none of the
// nodes, because narrower scopes set the parameter too. The state must already contain the new values.
func checkValuesApply(s *fsm.State, nodes []fsm.Node, names []string, next fsm.Parameters) error {
	var errs []error
	for _, name := range names {
		value, isSet := next.Values[name]
		applies := func(n fsm.Node) bool {
			effective := s.ParametersOf(n.ID, s.RevisionOf(n.ID))
			_, isOnTrial := effective.OnTrial[name]
			return effective.Values[name] == value || isOnTrial
		}
		if isSet && len(nodes) > 0 && !slices.ContainsFunc(nodes, applies) {
			errs = append(errs, message.Errorf("the change of %s would have no effect, because every server has a "+
				"more specific value:"+
				"\nHINT: change the scope that 'matriarch config show' names", name))
		}
	}
	return errlist.Join(errs...)
}

// checkRulesNotDropped returns an error if a change removes all access rules of a node in a cluster without
// closed_by_default, such as an adopted one. The default rules of such a cluster admit clients from any address.
func checkRulesNotDropped(before, after *fsm.State, nodes []fsm.Node) error {
	for _, n := range nodes {
		old := before.ParametersOf(n.ID, before.RevisionOf(n.ID))
		next := after.ParametersOf(n.ID, after.RevisionOf(n.ID))
		if !before.Cluster.Settings.ClosedByDefault && !hasDefaultRules(old.HBA) && len(next.HBA) == 0 {
			return message.Errorf("the change would replace the pg_hba.conf lines of %s by the default rules, which "+
				"admit passwords from any address:"+
				"\nHINT: include the current lines", n.Name)
		}
	}
	return nil
}
