package pgconf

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
	id := fsm.NodeID("3F2504E0-4f89-11d3-9a0c-0305e82c3301")
	if got := AppName(id, fsm.Epoch{Inc: 1, N: 17}); got != "m_3f2504e0_e1_17" {
		t.Error(got)
	}
	if got := SlotName(id); got != "m_3f2504e0_4f89_11d3_9a0c_0305e82c3301" {
		t.Error(got)
	}
	slot := regexp.MustCompile(`^[a-z0-9_]{1,63}$`)
	rapid.Check(t, func(t *rapid.T) {
		id := fsm.NodeID(rapid.String().Draw(t, "id"))
		e := fsm.Epoch{Inc: rapid.Uint64().Draw(t, "inc"), N: rapid.Uint64().Draw(t, "n")}
		a, next := AppName(id, e), fsm.Epoch{Inc: e.Inc, N: e.N + 1}
		if !slot.MatchString(a) || !strings.HasSuffix(a, e.Suffix()) || a == AppName(id, next) {
			t.Fatal(a)
		}
		if s := SlotName(id); !slot.MatchString(s) || !strings.HasPrefix(s, SlotPrefix) {
			t.Fatal(s)
		}
	})
}
