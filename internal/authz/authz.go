package authz

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// CommandRules returns the permission rules for Raft commands, in the order in which they are evaluated.
func CommandRules() []rpc.Rule { return slices.Clone(commandRules) }

// CheckCall checks whether the caller may make the named RPC with the given body, and returns the permission rule that
// allows it. If the RPC carries a Raft command, CheckCall also checks the permission for that command, and returns the
// command's rule. Every error is a *transport.Error.
func CheckCall(r rpc.Request, call string, body json.RawMessage) (rpc.Rule, error) {
	m := rpc.Lookup(call)
	if m == nil {
		return findAllowingRule(nil, r, call, body)
	}
	rule, err := findAllowingRule(m.Rules, r, call, body)
	if err != nil || m.Command == nil {
		return rule, err
	}
	command, err := m.Command(body)
	if _, hasCode := errors.AsType[*transport.Error](err); hasCode {
		return rpc.Rule{}, err
	} else if err != nil {
		return rpc.Rule{}, &transport.Error{Code: transport.CodeBadRequest, Message: "could not decode " +
			"request: " + err.Error()}
	}
	// An RPC that is open to users may carry only the kinds of commands that an admin may submit, even if the caller is
	// a node.
	if m.AllowsAdmin() && !isCommandForUsers(command.Kind()) {
		return rpc.Rule{}, permissionError(0, 0, fmt.Sprintf("%q as an administrative command", command.Kind()))
	}
	rule, err = CheckCommand(r, command)
	if m.SkipAudit {
		rule.Audit = ""
	}
	return rule, err
}

// CheckCommand checks whether the caller may submit a Raft command, and returns the permission rule that allows it.
// Every error is a *transport.Error.
func CheckCommand(r rpc.Request, c fsm.Command) (rpc.Rule, error) {
	rule, err := findAllowingRule(commandRules, r, c.Kind(), c)
	switch c := c.(type) {
	case fsm.ConfigChange:
		if sizeErr := c.CheckSize(); err == nil && sizeErr != nil {
			return rpc.Rule{}, &transport.Error{Code: transport.CodeBadRequest, Message: sizeErr.Error()}
		}
		for _, part := range fsm.Parts(c) {
			if err == nil {
				var ofPart rpc.Rule
				ofPart, err = CheckCommand(r, part)
				rule.AuditSubject = cmp.Or(rule.AuditSubject, ofPart.AuditSubject)
			}
		}
	case fsm.SettingsPut:
		rule.AuditSubject = strings.Join(listChangedKeys(r.State.Cluster.Settings, c.Settings), ", ")
	case fsm.NodeTagsSet:
		rule.AuditSubject = r.State.Nodes[c.Node].Name
	case fsm.NodeRemove:
		rule.AuditSubject = r.State.Nodes[c.Node].Name
	}
	return rule, err
}

// listChangedKeys returns the keys of the cluster settings whose values differ.
func listChangedKeys(old, next fsm.Settings) (keys []string) {
	oldValues := fsm.ClusterSettings(&old).Values()
	for _, setting := range fsm.ClusterSettings(&next) {
		if setting.Get() != oldValues[setting.Key] {
			keys = append(keys, setting.Key)
		}
	}
	return keys
}

func findAllowingRule(table []rpc.Rule, r rpc.Request, name string, content any) (rpc.Rule, error) {
	var allowedByAny rpc.Caller
	for _, rule := range table {
		if rule.Name == name {
			allowedByAny |= rule.Allowed
		}
	}
	// Some rules compare the request with values that a viewer may not see. If no rule for this request allows the
	// caller, the caller is refused before that comparison. Otherwise the error message could confirm a guessed value.
	if allowedByAny&r.Caller == 0 {
		return rpc.Rule{}, permissionError(r.Caller, allowedByAny, fmt.Sprintf("request %.64q", name))
	}
	for _, rule := range table {
		switch {
		case rule.Name != name || rule.Covers != nil && !rule.Covers(r, content):
		case rule.Allowed&r.Caller == 0:
			return rpc.Rule{}, permissionError(r.Caller, rule.Allowed, rule.Purpose+listPrivileged(r, content))
		default:
			return rule, nil
		}
	}
	return rpc.Rule{}, permissionError(r.Caller, 0, fmt.Sprintf("this form of %q", name))
}

// listPrivileged returns a suffix for a permission error, which lists the parameters in the request that only an admin
// may change.
func listPrivileged(r rpc.Request, content any) string {
	if c, ok := content.(fsm.ParametersPut); ok {
		if names := privilegedChanges(r.State.Cluster.Parameters.Scopes[c.Scope], c.Parameters); len(names) > 0 {
			return ": " + strings.Join(names, ", ")
		}
	}
	return ""
}

func permissionError(caller, allowed rpc.Caller, detail string) error {
	e := &transport.Error{Code: transport.CodeRefused}
	switch {
	case caller == rpc.RemovedNode:
		e.Message = "this node was removed from the cluster permanently"
		return e
	case caller&rpc.Arbiters != 0 && allowed&rpc.DatabaseNode != 0:
		e.Message, e.Hint = "an arbiter may not make this request", "run the command on a host with a database"
	case allowed&rpc.Operator != 0:
		e.Message = "this command requires the operator role"
	case allowed&rpc.Admin != 0:
		e.Message = "this command requires the admin role"
	case allowed != 0:
		e.Message = "only cluster nodes may make this request"
	default:
		e.Message = "this version of matriarch has no permission rule that allows the request"
	}
	e.Message, e.Detail = "permission denied: "+e.Message, detail
	return e
}
