package config

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// newParameterFake returns a cluster that commits changes of parameters, and whose nodes apply them immediately.
func newParameterFake(t *testing.T, set ...fsm.ParametersPut) *clitest.Fake {
	t.Helper()
	f := clitest.NewFake()
	put := func(p fsm.Command) fsm.Result {
		data, err := fsm.Encode(p, "", viewtest.Now)
		require.NoError(t, err)
		s, res := fsm.Apply(f.Leader.State, f.Leader.State.Index+1, data)
		f.Leader.State = s
		for _, id := range s.NodeIDs() {
			if own := f.Nodes[id]; own.Self != nil {
				self := *own.Self
				self.Report.Parameters = s.RevisionOf(id)
				own.Self, f.Nodes[id] = &self, own
			}
			f.EditNode(id, func(n *fsm.Node) { n.Report.Parameters = s.RevisionOf(id) })
		}
		return res
	}
	for _, p := range set {
		if res := put(p); !res.OK {
			t.Fatal(res.Reason)
		}
	}
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) { return put(r), nil }
	f.OnValidate = func(n fsm.Node, p fsm.Parameters) ([]settings.Change, error) {
		var out []settings.Change
		for name, v := range p.Values {
			c := settings.Change{Name: name, Current: "4MB", New: v, When: settings.AtOnce}
			if name == "max_connections" {
				c.When = settings.AtRestart
			}
			if name == "wrk_mem" {
				c.Refused = "PostgreSQL 15 has no such parameter"
			}
			if n.ID == viewtest.Coord2 && name == "geqo" {
				c.NodeValue = "on"
			}
			if n.ID == viewtest.Coord2 && name == "work_mem" && v == "64MB" {
				c.AlterSystemValue = "5MB"
			}
			out = append(out, c)
		}
		slices.SortFunc(out, func(a, b settings.Change) int { return strings.Compare(a.Name, b.Name) })
		return out, nil
	}
	return f
}

func TestSetParameters(t *testing.T) {
	f := newParameterFake(t)
	got := clitest.Invoke(t, f, "", "config", "set", "-p", "Work_Mem=64MB", "-p", "max_connections=300",
		"-p", "geqo=off", "--force", "--add-hba", "host app app 10.0.0.0/8 scram-sha-256")
	clitest.Golden(t, "config-set-parameters", got.Out)
	if got.Code != 0 {
		t.Fatal(got)
	}
	current := f.Leader.State.Cluster.Parameters.Scopes[fsm.ClusterScope]
	require.Equal(t, map[string]string{"work_mem": "64MB", "max_connections": "300", "geqo": "off"}, current.Values)
	require.Equal(t, []string{"host app app 10.0.0.0/8 scram-sha-256", "default"}, current.HBA)
	for _, c := range []struct {
		args []string
		want string
	}{
		{
			[]string{"-p", "wrk_mem=1MB"},
			"nothing was changed: cannot set wrk_mem = 1MB: PostgreSQL 15 has no such parameter",
		},
		{[]string{"-p", "work_mem"}, "use NAME=VALUE"},
		{[]string{"-p", "work_mem=1MB", "ttl=6s"}, "use two commands"},
		{[]string{"-p", "work_mem=1MB", "--workers", "--group", "1"}, "choose one of"},
		{[]string{"-p", "work_mem=1MB", "--node", "unknown"}, "there is no node unknown"},
		{[]string{"ttl=6s", "--workers"}, "apply only to PostgreSQL parameters"},
		{[]string{"--drop-hba", "host x"}, "does not exist"},
	} {
		got := clitest.Invoke(t, f, "", append([]string{"config", "set"}, c.args...)...)
		require.NotZero(t, got.Code, "%v: %+v", c.args, got)
		require.Contains(t, got.Err, c.want, c.args)
		require.EqualValues(t, 1, f.Leader.State.Cluster.Parameters.Revision, c.args)
	}
	got = clitest.Invoke(t, f, "", "config", "set", "-p", "work_mem=null", "--drop-hba",
		"host app app 10.0.0.0/8 scram-sha-256")
	if got.Code != 0 {
		t.Fatal(got)
	}
	current = f.Leader.State.Cluster.Parameters.Scopes[fsm.ClusterScope]
	require.Len(t, current.Values, 2)
	require.Nil(t, current.HBA)
}

// TestUnreachableNodeBlocksParameterChange checks that a node that cannot validate a change blocks it, unless the
// operator passes --force.
func TestUnreachableNodeBlocksParameterChange(t *testing.T) {
	f := newParameterFake(t)
	validate := f.OnValidate
	f.OnValidate = func(n fsm.Node, p fsm.Parameters) ([]settings.Change, error) {
		if n.ID == viewtest.Coord2 {
			return nil, errors.New("ask coord-2: no answer")
		}
		return validate(n, p)
	}
	args := []string{"config", "set", "-p", "work_mem=1MB"}
	got := clitest.Invoke(t, f, "", args...)
	require.NotZero(t, got.Code, got)
	require.Contains(t, got.Err, "(--force skips them): ask coord-2")
	require.Empty(t, f.Submitted)
	got = clitest.Invoke(t, f, "", append(args, "--force", "--add-hba", "host app app 10.0.0.0/8 md5")...)
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, "not yet applied on coord-2")
	// A removal needs no validation.
	got = clitest.Invoke(t, f, "", "config", "set", "-p", "work_mem=null", "--drop-hba", "host app app 10.0.0.0/8 md5")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
}

// TestOverriddenParametersAreValidated checks that a value is validated even if narrower scopes override it on all
// servers, because other servers may join. The output must say that the value is overridden.
func TestOverriddenParametersAreValidated(t *testing.T) {
	own := fsm.Parameters{Values: map[string]string{"work_mem": "1MB"}, HBA: []string{"host all all all md5"}}
	var set []fsm.ParametersPut
	for _, g := range clitest.NewFake().Leader.State.GroupIDs() {
		set = append(set, fsm.ParametersPut{
			Scope: fsm.GroupScope(g), Base: 9, Parameters: own, By: fsm.UserAuthor("anna"),
		})
	}
	f := newParameterFake(t, set...)
	before := f.Leader.State.Cluster.Parameters.Revision
	validate := f.OnValidate
	f.OnValidate = func(n fsm.Node, p fsm.Parameters) ([]settings.Change, error) {
		out, err := validate(n, p)
		if p.Values["work_mem"] == "21XB" {
			out = []settings.Change{{Name: "work_mem", New: "21XB", Refused: "invalid value"}}
		}
		if slices.Contains(p.HBA, "host all all 10.0.0.0 md5") {
			out = []settings.Change{{Name: "pg_hba.conf", New: "host all all 10.0.0.0 md5", Refused: "invalid IP mask"}}
		}
		return out, err
	}
	for _, args := range [][]string{{"-p", "work_mem=21XB"}, {"--add-hba", "host all all 10.0.0.0 md5"}} {
		got := clitest.Invoke(t, f, "", append([]string{"config", "set"}, args...)...)
		require.NotZero(t, got.Code, got)
		require.Contains(t, got.Err, "invalid")
		require.Equal(t, before, f.Leader.State.Cluster.Parameters.Revision)
	}
	got := clitest.Invoke(t, f, "", "config", "set", "-p", "work_mem=2MB", "--force")
	require.Zero(t, got.Code, got)
	require.NotContains(t, got.Out, settings.AtOnce)
	require.Contains(t, got.Out, "overridden by a more specific setting: work_mem for group 0")
}

// TestRemovingDefaultAccessRulesNeedsConfirmation checks that the operator must confirm a pg_hba.conf without the
// default lines, because it locks other clients out.
func TestRemovingDefaultAccessRulesNeedsConfirmation(t *testing.T) {
	f := newParameterFake(t)
	file := filepath.Join(t.TempDir(), "p.yml")
	require.NoError(t, os.WriteFile(file, []byte("hba: ['host app app 10.0.0.0/8 scram-sha-256']\n"), 0o600))
	got := clitest.Invoke(t, f, "", "config", "apply", file, "--dry-run")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, "pg_hba.conf without the default lines")
	got = clitest.Invoke(t, f, "", "config", "apply", file)
	require.NotZero(t, got.Code, got)
	require.Contains(t, got.Err, "not confirmed")
	require.Zero(t, f.Leader.State.Cluster.Parameters.Revision)
	got = clitest.Invoke(t, f, "", "config", "apply", file, "--yes")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.EqualValues(t, 1, f.Leader.State.Cluster.Parameters.Revision)
	got = clitest.Invoke(t, f, "", "config", "rollback")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, "pg_hba.conf with the default lines")
	got = clitest.Invoke(t, f, "", "config", "set", "-p", "log_line_prefix=", "-p", "work_mem=1MB")
	if got.Code != 0 || strings.Contains(got.Out, "the default") {
		t.Errorf("an empty value: %+v", got)
	}
	if got := clitest.Invoke(t, f, "", "config", "diff"); !strings.Contains(got.Out, "log_line_prefix: not set -> ''") {
		t.Errorf("an empty value: %+v", got)
	}
}

// TestConcurrentParameterChanges checks that a concurrent change does not block a command that only adds a value, but
// makes a command fail that replaces all values.
func TestConcurrentParameterChanges(t *testing.T) {
	f := newParameterFake(t)
	submit, hasConflict := f.OnSubmit, true
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		if hasConflict {
			hasConflict = false
			concurrent := fsm.ParametersPut{
				Scope:      fsm.ClusterScope,
				Base:       9,
				Parameters: fsm.Parameters{Values: map[string]string{"geqo": "off"}},
				By:         fsm.UserAuthor("anna"),
			}
			if res, err := submit(concurrent); err != nil || !res.OK {
				t.Error(res, err)
			}
		}
		return submit(r)
	}
	if got := clitest.Invoke(t, f, "", "config", "set", "-p", "work_mem=1MB"); got.Code != 0 {
		t.Fatal(got)
	}
	current := f.Leader.State.Cluster.Parameters.Scopes[fsm.ClusterScope]
	require.Equal(t, map[string]string{"work_mem": "1MB", "geqo": "off"}, current.Values)
	hasConflict = true
	file := filepath.Join(t.TempDir(), "p.yml")
	require.NoError(t, os.WriteFile(file, []byte("parameters: {work_mem: 2MB}\n"), 0o600))
	got := clitest.Invoke(t, f, "", "config", "apply", file, "--replace")
	require.NotZero(t, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "anna made a concurrent change")
}

func TestConfigEdit(t *testing.T) {
	f := newParameterFake(t, fsm.ParametersPut{
		Scope:      fsm.WorkersScope,
		Parameters: fsm.Parameters{Values: map[string]string{"work_mem": "1MB", "geqo": "off"}},
		By:         fsm.UserAuthor("anna"),
	})
	t.Setenv("VISUAL", "")
	t.Setenv("EDITOR", `sed -i -e 's/work_mem: .*/work_mem: 0600/' -e '/geqo/d'`)
	if got := clitest.Invoke(t, f, "", "config", "edit", "--workers"); got.Code != 0 {
		t.Fatal(got)
	}
	current := f.Leader.State.Cluster.Parameters.Scopes[fsm.WorkersScope]
	require.Equal(t, map[string]string{"work_mem": "0600"}, current.Values)
	t.Setenv("EDITOR", "truncate -s 0")
	got := clitest.Invoke(t, f, "", "config", "edit", "--workers")
	if got.Code != 0 || f.Leader.State.Cluster.Parameters.Revision != 2 {
		t.Errorf("an emptied file: %+v", got)
	}
	t.Setenv("EDITOR", `echo 'work_mem: 1MB' >`)
	got = clitest.Invoke(t, f, "", "config", "edit")
	_, file, _ := strings.Cut(strings.TrimSpace(got.Err), "your edits are saved in ")
	text, err := os.ReadFile(file)
	require.NotZero(t, got.Code, got)
	require.NoError(t, err)
	require.Equal(t, "work_mem: 1MB\n", string(text))
	_ = os.Remove(file)
}

func TestParametersHistory(t *testing.T) {
	set := func(base uint64, value string, scope fsm.Scope) fsm.ParametersPut {
		return fsm.ParametersPut{
			Scope:      scope,
			Base:       base,
			Parameters: fsm.Parameters{Values: map[string]string{"work_mem": value}},
			By:         fsm.UserAuthor("anna"),
		}
	}
	f := newParameterFake(t, set(0, "1MB", fsm.ClusterScope), set(1, "2MB", fsm.ClusterScope),
		set(2, "3MB", fsm.GroupScope(1)))
	t.Setenv("TZ", "UTC")
	clitest.Golden(t, "config-history", clitest.Invoke(t, f, "", "config", "history").Out)
	got := clitest.Invoke(t, f, "", "config", "diff", "1")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, "revision 1 -> 3\n  work_mem: 1MB -> 2MB\n  work_mem: not set -> 3MB")
	if got := clitest.Invoke(t, f, "", "config", "rollback", "1"); got.Code != 0 {
		t.Fatal(got)
	}
	s := f.Leader.State.Cluster.Parameters
	require.EqualValues(t, 5, s.Revision)
	require.Equal(t, "1MB", s.Scopes[fsm.ClusterScope].Values["work_mem"], s.Scopes)
	require.Empty(t, s.Scopes[fsm.GroupScope(1)].Values)
	f = newParameterFake(t, set(0, "1MB", fsm.ClusterScope), set(1, "2MB", fsm.ClusterScope),
		set(2, "3MB", fsm.ClusterScope))
	f.OnValidate = func(fsm.Node, fsm.Parameters) ([]settings.Change, error) { return nil, errors.New("no answer") }
	// Each rollback goes one more revision back, although no node answers the validation.
	for _, want := range []string{"2MB", "1MB", "", ""} {
		got := clitest.Invoke(t, f, "", "config", "rollback")
		if got.Code != 0 || f.Leader.State.Cluster.Parameters.Scopes[fsm.ClusterScope].Values["work_mem"] != want {
			t.Errorf("not rolled back to %q: %+v", want, got)
		}
	}
	got = clitest.Invoke(t, f, "", "config", "rollback", "77")
	require.NotZero(t, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "revision 77 is not in the history")
}

func TestRollbackAsksBeforeRestoringAProgram(t *testing.T) {
	for name, planted := range map[string]fsm.Parameters{
		"archive_cleanup_command": {Values: map[string]string{"archive_cleanup_command": "/tmp/evil"}},
		"host all eve all trust":  {HBA: []string{"host all eve all trust", fsm.DefaultLine}},
		"map eve postgres":        {Ident: []string{"map eve postgres"}},
	} {
		f := newParameterFake(t,
			fsm.ParametersPut{Scope: fsm.WorkersScope, Parameters: planted},
			fsm.ParametersPut{Scope: fsm.WorkersScope, Base: 1},
		)
		got := clitest.Invoke(t, f, "", "config", "rollback")
		clitest.WantPhrases(t, got.Err, name, "not confirmed")
		if f.Leader.State.Cluster.Parameters.Revision != 2 {
			t.Errorf("%s was restored without confirmation", name)
			continue
		}
		got = clitest.Invoke(t, f, "", "config", "rollback", "--yes")
		clitest.WantPhrases(t, got.Err, name)
		if !f.Leader.State.Cluster.Parameters.Scopes[fsm.WorkersScope].Equal(planted) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestAddedAccessRulesKeepTheirOrder(t *testing.T) {
	f := newParameterFake(t)
	first, second := "host app bob 10.0.0.0/8 reject", "host app all 10.0.0.0/8 scram-sha-256"
	got := clitest.Invoke(t, f, "", "config", "set", "--add-hba", first, "--add-hba", second)
	lines := f.Leader.State.Cluster.Parameters.Scopes[fsm.ClusterScope].HBA
	if got.Code != 0 || !slices.Equal(lines, []string{first, second, fsm.DefaultLine}) {
		t.Errorf("lines %q after %+v", lines, got)
	}
}

func TestInvalidAccessRuleIsQuotedWithoutIndex(t *testing.T) {
	got := clitest.Invoke(t, newParameterFake(t), "", "config", "set", "--add-hba", "host all all")
	clitest.WantPhrases(t, got.Err, "matriarch: config set", `invalid pg_hba.conf line "host all all"`)
}

func TestSetFailsIfOverriddenInConfigurationFile(t *testing.T) {
	f := newParameterFake(t)
	f.OnValidate = func(fsm.Node, fsm.Parameters) ([]settings.Change, error) {
		return []settings.Change{{Name: "work_mem", Current: "8MB", New: "32MB", NodeValue: "8MB"}}, nil
	}
	got := clitest.Invoke(t, f, "", "config", "set", "-p", "work_mem=32MB")
	require.Equal(t, 1, got.Code)
	require.Empty(t, f.Submitted)
	require.Contains(t, got.Err, "would have no effect on coord-1")
	got = clitest.Invoke(t, f, "", "config", "set", "-p", "work_mem=32MB", "--force")
	clitest.WantPhrases(t, got.Out, "warning: the new value is not in effect", "work_mem on coord-1",
		"'matriarch config import'")
}

func TestDryRunOfEditAndRollbackSubmitsNothing(t *testing.T) {
	f := newParameterFake(t)
	clitest.Invoke(t, f, "", "config", "set", "-p", "work_mem=32MB")
	t.Setenv("TMPDIR", t.TempDir())
	t.Setenv("VISUAL", "sed -i s/32MB/48MB/")
	for _, command := range []string{"edit", "rollback"} {
		got := clitest.Invoke(t, f, "", "config", command, "--dry-run", "--yes")
		require.Zero(t, got.Code, "%s: %+v", command, got)
		require.Contains(t, got.Out, "nothing was changed", command)
		require.Len(t, f.Submitted, 1, command)
	}
}

func TestDryRunOfEmptyEditSuggestsNothing(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	t.Setenv("VISUAL", "sed -i d")
	got := clitest.Invoke(t, newParameterFake(t), "", "config", "edit", "--dry-run")
	require.Zero(t, got.Code, got)
	require.Contains(t, got.Out, "the file is empty")
	require.NotContains(t, got.Err, "--replace")
}

func TestSetWarnsOfRuleThatRejectsEveryClient(t *testing.T) {
	for _, c := range []struct {
		line  string
		flags []string
		want  bool
	}{
		{"host all all all reject", nil, true},
		{"host all all all reject", []string{"--dry-run"}, true},
		{"host all all all reject", []string{"--group", "1"}, false},
		{"host all guest all reject", nil, false},
		{"host app all all reject", nil, true},
	} {
		args := append([]string{"config", "set", "--add-hba", c.line}, c.flags...)
		got := clitest.Invoke(t, newParameterFake(t), "", args...)
		if got.Code != 0 || strings.Contains(got.Out, "rejects every TCP client") != c.want {
			t.Errorf("%q: %+v", args, got)
		}
	}
}

func TestChangesOfAdoptedParametersHaveNoSilentEffects(t *testing.T) {
	const line = "host shop shop 10.0.0.0/8 md5"
	adopted := fsm.Parameters{Values: map[string]string{"work_mem": "7MB"}, HBA: []string{line}}
	for want, args := range map[string][]string{
		"every server has a more specific value": {"-p", "work_mem=9MB"},
		"a more specific list replaces them":     {"--add-hba", "host all old all reject"},
		"admit passwords from any address":       {"--group", "0", "--drop-hba", line},
	} {
		f := newParameterFake(t, fsm.ParametersPut{Scope: fsm.GroupScope(0), Parameters: adopted},
			fsm.ParametersPut{Scope: fsm.WorkersScope, Parameters: adopted})
		f.Leader.State.Cluster.Settings.ClosedByDefault = false
		got := clitest.Invoke(t, f, "", append([]string{"config", "set", "--yes"}, args...)...)
		require.Equal(t, 1, got.Code, "%v: %+v", args, got)
		require.Empty(t, f.Submitted, args)
		require.Contains(t, got.Err, want, args)
	}
}

func TestOnlyCommandsWithForceSuggestIt(t *testing.T) {
	f := newParameterFake(t)
	f.OnValidate = func(fsm.Node, fsm.Parameters) ([]settings.Change, error) {
		return []settings.Change{{Name: "work_mem", New: "32MB", AlterSystemValue: "8MB"}}, nil
	}
	for command, hasForce := range map[string]bool{"set": true, "try": false} {
		got := clitest.Invoke(t, f, "", "config", command, "--node", "coord-2", "-p", "work_mem=32MB")
		if !strings.Contains(got.Err, "ALTER SYSTEM RESET") || strings.Contains(got.Err, "--force") != hasForce {
			t.Errorf("%s: %s", command, got.Err)
		}
	}
}
