package fsm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

func init() { register(refuseBadText, ParametersPut{}) }

// Scope names the servers to which PostgreSQL parameters apply: all servers, all workers, one group or one node. A
// narrower scope overrides a wider scope. A trial scope, which holds parameters that one standby tests for a limited
// time, overrides all others.
type Scope string

// These scopes cover all servers, and the servers of all worker groups.
const (
	ClusterScope Scope = "cluster"
	WorkersScope Scope = "workers"
)

// GroupScope returns the scope of a group's servers.
func GroupScope(g GroupID) Scope { return Scope("group/" + strconv.Itoa(int(g))) }

// NodeScope returns the scope of one node's server.
func NodeScope(n NodeID) Scope { return Scope("node/" + string(n)) }

// TrialScope returns the scope of a trial: parameters that one standby tests for a limited time.
func TrialScope(n NodeID) Scope { return Scope("trial/" + string(n)) }

// IsTrial reports whether the scope holds parameters that one standby tests for a limited time.
func (x Scope) IsTrial() bool { return strings.HasPrefix(string(x), "trial/") }

// Node returns the node id in a node scope or a trial scope. The result is meaningless for other scopes.
func (x Scope) Node() NodeID {
	_, id, _ := strings.Cut(string(x), "/")
	return NodeID(id)
}

// Parameters holds the PostgreSQL parameters, pg_hba.conf lines and pg_ident.conf lines of one scope, such as the
// cluster, a group or a node. A node's own configuration file overrides them, except for parameters that a standby is
// testing for a limited time (see TrialScope).
type Parameters struct {
	Values map[string]string `json:"values,omitempty"` // Values are for postgresql.conf. Names are in lower case.
	// HBA has the lines of pg_hba.conf for clients. An empty list, or the line "default", inherits the lines of the
	// next wider scope.
	HBA      []string  `json:"hba,omitempty"`
	Ident    []string  `json:"ident,omitempty"`    // Ident has the lines of pg_ident.conf.
	Revision uint64    `json:"revision,omitempty"` // Revision is the revision of the scope's last change.
	Until    time.Time `json:"until,omitzero"`     // Until is the end of a trial, by the leader's clock.
	// OnTrial is set only by State.ParametersOf. It has the Values that come from the trial scope, which override the
	// node's own configuration file.
	OnTrial map[string]string `json:"on_trial,omitempty"`
}

// DefaultLine is a placeholder in a list of pg_hba.conf lines. It expands to the lines of the next wider scope, or to
// Matriarch's default lines if no wider scope has any.
const DefaultLine = "default"

// IsDefaultLine reports whether a line is the placeholder "default", which stands for the inherited pg_hba.conf lines.
// It ignores case and surrounding blanks.
func IsDefaultLine(line string) bool { return strings.EqualFold(strings.TrimSpace(line), DefaultLine) }

// expandDefaultLine merges two lists of pg_hba.conf lines. The argument lines belongs to a narrow scope, such as one
// node, and the argument wider to an enclosing scope, such as the cluster. Each placeholder line "default" in the
// narrow list is replaced by the wider list. If the narrow list is empty, the result is the wider list.
func expandDefaultLine(wider, lines []string) []string {
	if len(lines) == 0 {
		return wider
	}
	var out []string
	for _, l := range lines {
		if IsDefaultLine(l) && len(wider) > 0 {
			out = append(out, wider...)
		} else {
			out = append(out, l)
		}
	}
	return out
}

// Equal reports whether p and o have the same parameter values, the same pg_hba.conf and pg_ident.conf lines, and the
// same expiry time.
func (p Parameters) Equal(o Parameters) bool {
	return maps.Equal(p.Values, o.Values) && slices.Equal(p.HBA, o.HBA) && slices.Equal(p.Ident, o.Ident) &&
		p.Until.Equal(o.Until)
}

// ClusterParameters holds the Parameters of all scopes, and their latest changes.
type ClusterParameters struct {
	Revision uint64               `json:"revision,omitempty"`
	Scopes   map[Scope]Parameters `json:"scopes,omitempty"`
	Changes  []ParametersChange   `json:"changes,omitempty"` // oldest first
}

// ParametersChange records one change of the cluster's PostgreSQL parameters, with the previous parameters of the
// changed scope.
type ParametersChange struct {
	Revision uint64     `json:"revision"`
	At       time.Time  `json:"at"`
	By       Author     `json:"by"`
	Scope    Scope      `json:"scope"`
	Previous Parameters `json:"previous"`
	Undoes   uint64     `json:"undoes,omitempty"` // Undoes is the oldest revision that this change reverts, or 0.
}

const (
	maxRevisions  = 30
	maxParameters = 64 << 10 // The limit is in bytes, and applies to each scope.
)

// ParametersPut is the command that replaces the PostgreSQL parameters, pg_hba.conf lines and pg_ident.conf lines of
// one scope.
type ParametersPut struct {
	Scope Scope `json:"scope"`
	// Base is the revision that was edited. The command is refused if the scope has changed since.
	Base       uint64     `json:"base"`
	Parameters Parameters `json:"parameters"`
	By         Author     `json:"by"`
	Undoes     uint64     `json:"undoes,omitempty"` // See ParametersChange.
}

// Kind implements Command.
func (ParametersPut) Kind() string { return "parameters_put" }

func (c ParametersPut) apply(e transition) Result {
	t := &e.Cluster.Parameters
	// The parameters of a group outlive its last node and apply to a later group of that number, so they stay editable.
	was, exists := t.Scopes[c.Scope]
	if why := e.describeInvalidScope(c.Scope); why != "" && !exists {
		return refuse("%s", why)
	}
	switch beginsTrial, n := c.Scope.IsTrial() && len(c.Parameters.Values) > 0, e.Nodes[c.Scope.Node()]; {
	case beginsTrial == c.Parameters.Until.IsZero():
		return refuse("an end time is required when parameters are tried temporarily on a standby, and not allowed " +
			"for other parameter changes")
	case beginsTrial && e.Groups[n.Group].Lease.Holder == n.ID:
		return refuse("node %s is the primary%s: parameters can be tried only on a standby", n.Name,
			e.Label(n.Group).Of())
	}
	if was.Revision > c.Base {
		who := "an unknown user"
		for _, change := range t.Changes {
			if change.Revision == was.Revision && change.By.Kind != "" {
				who = change.By.String()
			}
		}
		return refuseConflict("%s made a concurrent change: revision %d changed the same parameters, and your "+
			"change is based on revision %d;"+
			"\nHINT: see 'matriarch config history', then edit again", who, was.Revision, c.Base)
	}
	if err := c.Parameters.Validate(); err != nil {
		return refuse("%s", err)
	}
	if b, err := json.Marshal(c.Parameters); err != nil || len(b) > maxParameters {
		return refuse("the parameters and access rules are too large: the limit is %d kB for each scope, such as "+
			"the cluster or a node", maxParameters>>10)
	}
	if was.Equal(c.Parameters) {
		return done
	}
	t.Revision++
	c.Parameters.Revision = t.Revision
	t.Scopes = cloneWith(t.Scopes, c.Scope, c.Parameters)
	t.Changes = appendBounded(t.Changes, maxRevisions, ParametersChange{
		Revision: t.Revision, At: e.at, By: c.By, Scope: c.Scope, Previous: was, Undoes: c.Undoes,
	})
	for _, id := range e.GroupIDs() {
		if e.scopeCovers(c.Scope, id) {
			names := strings.Join(ChangedParameters(was, c.Parameters), ", ")
			e.record(e.Groups[id], Event{Kind: EventParameters, Number: t.Revision, Subject: names, By: c.By})
		}
	}
	return done
}

// HasTrial reports whether a node is testing PostgreSQL parameters for a limited time (see TrialScope).
func (s *State) HasTrial(n NodeID) bool {
	return !s.Cluster.Parameters.Scopes[TrialScope(n)].Until.IsZero()
}

// ChangedParameters returns the names of the parameters that differ between a and b, followed by pg_hba.conf and
// pg_ident.conf if their lines differ. It omits the values, which may be passwords.
func ChangedParameters(a, b Parameters) []string {
	all := map[string]string{}
	maps.Copy(all, a.Values)
	maps.Copy(all, b.Values)
	maps.DeleteFunc(all, func(name, _ string) bool {
		was, had := a.Values[name]
		is, has := b.Values[name]
		return was == is && had == has
	})
	names := slices.Sorted(maps.Keys(all))
	if !slices.Equal(a.HBA, b.HBA) {
		names = append(names, "pg_hba.conf")
	}
	if !slices.Equal(a.Ident, b.Ident) {
		names = append(names, "pg_ident.conf")
	}
	return names
}

// describeInvalidScope says why a scope refers to no servers. It is empty for a valid scope.
func (s *State) describeInvalidScope(scope Scope) string {
	kind, name, _ := strings.Cut(string(scope), "/")
	switch {
	case scope == ClusterScope || scope == WorkersScope:
		return ""
	case kind == "group":
		n, _ := strconv.Atoi(name)
		if g := GroupID(n); scope == GroupScope(g) && s.Groups[g].ID == g && len(s.Members(g)) > 0 {
			return ""
		}
		return fmt.Sprintf("group %s does not exist", name)
	case kind == "node" || kind == "trial":
		if n, ok := s.Nodes[NodeID(name)]; ok && n.IsArbiter() {
			return fmt.Sprintf("node %s is an arbiter: it has no PostgreSQL", n.Name)
		} else if ok {
			return ""
		}
		return fmt.Sprintf("node %s is not a member of this cluster", name)
	}
	return fmt.Sprintf("invalid parameter scope %q", scope)
}

// scopeCovers reports whether the PostgreSQL parameters of the given scope apply to any server of the group.
func (s *State) scopeCovers(scope Scope, g GroupID) bool {
	return slices.ContainsFunc(s.Members(g), func(n Node) bool { return slices.Contains(ScopesOf(n), scope) })
}

// ScopesOf returns the scopes whose PostgreSQL parameters apply to a node, from the widest (the cluster) to the
// narrowest.
func ScopesOf(n Node) []Scope {
	if n.IsArbiter() {
		return nil
	}
	out := []Scope{ClusterScope}
	if n.Group != 0 {
		out = append(out, WorkersScope)
	}
	return append(out, GroupScope(n.Group), NodeScope(n.ID), TrialScope(n.ID))
}

// ParametersOf merges the scopes that apply to a node, and returns the node's parameters as of a revision. If the
// revision is no longer recorded, it uses the current parameters.
func (s *State) ParametersOf(id NodeID, revision uint64) Parameters {
	n, ok := s.Nodes[id]
	if !ok || revision == 0 {
		return Parameters{}
	}
	set, known := s.Cluster.Parameters.ScopesAt(revision)
	if !known {
		set = s.Cluster.Parameters.Scopes
	}
	out := Parameters{Revision: revision, Values: map[string]string{}}
	for _, scope := range ScopesOf(n) {
		p := set[scope]
		maps.Copy(out.Values, p.Values)
		out.HBA = expandDefaultLine(out.HBA, p.HBA)
		if len(p.Ident) > 0 {
			out.Ident = p.Ident
		}
		if scope.IsTrial() {
			out.OnTrial = p.Values
		}
	}
	return out
}

// RevisionOf returns the newest revision that changed the PostgreSQL parameters of any scope that applies to the node,
// or 0.
func (s *State) RevisionOf(id NodeID) (last uint64) {
	n, ok := s.Nodes[id]
	if !ok || s.Cluster.Parameters.Revision == 0 {
		return 0
	}
	for _, scope := range ScopesOf(n) {
		last = max(last, s.Cluster.Parameters.Scopes[scope].Revision)
	}
	return last
}

// WithParameters returns a copy of the state in which the scope has the given parameters, under the next revision.
func (s *State) WithParameters(scope Scope, p Parameters) *State {
	next := *s
	next.Cluster.Parameters.Revision++
	p.Revision = next.Cluster.Parameters.Revision
	next.Cluster.Parameters.Scopes = cloneWith(s.Cluster.Parameters.Scopes, scope, p)
	return &next
}

// ScopesAt returns the parameters of all scopes as of a revision. ok is false if that revision is not known.
func (t ClusterParameters) ScopesAt(revision uint64) (scopes map[Scope]Parameters, ok bool) {
	oldest := t.Revision
	if len(t.Changes) > 0 {
		oldest = t.Changes[0].Revision - 1
	}
	if revision > t.Revision || revision < oldest {
		return nil, false
	}
	scopes = maps.Clone(t.Scopes)
	for _, c := range slices.Backward(t.Changes) {
		if c.Revision > revision {
			scopes[c.Scope] = c.Previous
		}
	}
	return scopes, true
}

// UndoTarget returns the revision of the PostgreSQL parameters that the next undo restores. That is the revision before
// the last change that is still in effect. Earlier undos, and the changes that they reverted, are skipped.
func (t ClusterParameters) UndoTarget() uint64 {
	last := t.Revision
	for _, c := range slices.Backward(t.Changes) {
		if c.Revision == last && c.Undoes > 0 {
			last = c.Undoes - 1
		}
	}
	return max(last, 1) - 1
}

var (
	parameterName = regexp.MustCompile(`^[a-z_][a-z0-9_$]*(\.[a-z_][a-z0-9_$]*)*$`)
	leadingWord   = regexp.MustCompile(`^[\w$.-]{0,64}`)
)

// Validate checks the syntax of parameter names, values and authentication lines, and returns the first error. The
// state machine and each server call it before any other check. The error quotes no value and no authentication option,
// because the replicated state stores the error.
func (p Parameters) Validate() error {
	for _, values := range []map[string]string{p.Values, p.OnTrial} {
		for _, name := range slices.Sorted(maps.Keys(values)) {
			if !parameterName.MatchString(name) || strings.ContainsAny(values[name], "\n\r\x00") {
				return fmt.Errorf("invalid parameter %q: the name must be in lower case, and the value must be a "+
					"single line",
					leadingWord.FindString(name))
			}
		}
	}
	return cmp.Or(validateAuthLines("hba", p.HBA), validateAuthLines("ident", p.Ident))
}

func validateAuthLines(key string, lines []string) error {
	for i, line := range lines {
		if err := validateAuthLine(line); err != nil {
			return fmt.Errorf("invalid pg_%s.conf line (number %d in the list): %w", key, i+1, err)
		}
	}
	return nil
}

func validateAuthLine(text string) error {
	if err := CheckOneAuthLine(text); err != nil {
		return err
	}
	line := ParseAuthLine(text)
	if len(line) == 0 {
		return nil
	}
	for _, t := range line[0] { // A file in the first column could supply the word include.
		if t.File() != "" || strings.HasPrefix(strings.ToLower(t.Text), "include") {
			return errors.New("the first column must not be an include directive or an @file, because they refer to " +
				"files on one host")
		}
	}
	const afterUser = 3
	for column := afterUser; column <= line.MethodColumn() && column < len(line); column++ {
		if line[column][0].File() != "" {
			return errors.New("the address and the method must not be an @file, because Matriarch must know whom " +
				"the rule trusts")
		}
	}
	return nil
}

// AddsTo reports whether p adds or changes a parameter value or an authentication line, compared with old. The caller
// then has to have every running server validate p. A change that only removes entries needs no validation.
func (p Parameters) AddsTo(old Parameters) bool {
	for name, value := range p.Values {
		if was, had := old.Values[name]; !had || was != value {
			return true
		}
	}
	return addsLine(old.HBA, p.HBA) || addsLine(old.Ident, p.Ident)
}

// addsLine reports whether the second list of pg_hba.conf or pg_ident.conf lines contains a line that is missing from
// the first list. It ignores the placeholder line "default", which is not an authentication rule.
func addsLine(old, next []string) bool {
	return slices.ContainsFunc(next, func(l string) bool { return !IsDefaultLine(l) && !slices.Contains(old, l) })
}
