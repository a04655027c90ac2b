package fsm

import (
	"bytes"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

type inner struct {
	Old int
	New string `since:"3"`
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

func TestNeeds(t *testing.T) {
	for name, tt := range map[string]struct {
		c    Command
		want int
	}{
		"plain":       {sample{A: 1, In: inner{Old: 1}}, 1},
		"pointer":     {sample{B: new(false)}, 2},
		"in a struct": {sample{B: new(true), In: inner{New: "x"}}, 3},
		"in a map":    {sample{Many: map[string]inner{"a": {}, "b": {New: "x"}}}, 3},
		"in a slice":  {sample{C: []byte{1}, List: []inner{{}, {Old: 1}}}, 2},
		"behind":      {sample{P: &inner{New: "x"}}, 3},
		"gate":        {ProtocolSet{7}, 7},
		"bootstrap":   {Bootstrap{Node: Node{Protocol: 2}}, 2},
		"command":     {futureCommand{}, Protocol + 1},
	} {
		if got := RequiredProtocol(tt.c); got != tt.want {
			t.Errorf("%s: needs %d, want %d", name, got, tt.want)
		}
	}
}

func TestKnown(t *testing.T) {
	full := sample{A: 1, B: new(true), C: []byte{1}, In: inner{1, "x"}}
	for gate, want := range map[int]sample{
		1: {A: 1, In: inner{Old: 1}}, 2: {A: 1, B: new(true), C: []byte{1}, In: inner{Old: 1}}, 3: full,
	} {
		if d := cmp.Diff(want, WithoutNewerFields(full, gate)); d != "" {
			t.Errorf("gate %d: %s", gate, d)
		}
	}
}

// Nothing newer than the gate ever comes out of Fit, and a refusal says what to do.
func TestFit(t *testing.T) {
	if _, err := AdaptToProtocol(sample{B: new(true)}, 1); err == nil || !strings.Contains(err.Error(), "upgrade every node") {
		t.Errorf("error %v", err)
	}
	if c, err := AdaptToProtocol(sample{B: new(true)}, 2); err != nil || RequiredProtocol(c) != 2 {
		t.Errorf("%v, %v", c, err)
	}
	for _, c := range everyCommand() {
		for gate := 1; gate <= Protocol; gate++ {
			got, err := AdaptToProtocol(c, gate)
			if _, raises := c.(ProtocolSet); err == nil && !raises && RequiredProtocol(got) > gate {
				t.Errorf("gate %d lets %+v through", gate, got)
			}
		}
	}
}

// A field that is newer than version 1 means by its zero value what the versions before it did: then it must not be written.
func TestNewFieldsAreOmitted(t *testing.T) {
	var look func(typ reflect.Type, path string)
	seen := map[reflect.Type]bool{}
	look = func(typ reflect.Type, path string) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			look(typ.Elem(), path)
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
				look(f.Type, path+"."+f.Name)
			}
		}
	}
	look(reflect.TypeFor[State](), "State")
	for _, c := range everyCommand() {
		look(reflect.TypeOf(c), c.Kind())
	}
}

// A snapshot says who may read it: whoever knows the cluster's version.
func TestSnapshotNeedsTheGate(t *testing.T) {
	s := NewState()
	s.Cluster.ActiveProtocol = Protocol + 1
	var b bytes.Buffer
	if err := WriteSnapshot(&b, s); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadSnapshot(&b); err == nil || !strings.Contains(err.Error(), "install a newer") {
		t.Errorf("error %v", err)
	}
}

// TestRollingUpgrade upgrades the nodes of a cluster one by one to the next protocol version. Apply plays the part of
// the old binary.
func TestRollingUpgrade(t *testing.T) {
	const next = Protocol + 1
	upgraded := func(id string) Node { return with(node(id, 0), func(n *Node) { n.Protocol = next }) }
	applyAsNewBinary := func(s *State, c Command) (*State, Result) { return s.execute(c, s.Index+1, epochZero) }
	additions := []Command{futureCommand{}, sample{B: new(true)}}

	s, _ := play(t, NewState(), boot, Join{node("b", 0), "t"}, NodePut{upgraded("a")})
	for _, c := range additions {
		if res, err := s.Simulate(epochZero, c); res.OK || res.Hint.Code != HintFinishUpgrade {
			t.Errorf("%+v before the gate was raised: %+v, error %v", c, res, err)
		}
	}
	if _, res := applyAsNewBinary(s, ProtocolSet{next}); res.OK || !strings.Contains(res.Reason, "upgrade matriarch on n-b") {
		t.Errorf("the gate was raised beyond the version of a node: %+v", res)
	}

	// A node may return to the old binary until the gate is raised.
	s, res := play(t, s, NodePut{upgraded("b")}, NodePut{node("b", 0)}, NodePut{upgraded("b")})
	if !res.OK {
		t.Fatal(res.Reason)
	}
	if _, err := AdaptToProtocol(ProtocolSet{next}, s.Cluster.ActiveProtocol); err != nil {
		t.Fatal(err)
	}
	for _, c := range append(additions, ProtocolSet{next}) {
		if after, res := play(t, s, c); !res.Fatal || after != s {
			t.Errorf("the old binary did not stop at %+v: %+v", c, res)
		}
	}
	if after, res := play(t, s, futureHint{}); !res.OK || after.Index != s.Index+1 {
		t.Errorf("the old binary did not skip an ignorable command: %+v", res)
	}

	s, _ = applyAsNewBinary(s, ProtocolSet{next})
	if s, _ = applyAsNewBinary(s, ProtocolSet{Protocol}); s.Cluster.ActiveProtocol != next {
		t.Fatalf("the gate is %d, want %d", s.Cluster.ActiveProtocol, next)
	}
	for _, c := range additions {
		if got, err := AdaptToProtocol(c, s.Cluster.ActiveProtocol); err != nil || !reflect.DeepEqual(got, c) {
			t.Errorf("%+v after the gate was raised: %+v, %v", c, got, err)
		}
	}
	for _, c := range []Command{Join{node("c", 0), "t"}, NodePut{node("b", 0)}} {
		if _, res := play(t, s, c); res.OK || !strings.Contains(res.Reason, "release that the other nodes run") {
			t.Errorf("%s of an old binary: %+v", c.Kind(), res)
		}
	}
}
