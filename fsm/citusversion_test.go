package fsm

import "testing"

func TestCitusLibraryRejects(t *testing.T) {
	for _, c := range []struct {
		library, extension CitusVersion
		want               bool
	}{
		{"13.2.2", "13.2-1", false},
		{"13.2.2", "13.1-1", false},
		{"13.2.2", "13.3-1", false},
		{"13.2.2", "13.0-1", true},
		{"13.2.2", "12.1-1", true},
		{"13.2.2", "14.2-1", true},
		{"13.2.0", "13.1-1", true},
		{"12.1.9", "12.1-2", false},
		{"14.1devel", "14.0-1", false},
		{"", "12.1-1", false},
		{"13.2.2", "", false},
	} {
		if got := c.library.Rejects(c.extension); got != c.want {
			t.Errorf("library %q, extension %q: got %v", c.library, c.extension, got)
		}
	}
	if CitusVersion("9.5-1").Compare("10.0-1") >= 0 || CitusVersion("8.0-9").Compare("8.0-10") >= 0 {
		t.Error("versions are compared as text")
	}
}

func TestCitusVersionsNameTheWorstExtension(t *testing.T) {
	v := CitusVersions{Library: "13.2.2", Package: "13.2-1"}
	current := CitusExtension{"a", "citus", "13.2-1", "13.2-1"}
	columnar := CitusExtension{"a", "citus_columnar", "11.3-1", "13.2-1"}
	rejected := CitusExtension{"b", "citus", "12.1-1", "13.2-1"}
	if got := v.WithExtensions(current, columnar); got.Extension != columnar || got.IsMismatched() {
		t.Errorf("an old citus_columnar: got %+v", got)
	}
	if got := v.WithExtensions(current, columnar, rejected); got.Extension != rejected || !got.IsMismatched() {
		t.Errorf("an old citus: got %+v", got)
	}
}

func TestStandbyHasTheCitusExtensionOfItsPrimary(t *testing.T) {
	old := CitusVersions{Library: "12.1.9", Package: "12.1-1"}
	primary := Report{Citus: old.WithExtensions(CitusExtension{"app", "citus", "12.1-1", "12.1-1"})}
	s := &State{Nodes: map[NodeID]Node{"a": {Report: primary}}, Groups: map[GroupID]Group{1: {LastHolder: "a"}}}
	for v, want := range map[CitusVersions]bool{
		{}:                                     false,
		old:                                    false,
		{Library: "12.1.9", Package: "13.2-1"}: true,
		{Library: "13.2.2", Package: "13.2-1"}: true,
	} {
		if got := s.HasCitusMismatch(1, Report{Citus: v}); got != want {
			t.Errorf("%+v: got %v", v, got)
		}
	}
}
