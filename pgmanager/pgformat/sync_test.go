package pgformat

import (
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"matriarch/fsm"
)

func TestSyncNamesMatch(t *testing.T) {
	names := []string{"a", "b"}
	for value, want := range map[string]bool{
		`ANY 1 ("a", "b")`:      true,
		`FIRST 1 ("b", "a")`:    true,
		`ANY 2 ("a", "b")`:      false,
		`ANY 1 ("a")`:           false,
		`ANY 1 ("a", "a")`:      false,
		`ANY 1 ("a", "b", "c")`: false,
		`ANY 1 ("a", *)`:        false,
		`*`:                     false,
		``:                      false,
	} {
		if got := SyncNamesMatch(value, 1, names); got != want {
			t.Errorf("%q: got %t", value, got)
		}
	}
	if !SyncNamesMatch("", 0, names) || SyncNamesMatch("*", 0, names) {
		t.Error("only the empty value should match when no standby is required")
	}
}

func TestSyncNames(t *testing.T) {
	for _, tc := range []struct {
		k     int
		names []string
		want  string
	}{
		{0, []string{"a"}, ""},
		{1, nil, ""},
		{1, []string{"m_a_e1_2"}, `ANY 1 ("m_a_e1_2")`},
		{2, []string{"a", `b"c`}, `ANY 2 ("a", "b""c")`},
	} {
		if got := SyncNames(tc.k, tc.names); got != tc.want {
			t.Errorf("%d %v: %s", tc.k, tc.names, got)
		}
	}
	if got := FirstSyncNames(2, []string{"b", "a"}); got != `FIRST 2 ("b", "a")` {
		t.Error(got)
	}
}

func TestAppAndSlotNames(t *testing.T) {
	n, e := fsm.Node{ID: "3F2504E0-4f89-11d3-9a0c-0305e82c3301", Name: "db-2"}, fsm.Epoch{Inc: 1, N: 17}
	for _, n := range []fsm.Node{n, {ID: n.ID, Name: "renamed", OriginalName: n.Name}} {
		got := AppName(n, e) + " " + SlotName(n) + " " + RelaySlotName(n, e)
		if got != "m_db_2_3f2504e0_e1_17 m_db_2_3f2504e0 m__via_e1_17_db_2_3f2504e0" {
			t.Error(got)
		}
	}
	for _, name := range []string{"via", "-via", "via-e1-1"} {
		if slot := SlotName(fsm.Node{ID: n.ID, Name: name}); strings.HasPrefix(slot, RelayPrefix) {
			t.Errorf("%s looks like the slot of a cascading standby", slot)
		}
	}
}

func TestNamesDifferByNodeAndEpoch(t *testing.T) {
	valid := regexp.MustCompile(`^m_[a-z0-9_]{1,61}$`)
	rapid.Check(t, func(t *rapid.T) {
		name := strings.Repeat("a", rapid.IntRange(0, 70).Draw(t, "length")) + rapid.String().Draw(t, "name")
		a, b := fsm.Node{ID: "3f2504e0-4f89", Name: name}, fsm.Node{ID: "3f2504e1-4f89", Name: name}
		e := fsm.Epoch{Inc: rapid.Uint64().Draw(t, "inc"), N: rapid.Uint64().Draw(t, "n")}
		next, seen := fsm.Epoch{Inc: e.Inc, N: e.N + 1}, map[string]bool{}
		for _, got := range []string{
			AppName(a, e), AppName(b, e), AppName(a, next), SlotName(a), SlotName(b),
			RelaySlotName(a, e), RelaySlotName(b, e), RelaySlotName(a, next),
		} {
			if !valid.MatchString(got) || seen[got] {
				t.Fatalf("%s is invalid or not unique", got)
			}
			seen[got] = true
		}
	})
}
