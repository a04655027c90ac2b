package fsm

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

func init() { register(sanitizeText, ProtocolSet{}) }

// Protocol is the highest command version this binary understands.
const Protocol = 1

// This file lets binaries of two releases apply one Raft log during a rolling upgrade (decisions 31 and 96).
//
// A release that adds a command or a field raises Protocol and marks the addition: a field with a tag such as
// `since:"2"`, a command with the method of the interface versioned. The zero value of a new field must mean what
// earlier versions did, and must be omitted from JSON.
//
// Nothing newer than Cluster.Gate enters the log. An operator raises the gate once every node's binary knows the new
// version. Until then each node may return to its previous binary.

// versioned is a command that was added after protocol version 1, or whose version depends on its content.
type versioned interface{ since() int }

// ignorable is a command that a binary skips if it does not know it. No decision may depend on such a command.
type ignorable interface{ ignorable() }

// since makes an older binary stop at the entry that raises the gate.
func (c ProtocolSet) since() int { return c.Version }

// since makes a cluster begin with the protocol version of its first node.
func (c Bootstrap) since() int { return c.Node.Protocol }

// RequiredProtocol returns the lowest protocol version that has the command and all fields that are set in it.
func RequiredProtocol(c Command) int {
	need := 1
	if n, ok := c.(versioned); ok {
		need = n.since()
	}
	return max(need, versionOfFields(reflect.ValueOf(c)))
}

// ProtocolError is the error for a command that is newer than the gate.
type ProtocolError struct {
	Kind             string
	Required, Active int
}

// Error implements error.
func (n *ProtocolError) Error() string {
	return fmt.Sprintf("this needs command version %d (%s), and the cluster still works with version %d, "+
		"so that older binaries can take part: upgrade every node", n.Required, n.Kind, n.Active)
}

// Refusal returns the error as the answer to the command.
func (n *ProtocolError) Refusal() Result { return refuse("%v", n).withHint(HintFinishUpgrade, "") }

// AdaptToProtocol returns the command in a form that may enter the log of a cluster with the given gate. A node's
// description of itself loses its newer fields. Any other command that is newer than the gate is refused with
// *ProtocolError. The gate is 0 before the cluster is bootstrapped.
func AdaptToProtocol(c Command, gate int) (Command, error) {
	if gate == 0 || RequiredProtocol(c) <= gate {
		return c, nil
	}
	switch newer := c.(type) {
	case Join:
		c = WithoutNewerFields(newer, gate)
	case NodePut:
		c = WithoutNewerFields(newer, gate)
	case ProtocolSet:
		return c, nil // ProtocolSet.apply checks the versions of the nodes.
	}
	if need := RequiredProtocol(c); need > gate {
		return nil, &ProtocolError{c.Kind(), need, gate}
	}
	return c, nil
}

// WithoutNewerFields returns v, a plain struct, without the fields that are newer than the gate.
func WithoutNewerFields[T any](v T, gate int) T {
	clearNewerFields(reflect.ValueOf(&v).Elem(), gate)
	return v
}

func clearNewerFields(v reflect.Value, gate int) {
	for i := range v.NumField() {
		f := v.Field(i)
		switch {
		case !v.Type().Field(i).IsExported():
		case sinceTag(v.Type().Field(i)) > gate:
			f.SetZero()
		case f.Kind() == reflect.Struct:
			clearNewerFields(f, gate)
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

func sinceTag(f reflect.StructField) int {
	version, _ := strconv.Atoi(f.Tag.Get("since"))
	return max(version, 1)
}

// ProtocolSet finishes a rolling upgrade by raising Cluster.Gate. It is refused while a node's binary is older. An older
// binary that is started afterwards stops at this entry.
type ProtocolSet struct {
	Version int `json:"gate"`
}

// Kind implements Command.
func (ProtocolSet) Kind() string { return "gate_set" }

func (c ProtocolSet) apply(e transition) Result {
	if old := e.OutdatedNodes(c.Version); len(old) > 0 {
		return refuse("version %d of the commands is not known to every node: upgrade matriarch on %s first",
			c.Version, strings.Join(old, ", "))
	}
	e.Cluster.ActiveProtocol = max(e.Cluster.ActiveProtocol, c.Version)
	return done
}

// OutdatedNodes returns the name and release of each node whose binary does not know a protocol version.
func (s *State) OutdatedNodes(gate int) []string {
	var out []string
	for _, n := range s.Nodes {
		if n.Protocol < gate {
			out = append(out, fmt.Sprintf("%s (%s)", n.Name, n.Version))
		}
	}
	slices.Sort(out)
	return out
}
