package fsm

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

func values(kv ...string) Parameters {
	p := Parameters{Values: map[string]string{}}
	for i := 0; i < len(kv); i += 2 {
		p.Values[kv[i]] = kv[i+1]
	}
	return p
}

// TestParameters checks that a narrower scope overrides a wider scope, and that earlier revisions can be read.
func TestParameters(t *testing.T) {
	worker := Node{ID: "w", Name: "worker", Group: 1, Peer: "w:7400", Postgres: "w:5432", Protocol: Protocol}
	s, _ := applyAll(t, NewState(), boot, Join{Node: worker, Token: "t"})
	put := func(scope Scope, p Parameters) {
		t.Helper()
		next, res := applyAll(t, s,
			ParametersPut{Scope: scope, Base: s.Cluster.Parameters.Revision, Parameters: p, By: UserAuthor("anna")})
		if !res.OK {
			t.Fatalf("%s: %s", scope, res.Reason)
		}
		s = next
	}
	put(ClusterScope, values("work_mem", "1MB", "jit", "off"))
	put(WorkersScope, values("work_mem", "2MB"))
	put(GroupScope(1), Parameters{HBA: []string{"default"}})
	put(NodeScope("w"), values("work_mem", "3MB"))
	put(NodeScope("w"), values("work_mem", "3MB")) // An unchanged value adds no revision.
	if got := s.ParametersOf("a", s.RevisionOf("a")); got.Revision != 1 ||
		!cmp.Equal(got.Values, map[string]string{"work_mem": "1MB", "jit": "off"}) || got.HBA != nil {
		t.Errorf("the coordinator's server has %+v", got)
	}
	want := map[string]string{"work_mem": "3MB", "jit": "off"}
	if got := s.ParametersOf("w", s.RevisionOf("w")); got.Revision != 4 || !cmp.Equal(got.Values, want) ||
		!cmp.Equal(got.HBA, []string{"default"}) {
		t.Errorf("the worker's server has %+v", got)
	}
	then, ok := s.Cluster.Parameters.ScopesAt(2)
	require.True(t, ok)
	require.Equal(t, "2MB", then[WorkersScope].Values["work_mem"], then)
	require.Empty(t, then[NodeScope("w")].Values)
	require.Empty(t, then[GroupScope(1)].HBA)
	s.Cluster.Parameters.Scopes = map[Scope]Parameters{
		ClusterScope:   {HBA: []string{"reject all", "default"}},
		WorkersScope:   {HBA: []string{"host a", "default"}},
		NodeScope("w"): {HBA: []string{"host b", "default"}},
	}
	wantHBA := []string{"host b", "host a", "reject all", "default"}
	if got := s.ParametersOf("w", s.Cluster.Parameters.Revision).HBA; !cmp.Equal(got, wantHBA) {
		t.Errorf("lines %q", got)
	}
	if _, ok := s.Cluster.Parameters.ScopesAt(5); ok {
		t.Error("a future revision is known")
	}
	h := s.History[1]
	require.NotEmpty(t, h)
	require.Equal(t, "work_mem", h[len(h)-1].Subject)
	require.Equal(t, UserAuthor("anna"), h[len(h)-1].By)
	s, _ = applyAll(t, s, NodeRemove{Node: "w"})
	if len(s.Cluster.Parameters.Scopes[NodeScope("w")].Values) != 0 {
		t.Error("a removed node keeps its parameters")
	}
}

func TestParametersRefused(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot,
		ParametersPut{Scope: ClusterScope, Parameters: values("work_mem", "1MB"), By: UserAuthor("anna")})
	for _, c := range []struct {
		name string
		put  ParametersPut
		want string
	}{
		{
			"a concurrent change",
			ParametersPut{Scope: ClusterScope, Parameters: values("jit", "off")},
			"anna made a concurrent change",
		},
		{"no such group", ParametersPut{Scope: GroupScope(7), Base: 1}, "group 7 does not exist"},
		{"no such node", ParametersPut{Scope: NodeScope("x"), Base: 1}, "node x is not a member"},
		{"a scope of another version", ParametersPut{Scope: "zone/a", Base: 1}, "invalid parameter scope"},
		{
			"two lines",
			ParametersPut{Scope: ClusterScope, Base: 1, Parameters: values("work_mem", "1MB\nfsync = off")},
			"one line",
		},
		{
			"a file as the method",
			ParametersPut{Scope: ClusterScope, Base: 1, Parameters: Parameters{HBA: []string{"host all all all @m"}}},
			"method must not be an @file",
		},
		{
			"a file as the address, which hides the method's column",
			ParametersPut{
				Scope: ClusterScope, Base: 1, Parameters: Parameters{HBA: []string{"host a b @/a 0.0.0.0 @m"}},
			},
			"method must not be an @file",
		},
		{
			"an include",
			ParametersPut{Scope: ClusterScope, Base: 1, Parameters: Parameters{HBA: []string{"include /etc/passwd"}}},
			"not be an include",
		},
		{
			"an empty line",
			ParametersPut{Scope: ClusterScope, Base: 1, Parameters: Parameters{HBA: []string{" "}}},
			"single, non-empty line",
		},
		{
			"a name with a value",
			ParametersPut{Scope: ClusterScope, Base: 1, Parameters: values("fsync = off #", "1")},
			"single line",
		},
		{
			"too large",
			ParametersPut{Scope: ClusterScope, Base: 1, Parameters: values("a.b", strings.Repeat("x", maxParameters))},
			"64 kB",
		},
	} {
		next, res := applyAll(t, s, c.put)
		require.False(t, res.OK, "%s: %+v", c.name, res)
		require.Contains(t, res.Reason, c.want, c.name)
		require.EqualValues(t, 1, next.Cluster.Parameters.Revision, c.name)
	}
}

// TestParameterRevisionsAreBounded checks that only maxRevisions revisions are retained, and that ScopesAt reports
// older ones as unknown.
func TestParameterRevisionsAreBounded(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot)
	for i := range maxRevisions + 5 {
		s, _ = applyAll(t, s,
			ParametersPut{Scope: ClusterScope, Base: uint64(i), Parameters: values("a.b", strings.Repeat("x", i+1))})
	}
	if _, ok := s.Cluster.Parameters.ScopesAt(4); ok {
		t.Error("revision 4 is known")
	}
	if then, ok := s.Cluster.Parameters.ScopesAt(5); !ok || len(then[ClusterScope].Values["a.b"]) != 5 {
		t.Errorf("revision 5 was %+v", then)
	}
}

// TestParameterTrial checks that the parameters which a standby tests override all others. A primary cannot test
// parameters, and only a trial has an end time.
func TestParameterTrial(t *testing.T) {
	until := func(p Parameters) Parameters { p.Until = testTime; return p }
	s, _ := applyAll(t, NewState(), boot, ParametersPut{Scope: NodeScope("a"), Parameters: values("work_mem", "1MB")})
	s, res := applyAll(t, s,
		ParametersPut{Scope: TrialScope("a"), Base: 1, Parameters: until(values("work_mem", "2MB"))})
	got := s.ParametersOf("a", s.RevisionOf("a"))
	require.True(t, res.OK, res)
	require.True(t, s.HasTrial("a"))
	require.Equal(t, "2MB", got.Values["work_mem"], got)
	require.Equal(t, "2MB", got.OnTrial["work_mem"])
	s, _ = applyAll(t, s, ParametersPut{Scope: TrialScope("a"), Base: 2})
	got = s.ParametersOf("a", s.RevisionOf("a"))
	require.False(t, s.HasTrial("a"), "after the trial")
	require.Equal(t, "1MB", got.Values["work_mem"], "after the trial: %+v", got)
	require.EqualValues(t, 3, got.Revision, "after the trial")
	g := s.Groups[0]
	g.Lease.Holder = "a"
	s.Groups[0] = g
	for want, put := range map[string]ParametersPut{
		"is the primary":          {Scope: TrialScope("a"), Base: 3, Parameters: until(values("work_mem", "2MB"))},
		"an end time is required": {Scope: TrialScope("a"), Base: 3, Parameters: values("work_mem", "2MB")},
		"not allowed for other":   {Scope: ClusterScope, Base: 3, Parameters: until(values("work_mem", "2MB"))},
		"node x is not a memb":    {Scope: TrialScope("x"), Base: 3, Parameters: until(values("work_mem", "2MB"))},
	} {
		if _, res := applyAll(t, s, put); res.OK || !strings.Contains(res.Reason, want) {
			t.Errorf("%s: %+v", want, res)
		}
	}
}
