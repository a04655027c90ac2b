package fsm

import (
	"bytes"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

type inner struct {
	Old int
	New string `since:"5"`
}

type sample struct {
	A    int
	B    *bool  `since:"2"`
	C    []byte `since:"2"`
	In   inner
	Many map[string]inner
	List []inner
	P    *inner
}

func (sample) Kind() string { return "sample" }

func (sample) apply(transition) Result { return done }

// futureCommand and futureHint are commands of the next protocol version. This binary has not registered them.
type (
	futureCommand struct{ sample }
	futureHint    struct{ futureCommand }
)

func (futureCommand) since() int { return Protocol + 1 }

func (futureHint) ignorable() {}

func TestRequiredProtocol(t *testing.T) {
	for name, tt := range map[string]struct {
		c    Command
		want int
	}{
		"plain":            {sample{A: 1, In: inner{Old: 1}}, 1},
		"pointer":          {sample{B: new(false)}, 2},
		"in a struct":      {sample{B: new(true), In: inner{New: "x"}}, 5},
		"in a map":         {sample{Many: map[string]inner{"a": {}, "b": {New: "x"}}}, 5},
		"in a slice":       {sample{C: []byte{1}, List: []inner{{}, {Old: 1}}}, 2},
		"behind a pointer": {sample{P: &inner{New: "x"}}, 5},
		"protocol change":  {ProtocolSet{7}, 7},
		"bootstrap":        {Bootstrap{Node: Node{Protocol: 2}}, 2},
		"command":          {futureCommand{}, Protocol + 1},
	} {
		if got := RequiredProtocol(tt.c); got != tt.want {
			t.Errorf("%s: needs %d, want %d", name, got, tt.want)
		}
	}
}

func TestWithoutNewerFields(t *testing.T) {
	full := sample{A: 1, B: new(true), C: []byte{1}, In: inner{1, "x"}}
	for active, want := range map[int]sample{
		1: {A: 1, In: inner{Old: 1}}, 2: {A: 1, B: new(true), C: []byte{1}, In: inner{Old: 1}}, 5: full,
	} {
		if d := cmp.Diff(want, WithoutNewerFields(full, active)); d != "" {
			t.Errorf("protocol %d: %s", active, d)
		}
	}
}

// TestAdaptToProtocol checks that AdaptToProtocol never returns a command that is too new, and that its error gives the
// remedy.
func TestAdaptToProtocol(t *testing.T) {
	_, err := AdaptToProtocol(sample{B: new(true)}, 1)
	require.ErrorContains(t, err, "upgrade every node")
	c, err := AdaptToProtocol(sample{B: new(true)}, 2)
	require.NoError(t, err)
	require.Equal(t, 2, RequiredProtocol(c), c)
	for _, c := range everyCommand() {
		for active := 1; active <= Protocol; active++ {
			got, err := AdaptToProtocol(c, active)
			if _, raises := c.(ProtocolSet); err == nil && !raises && RequiredProtocol(got) > active {
				t.Errorf("protocol %d allows %+v", active, got)
			}
		}
	}
}

// TestNewFieldsAreOmitted checks that a field added after protocol version 1 is omitted from JSON while it is zero. The
// zero value stands for the behaviour of the earlier versions.
func TestNewFieldsAreOmitted(t *testing.T) {
	var check func(typ reflect.Type, path string)
	seen := map[reflect.Type]bool{}
	check = func(typ reflect.Type, path string) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			check(typ.Elem(), path)
		case reflect.Struct:
			if seen[typ] {
				return
			}
			seen[typ] = true
			for f := range typ.Fields() {
				if tag := f.Tag.Get("json"); sinceTag(f) > 1 && !strings.Contains(tag, "omit") {
					t.Errorf("%s.%s is of version %d and is written when it is empty", path, f.Name, sinceTag(f))
				}
				if sinceTag(f) > Protocol {
					t.Errorf("%s.%s is newer than this binary", path, f.Name)
				}
				check(f.Type, path+"."+f.Name)
			}
		}
	}
	check(reflect.TypeFor[State](), "State")
	for _, c := range everyCommand() {
		check(reflect.TypeOf(c), c.Kind())
	}
}

// TestSnapshotRequiresActiveProtocol checks that only a binary that knows the cluster's active protocol can read a
// snapshot.
func TestSnapshotRequiresActiveProtocol(t *testing.T) {
	s := NewState()
	s.Cluster.ActiveProtocol = Protocol + 1
	var b bytes.Buffer
	require.NoError(t, WriteSnapshot(&b, s))
	_, err := ReadSnapshot(&b)
	require.ErrorContains(t, err, "install a newer")
}

// TestRollingUpgrade upgrades the nodes of a cluster one by one to the next protocol version. Apply stands in for
// the old binary.
func TestRollingUpgrade(t *testing.T) {
	const next = Protocol + 1
	upgraded := func(id string) Node { return with(node(id, 0), func(n *Node) { n.Protocol = next }) }
	applyAsNewBinary := func(s *State, c Command) (*State, Result) { return s.execute(c, s.Index+1, testTime) }
	additions := []Command{futureCommand{}, sample{In: inner{New: "x"}}}

	s, _ := applyAll(t, NewState(), boot, Join{Node: node("b", 0), Token: "t"}, NodePut{Node: upgraded("a")})
	for _, c := range additions {
		if res, err := s.Simulate(testTime, c); res.OK || !strings.Contains(res.Reason, "matriarch upgrade finish") {
			t.Errorf("%+v before the active protocol was raised: %+v, error %v", c, res, err)
		}
	}
	if _, res := applyAsNewBinary(s, ProtocolSet{next}); res.OK ||
		!strings.Contains(res.Reason, "upgrade matriarch on n-b") {
		t.Errorf("the active protocol was raised beyond the version of a node: %+v", res)
	}

	// A node may return to the old binary until the active protocol is raised.
	s, res := applyAll(t, s, NodePut{Node: upgraded("b")}, NodePut{Node: node("b", 0)}, NodePut{Node: upgraded("b")})
	if !res.OK {
		t.Fatal(res.Reason)
	}
	_, err := AdaptToProtocol(ProtocolSet{next}, s.Cluster.ActiveProtocol)
	require.NoError(t, err)
	for _, c := range append(additions, ProtocolSet{next}) {
		if after, res := applyAll(t, s, c); !res.Fatal || after != s {
			t.Errorf("the old binary did not stop at %+v: %+v", c, res)
		}
	}
	if after, res := applyAll(t, s, futureHint{}); !res.OK || after.Index != s.Index+1 {
		t.Errorf("the old binary did not skip an ignorable command: %+v", res)
	}

	s, _ = applyAsNewBinary(s, ProtocolSet{next})
	s, _ = applyAsNewBinary(s, ProtocolSet{Protocol})
	if s.Cluster.ActiveProtocol != next {
		t.Fatalf("the active protocol is %d, want %d", s.Cluster.ActiveProtocol, next)
	}
	for _, c := range additions {
		got, err := AdaptToProtocol(c, s.Cluster.ActiveProtocol)
		require.NoError(t, err, "%+v after the active protocol was raised", c)
		require.True(t, reflect.DeepEqual(got, c), "%+v: %+v", c, got)
	}
	for _, c := range []Command{Join{Node: node("c", 0), Token: "t"}, NodePut{Node: node("b", 0)}} {
		if _, res := applyAll(t, s, c); res.OK || !strings.Contains(res.Reason, "release that the other nodes run") {
			t.Errorf("%s of an old binary: %+v", c.Kind(), res)
		}
	}
}
