package pgformat

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func baseSettings() Settings {
	return Settings{
		Name: "group 0", Host: "10.0.0.1", Port: 5432, ListenAddresses: "10.0.0.1", SocketDir: "/run/m",
		HBAFile: "/var/lib/m/hba.conf", IdentFile: "/var/lib/m/ident.conf",
		SyncNames:       SyncNames(1, []string{"a", "b"}),
		PrimaryConninfo: Conninfo{"host": "x", "passfile": `/p'q`}.String(), PrimarySlotName: "m_a",
	}
}

func TestManaged(t *testing.T) {
	s := baseSettings()
	s.Citus, s.Databases = true, 2
	s.Parameters = map[string]string{
		"Max_Connections": "300", "shared_preload_libraries": "pg_stat_statements, citus",
		"work_mem": "8MB", "wal_keep_size": "1GB",
	}
	m := s.Managed()
	for k, want := range map[string]string{
		"wal_level":                    "logical",
		"hot_standby":                  "on",
		"wal_log_hints":                "on",
		"restart_after_crash":          "off",
		"port":                         "5432",
		"synchronous_standby_names":    `ANY 1 ("a", "b")`,
		"max_connections":              "300",
		"max_prepared_transactions":    "600",
		"max_worker_processes":         "24",
		"shared_preload_libraries":     "citus,pg_stat_statements",
		"work_mem":                     "8MB",
		"wal_keep_size":                "1GB",
		"citus.recover_2pc_interval":   "-1",
		"citus.local_hostname":         "10.0.0.1",
		"wal_receiver_status_interval": "1s",
	} {
		if m[k] != want {
			t.Errorf("%s = %q, want %q", k, m[k], want)
		}
	}
	s.Citus = false
	for k := range s.Managed() {
		if strings.HasPrefix(k, "citus") {
			t.Errorf("%s is set without Citus", k)
		}
	}
	s.TLS = &TLS{Server: KeyPair{Cert: "/c", Key: "/k"}, CAFile: "/a"}
	if m := s.Managed(); m["ssl"] != "on" || m["ssl_key_file"] != "/k" {
		t.Errorf("TLS: %v", m)
	}
}

func TestValidate(t *testing.T) {
	for _, tc := range []struct {
		key, value string
		citus      bool
		want       string
	}{
		{"work_mem", "8MB", false, ""},
		{"max_connections", "500", true, ""},
		{"auto_explain.log_min_duration", "1s", false, ""},
		{"max_worker_processes", "64", true, ""},
		{"max_worker_processes", "7", true, "max_worker_processes"},
		{"max_worker_processes", "17", false, ""},
		{"max_prepared_transactions", "10", true, "max_prepared_transactions"},
		{"max_connections", "lots", false, "max_connections"},
		{"max_connections", "3", false, "max_connections"},
		{"primary_conninfo", "host=x", false, "primary_conninfo"},
		{" Synchronous_Standby_Names ", "*", false, "synchronous_standby_names"},
		{"wal_level", "minimal", false, "wal_level"},
		{"fsync", "off", false, "loses acknowledged writes"},
		{"recovery_target_time", "x", false, "recovery_target_time"},
		{"citus.recover_2pc_interval", "60s", true, "citus.recover_2pc_interval"},
		{"work_mem = 1\nfsync", "off", false, "not a valid PostgreSQL parameter name"},
		{"a.b.c", "x", false, "not a valid PostgreSQL parameter name"},
		{"work_mem", "1\x00", false, "zero byte"},
		{"max_wal_senders", "1", false, "max_wal_senders"},
		{"log_destination", "csvlog", false, ""},
		{"logging_collector", "on", false, ""},
		{"archive_mode", "on", false, ""},
		{"archive_command", "cp %p /archive/%f", false, ""},
		{"restore_command", "cp /archive/%f %p", false, ""},
		{"archive_library", "basic_archive", false, "archive_command"},
	} {
		s := baseSettings()
		s.Citus, s.Parameters = tc.citus, map[string]string{tc.key: tc.value}
		err := s.Validate()
		if (err == nil) != (tc.want == "") || (err != nil && !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%q = %q: %v, want %q", tc.key, tc.value, err, tc.want)
		}
	}
}

// TestArchiveSettings checks that the operator's archive parameters are overridden. Every member retains its WAL until
// the agent has answered, and fetches WAL only through the agent.
func TestArchiveSettings(t *testing.T) {
	userParameters := map[string]string{
		"archive_mode": "off", "archive_command": "cp %p /archive/%f",
		"restore_command": "cp /archive/%f %p",
	}
	for _, tc := range []struct {
		archive, fetch string
		want           []string
	}{
		{"", "", []string{"always", "true", ""}},
		{"matriarch wal push %f", "", []string{"always", "matriarch wal push %f", ""}},
		{
			"matriarch wal push %f",
			"matriarch wal get %f %p",
			[]string{"always", "matriarch wal push %f", "matriarch wal get %f %p"},
		},
	} {
		s := baseSettings()
		s.Parameters, s.ArchiveCommand, s.RestoreCommand = userParameters, tc.archive, tc.fetch
		m := s.Managed()
		if d := cmp.Diff(tc.want, []string{m["archive_mode"], m["archive_command"], m["restore_command"]}); d != "" {
			t.Error(d)
		}
	}
}

// TestLogDirectory checks that the server log is never in the data directory, which a clone copies.
func TestLogDirectory(t *testing.T) {
	for dir, want := range map[string]string{
		"": "/state/log", "log": "/state/log", "pg_log": "/state/log/pg_log", "/data/main/log": "/state/log",
		"/data/main/own": "/state/log/own", "/data/main": "/state/log/main",
		"/var/log/postgresql": "/var/log/postgresql", "/data/main2": "/data/main2",
	} {
		s := Settings{DataDir: "/data/main", LogBase: "/state", Parameters: map[string]string{"log_directory": dir}}
		if got := s.Managed()["log_directory"]; got != want {
			t.Errorf("%q: %s, want %s", dir, got, want)
		}
	}
}

// TestRenderedFileReadsBack checks that, for any user input, parsing the rendered file yields each managed setting
// exactly once.
func TestRenderedFileReadsBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := baseSettings()
		s.Citus = rapid.Bool().Draw(t, "citus")
		s.Name = rapid.StringMatching(`[^\x00]{0,30}`).Draw(t, "name")
		names := rapid.OneOf(rapid.SampledFrom([]string{"work_mem", "fsync", "port", "max_connections"}),
			rapid.String())
		s.Parameters = rapid.MapOfN(names, rapid.StringMatching(`[^\x00]{0,30}`), 0, 6).Draw(t, "parameters")
		text := RenderManaged(s)
		if !cmp.Equal(text, RenderManaged(s)) {
			t.Fatal("rendering is not deterministic")
		}
		got := map[string]string{}
		for _, x := range ParseFile(text) {
			if _, twice := got[x.Name]; twice {
				t.Fatalf("%s is set twice", x.Name)
			}
			got[x.Name] = x.Value
		}
		want := s.Managed()
		for _, k := range commandLineOnly {
			delete(want, k)
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatal(diff)
		}
		require.Equal(t, "on", got["fsync"], "the user's parameters override managed settings: %+v", got)
		require.Equal(t, "5432", got["port"])
		require.Equal(t, "logical", got["wal_level"])
	})
}

func TestCommandLineHoldsNothingReloadable(t *testing.T) {
	m := baseSettings().Managed()
	for _, s := range CommandLine(baseSettings()) {
		reloadable := []string{"primary_conninfo", "primary_slot_name", "synchronous_standby_names"}
		if slices.Contains(reloadable, s.Name) || m[s.Name] != s.Value {
			t.Errorf("%s = %q on the command line", s.Name, s.Value)
		}
	}
}

func TestStripManaged(t *testing.T) {
	in := "# Do not edit\nprimary_conninfo = 'host=a user=''x'''\nwork_mem = '8MB'\nSynchronous_Standby_Names '*'\n" +
		"shared_preload_libraries='x'\ncitus.local_hostname=h\nssl = on\nprimary_slot_name = ''\nbroken 'x\n"
	rest, removed := StripManaged([]byte(in))
	if want := "# Do not edit\nwork_mem = '8MB'\nbroken 'x\n"; string(rest) != want {
		t.Errorf("rest %q", rest)
	}
	want := []string{
		"primary_conninfo", "synchronous_standby_names", "shared_preload_libraries",
		"citus.local_hostname", "ssl", "primary_slot_name",
	}
	if !slices.Equal(removed, want) {
		t.Errorf("removed %v", removed)
	}
}

func TestEnsureInclude(t *testing.T) {
	first, changed := EnsureInclude([]byte("port = 1\n"), "/run/a b/m.conf")
	if want := "port = 1\ninclude '/run/a b/m.conf' " + includeMark + "\n"; !changed || string(first) != want {
		t.Fatalf("%q", first)
	}
	if _, changed := EnsureInclude(first, "/run/a b/m.conf"); changed {
		t.Fatal("the second call changed the content")
	}
	moved, changed := EnsureInclude(append(slices.Clone(first), "work_mem = 1\n"...), "/other/m.conf")
	want := "port = 1\nwork_mem = 1\ninclude '/other/m.conf' " + includeMark + "\n"
	if !changed || string(moved) != want {
		t.Fatalf("%q", moved)
	}
	empty, _ := EnsureInclude(nil, "/m")
	if want := "include '/m' " + includeMark + "\n"; string(empty) != want {
		t.Fatalf("%q", empty)
	}
}

// TestCommentOutLines checks that a line which PostgreSQL refuses can be located from the error's details, and is
// commented out in place.
func TestCommentOutLines(t *testing.T) {
	file := []byte("a = 1\nA = 2\n# a = 3\ninclude 'x.conf'\ninclude_dir '/etc/pg/conf.d'\n\n")
	if a, b := LineOf(file, "a"), LineOf(file, "c"); a != 2 || b != 0 {
		t.Errorf("lines %d and %d", a, b)
	}
	a := LineOfInclude(file, "/d", "/d/x.conf")
	b := LineOfInclude(file, "/d", "/etc/pg/conf.d")
	c := LineOfInclude(file, "/d", "/x.conf")
	require.Equal(t, 4, a)
	require.Equal(t, 5, b)
	require.Zero(t, c)
	out := CommentOutLines(file, []int{0, 2, 3, 4, 6, 99})
	want := "a = 1\n" + refusedMark + "A = 2\n# a = 3\n" +
		refusedMark + "include 'x.conf'\ninclude_dir '/etc/pg/conf.d'\n\n"
	if string(out) != want || !slices.Equal(CommentedOutLines(out), []int{2, 4}) {
		t.Errorf("%q, lines %v", out, CommentedOutLines(out))
	}
	if again := CommentOutLines(out, []int{2, 4}); string(again) != want {
		t.Errorf("the second call changed the content: %q", again)
	}
	if got := CommentOutLines([]byte("a = 1\nwrong"), []int{1}); string(got) != "a = 1\nwrong\n" {
		t.Errorf("got %q, want only a newline appended to the unterminated last line", got)
	}
}

func TestEveryForbiddenParameterHasAReason(t *testing.T) {
	fixed := Settings{TLS: &TLS{}, Citus: true}.fixed()
	for k := range maps.Keys(forbidden) {
		if _, both := fixed[k]; both || forbidden[k].why == "" {
			t.Errorf("%s is in both lists or has no reason", k)
		}
	}
}

// TestUnsafeSettingsAreOverridden checks that settings which endanger the data or recovery are overridden, whatever an
// earlier file says. It also checks that no version gets a parameter that it does not know, because PostgreSQL would
// then ignore the whole file.
func TestUnsafeSettingsAreOverridden(t *testing.T) {
	for major, want := range map[int][3]bool{
		0: {true, false, false}, 14: {true, true, false}, 15: {true, true, true},
		16: {true, false, true}, 18: {true, false, true},
	} {
		s := baseSettings()
		s.Major = major
		m := s.Managed()
		for i, name := range []string{"recovery_target_time", "promote_trigger_file", "allow_in_place_tablespaces"} {
			if _, ok := m[name]; ok != want[i] {
				t.Errorf("PostgreSQL %d: %s is written: %v", major, name, ok)
			}
		}
		for name, v := range map[string]string{
			"fsync":                  "on",
			"full_page_writes":       "on",
			"data_sync_retry":        "off",
			"zero_damaged_pages":     "off",
			"ignore_invalid_pages":   "off",
			"recovery_target":        "",
			"recovery_target_lsn":    "",
			"recovery_target_name":   "",
			"recovery_target_xid":    "",
			"recovery_target_action": "pause",
		} {
			if got, ok := m[name]; !ok || got != v {
				t.Errorf("PostgreSQL %d: %s = %q", major, name, got)
			}
		}
	}
}

func FuzzParseFile(f *testing.F) {
	f.Add([]byte("a = 'b''c\\n'\nx y # c\n"))
	f.Add([]byte(`a = '\777\`))
	f.Fuzz(func(t *testing.T, b []byte) {
		rest, removed := StripManaged(b)
		if again, more := StripManaged(rest); len(more) != 0 || !cmp.Equal(again, rest) {
			t.Fatalf("strip is not idempotent: removed %v, then %v", removed, more)
		}
		once, _ := EnsureInclude(b, "/m")
		if _, changed := EnsureInclude(once, "/m"); changed {
			t.Fatal("include is not idempotent")
		}
	})
}

// TestLinkGenerationChangesNodeConninfo checks that each link generation yields a different citus.node_conninfo that
// libpq and Citus accept.
func TestLinkGenerationChangesNodeConninfo(t *testing.T) {
	seen := map[string]bool{}
	for n := range uint64(linksRange) {
		text := Settings{Citus: true, LinkGeneration: n}.Managed()["citus.node_conninfo"]
		ci, err := ParseConninfo(text)
		enabled, _ := strconv.Atoi(ci["keepalives"])
		require.NoError(t, err, n)
		require.NotZero(t, enabled, n)
		require.Equal(t, keepalivesIdle, ci["keepalives_idle"], n)
		require.Len(t, ci, 5, n)
		require.False(t, seen[text], "%d: %+v", n, text)
		seen[text] = true
	}
	if _, ok := (Settings{LinkGeneration: 1}).Managed()["citus.node_conninfo"]; ok {
		t.Error("citus.node_conninfo is set without Citus")
	}
}

// TestStandbyOnlyParameters checks that the values which make Citus read from standbys never apply to a primary.
func TestStandbyOnlyParameters(t *testing.T) {
	for _, c := range []struct {
		name, value string
		onPrimary   bool
	}{
		{"citus.use_secondary_nodes", "Always", false},
		{"citus.use_secondary_nodes", "Never", true},
		{"citus.cluster_name", "reports", false},
		{"citus.cluster_name", "Default", false},
		{"citus.cluster_name", "default", true},
	} {
		for _, isStandby := range []bool{true, false} {
			s := Settings{Citus: true, StaysStandby: isStandby, Parameters: map[string]string{c.name: c.value}}
			_, isApplied := s.Managed()[c.name]
			if isApplied != (isStandby || c.onPrimary) || s.HasStandbyOnlyParameters() == c.onPrimary {
				t.Errorf("%s = %s, standby %v: applied is %v", c.name, c.value, isStandby, isApplied)
			}
		}
	}
}
