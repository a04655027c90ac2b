package pgconf

import "testing"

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
		t.Error("only the empty value matches a pair that needs no standby")
	}
}
