package fsm

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

func init() { register(sanitizeText, ProtocolSet{}) }

// Protocol is the highest protocol version that this binary understands. The version covers the commands in the Raft
// log and their fields.
const Protocol = 4

// OldestProtocol is the protocol version of the previous release, the oldest one that may run beside this binary. A
// cluster with a lower active version is migrated before it makes any other change. Only the apply methods may test for
// such a version, because stored log entries must keep the meaning that they had when they were committed.
const OldestProtocol = 3

// NeedsMigration reports whether the cluster's active protocol version is below OldestProtocol.
func (s *State) NeedsMigration() bool {
	return s.Cluster.ActiveProtocol > 0 && s.Cluster.ActiveProtocol < OldestProtocol
}

// This file lets binaries of two releases apply one Raft log during a rolling upgrade (design/raft.md#versions).
//
// A release that adds a command or a field raises Protocol and marks the addition. A new field gets a tag such as
// `since:"4"`, and a new command implements the interface versioned. The zero value of a new field must mean what
// earlier versions did, and must be omitted from JSON.
//
// Nothing newer than Cluster.ActiveProtocol enters the Raft log. An operator raises that version once every node's
// binary knows the new one. Until then each node may return to its previous binary.

// versioned is a command that was added after OldestProtocol, or whose version depends on its content.
type versioned interface{ since() int }

// ignorable marks a command that an older binary may skip instead of stopping. No decision may depend on such a
// command.
type ignorable interface{ ignorable() }

// since returns the protocol version that this command activates. A binary that does not know this version therefore
// stops at this Raft log entry, before it can misread later entries.
func (c ProtocolSet) since() int { return c.Version }

// since returns the protocol version of the first node, with which the cluster begins.
func (c Bootstrap) since() int { return c.Node.Protocol }

// RequiredProtocol returns the lowest protocol version that knows the command and all of its non-zero fields.
func RequiredProtocol(c Command) int {
	need := 1
	if n, ok := c.(versioned); ok {
		need = n.since()
	}
	return max(need, versionOfFields(reflect.ValueOf(c)))
}

// ProtocolError reports a command that requires a newer protocol version than the cluster has activated.
type ProtocolError struct {
	Kind             string
	Required, Active int
}

// Error implements error.
func (n *ProtocolError) Error() string {
	return fmt.Sprintf("this request requires protocol version %d (%s), but the cluster still uses version %d so "+
		"that older binaries can take part: upgrade every node", n.Required, n.Kind, n.Active)
}

// Refusal converts the error to the Result of a refused command, with the hint to finish the upgrade.
func (n *ProtocolError) Refusal() Result {
	return refuse("%v;\nHINT: then run 'matriarch upgrade finish'", n)
}

// AdaptToProtocol returns the command in a form that the cluster's active protocol version allows. From a Join or
// NodePut command it removes the fields that are too new, because these commands only describe a node. For any other
// command that is too new, it returns a *ProtocolError. ProtocolSet is exempt, because it raises the version. If
// activeVersion is 0, the cluster is not bootstrapped yet, and every command is allowed.
func AdaptToProtocol(c Command, activeVersion int) (Command, error) {
	if activeVersion != 0 && activeVersion < StrictAutoProtocol {
		c = withoutStrictAuto(c)
	}
	if activeVersion == 0 || RequiredProtocol(c) <= activeVersion {
		return c, nil
	}
	switch newer := c.(type) {
	case Join:
		c = WithoutNewerFields(newer, activeVersion)
	case NodePut:
		c = WithoutNewerFields(newer, activeVersion)
	case ProtocolSet:
		return c, nil // ProtocolSet.apply checks the versions of the nodes.
	}
	if need := RequiredProtocol(c); need > activeVersion {
		return nil, &ProtocolError{c.Kind(), need, activeVersion}
	}
	return c, nil
}

// WithoutNewerFields returns the struct v with every field cleared that was added after the given protocol version. It
// descends into nested structs, but not into pointers, slices or maps.
func WithoutNewerFields[T any](v T, version int) T {
	clearNewerFields(reflect.ValueOf(&v).Elem(), version)
	return v
}

func clearNewerFields(v reflect.Value, version int) {
	for i := range v.NumField() {
		f := v.Field(i)
		switch {
		case !v.Type().Field(i).IsExported():
		case sinceTag(v.Type().Field(i)) > version:
			f.SetZero()
		case f.Kind() == reflect.Struct:
			clearNewerFields(f, version)
		}
	}
}

// versionOfFields returns the highest protocol version among the fields of v that are not zero.
func versionOfFields(v reflect.Value) int {
	need := 1
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			need = versionOfFields(v.Elem())
		}
	case reflect.Slice:
		for i := range v.Len() {
			need = max(need, versionOfFields(v.Index(i)))
		}
	case reflect.Map:
		for _, k := range v.MapKeys() {
			need = max(need, versionOfFields(v.MapIndex(k)))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			f := v.Type().Field(i)
			if f.IsExported() && !v.Field(i).IsZero() {
				need = max(need, sinceTag(f), versionOfFields(v.Field(i)))
			}
		}
	}
	return need
}

// sinceTag returns the protocol version in a field's `since` tag, or 1 if the field has no such tag.
func sinceTag(f reflect.StructField) int {
	version, _ := strconv.Atoi(f.Tag.Get("since"))
	return max(version, 1)
}

// ProtocolSet is the command that finishes a rolling upgrade by raising Cluster.ActiveProtocol. It is refused while any
// node's binary does not know the version. An older binary that is started afterwards stops at this entry.
type ProtocolSet struct {
	Version int `json:"version"`
}

// Kind implements Command.
func (ProtocolSet) Kind() string { return "protocol_set" }

func (c ProtocolSet) apply(e transition) Result {
	if old := e.OutdatedNodes(c.Version); len(old) > 0 {
		return refuse("protocol version %d is not supported by every node:\nHINT: upgrade matriarch on %s first",
			c.Version, strings.Join(old, ", "))
	}
	if e.Cluster.ActiveProtocol < StrictAutoProtocol && c.Version >= StrictAutoProtocol {
		for id, g := range e.Groups {
			e.Groups[id] = e.applyStrictAuto(g)
		}
	}
	e.Cluster.ActiveProtocol = max(e.Cluster.ActiveProtocol, c.Version)
	return done
}

// OutdatedNodes returns the name and release of each node whose binary does not know the given protocol version.
func (s *State) OutdatedNodes(version int) []string {
	var out []string
	for _, n := range s.Nodes {
		if n.Protocol < version {
			out = append(out, fmt.Sprintf("%s (%s)", n.Name, n.Version))
		}
	}
	slices.Sort(out)
	return out
}
