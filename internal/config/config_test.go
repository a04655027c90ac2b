package config

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// validConfig returns a minimal valid configuration.
func validConfig() Config {
	c := Default()
	c.Node.ID = "3f0a4c1e-7d0b-4a53-9d2e-0b7f4f6f1c11"
	c.Node.Name = "n1"
	c.Advertise = "10.0.0.1:7400"
	return c
}

const validYAML = `node:
  id: 3f0a4c1e-7d0b-4a53-9d2e-0b7f4f6f1c11
  name: n1
advertise: 10.0.0.1:7400
`

func writeConfigFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "matriarch.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// errorLines returns the lines of an error message, with the file's path replaced by FILE.
func errorLines(err error, path string) []string {
	if err == nil {
		return nil
	}
	return strings.Split(strings.ReplaceAll(err.Error(), path, "FILE"), "\n")
}

func TestComplete(t *testing.T) {
	c := validConfig()
	c.StateDir = "/srv/m"
	c.PostgreSQL.Listen = "0.0.0.0:6000"
	c.PostgreSQL.LogFile = "/var/log/pg.log"
	got := c.Complete()

	want := c
	want.API.Advertise = "10.0.0.1:8008"
	want.RaftDir = "/srv/m/raft"
	want.PostgreSQL.Advertise = "10.0.0.1:6000"
	want.PostgreSQL.DataDir = "/srv/m/pgdata"
	want.PostgreSQL.SocketDir = "/srv/m/run"
	want.Sentinel.Socket = "/srv/m/sentinel.sock"
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(got, got.Complete()); diff != "" {
		t.Errorf("a second call of Complete changes the configuration:\n%s", diff)
	}
	if got, want := c.SecretsDir(), "/srv/m/secrets"; got != want {
		t.Errorf("SecretsDir = %s, want %s", got, want)
	}
}

func TestAdvertiseFollowsListen(t *testing.T) {
	for listen, want := range map[string]string{
		"127.0.0.5:7400":      "127.0.0.5:7400",
		"[2001:db8::1]:7400":  "[2001:db8::1]:7400",
		"host1.example.:7400": "host1.example.:7400",
		"0.0.0.0:7400":        "",
		"[::]:7400":           "",
		":7400":               "",
		"nonsense":            "",
	} {
		c := Default()
		c.Listen = listen
		if got := c.Complete().Advertise; got != want {
			t.Errorf("listen %q: advertise = %q, want %q", listen, got, want)
		}
	}
}

func TestLoad(t *testing.T) {
	got, err := Load(writeConfigFile(t, validYAML+`
postgresql:
  parameters: {work_mem: 64MB, max_connections: 300, jit: off}
  hba: ["host all all 10.0.0.0/8 scram-sha-256"]
citus: {enabled: false}
proxy: {primary: {listen: ":6433"}, wait_limit: 1m, proxy_protocol: true}
`))
	require.NoError(t, err)
	want := validConfig()
	want.PostgreSQL.Parameters = map[string]string{"work_mem": "64MB", "max_connections": "300", "jit": "off"}
	want.PostgreSQL.HBA = []string{"host all all 10.0.0.0/8 scram-sha-256"}
	want.Citus.Enabled = false
	want.Proxy.Primary.Listen, want.Proxy.WaitLimit, want.Proxy.ProxyProtocol = ":6433", time.Minute, true
	if diff := cmp.Diff(want.Complete(), got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestUserTags(t *testing.T) {
	got, err := Parse([]byte("node: {tags: {nosync: true, rack: 7, ssd: true}}"), "f")
	require.NoError(t, err)
	want := Tags{NoSync: true, FailoverPriority: 1, User: map[string]string{"rack": "7", "ssd": "true"}}
	if diff := cmp.Diff(want, got.Node.Tags); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestEmptyFileGivesDefaults(t *testing.T) {
	for _, text := range []string{"", "# only a comment\n", "---\n", "node:\nlisten:\n", "{}"} {
		got, err := Parse([]byte(text), "f")
		if err != nil {
			t.Errorf("%q: %v", text, err)
		} else if diff := cmp.Diff(Default(), got); diff != "" {
			t.Errorf("%q is not the default (-want +got):\n%s", text, diff)
		}
	}
}

// TestSchemaErrors checks that YAML that does not match the schema is refused. The error names the file, the line and
// the key, and suggests a similar key if there is one.
func TestSchemaErrors(t *testing.T) {
	for name, tc := range map[string]struct {
		yaml string
		want []string
	}{
		"mistyped key": {"\nadvertize: a:1", []string{"FILE:2: unknown key advertize: did you mean advertise?"}},
		"mistyped nested key": {
			"postgresql:\n  data_dri: /x", []string{"FILE:2: unknown key postgresql.data_dri: did you mean data_dir?"},
		},
		"wrong case": {"Listen: a:1", []string{"FILE:1: unknown key Listen: did you mean listen?"}},
		"unknown key": {
			"citus: {database: app}", []string{"FILE:1: unknown key citus.database: valid keys are enabled"},
		},
		"key at the wrong level": {"name: n1", []string{"FILE:1: unknown key name: did you mean node?"}},
		"several errors": {"ttl: 5\nnode:\n  group: one\n", []string{
			"FILE:1: unknown key ttl: valid keys are node, listen, advertise, api, state_dir, raft_dir, " +
				"postgresql, certificates, citus, proxy, log, sentinel, hooks, stop, peers, source_addresses",
			`FILE:3: node.group: expected an integer, found "one"`,
		}},
		"duplicate key": {
			"listen: a:1\nlisten: b:1",
			[]string{"FILE:2: listen: duplicate key, first defined on line 1: remove one of the two"},
		},
		"text for boolean": {
			"citus: {enabled: maybe}", []string{`FILE:1: citus.enabled: expected true or false, found "maybe"`},
		},
		"fraction for number": {"node: {group: 1.5}", []string{`FILE:1: node.group: expected an integer, found "1.5"`}},
		"duration without unit": {
			"proxy: {wait_limit: 10}",
			[]string{`FILE:1: proxy.wait_limit: expected a duration with a unit, for example 500ms or 10s, found "10"`},
		},
		"invalid duration": {
			"proxy: {wait_limit: soon}",
			[]string{
				`FILE:1: proxy.wait_limit: expected a duration with a unit, for example 500ms or 10s, found "soon"`,
			},
		},
		"address for a proxy section": {
			"proxy: {primary: 0.0.0.0:6433}",
			[]string{`FILE:1: proxy.primary: expected keys and values, found "0.0.0.0:6433"`},
		},
		"text for mapping": {"node: n1", []string{`FILE:1: node: expected keys and values, found "n1"`}},
		"list for text":    {"listen: [a]", []string{"FILE:1: listen: expected a string, found a list"}},
		"mapping for text": {
			"node: {name: {a: b}}", []string{"FILE:1: node.name: expected a string, found keys and values"},
		},
		"text for list": {"peers: a:1", []string{`FILE:1: peers: expected a list of strings, found "a:1"`}},
		"list in list": {
			"peers:\n  - a:1\n  - [b:1]", []string{"FILE:3: peers[1]: expected a string, found a list"},
		},
		"text for parameters": {
			"postgresql: {parameters: x}",
			[]string{`FILE:1: postgresql.parameters: expected a map of strings, found "x"`},
		},
		"list in parameters": {
			"postgresql: {parameters: {work_mem: [1]}}",
			[]string{"FILE:1: postgresql.parameters.work_mem: expected a string, found a list"},
		},
		"list in tags": {
			"node: {tags: {rack: [1]}}", []string{"FILE:1: node.tags.rack: expected a string, found a list"},
		},
		"list as the file": {"- a", []string{"FILE:1: the file: expected keys and values, found a list"}},
		"two documents": {
			"listen: a:1\n---\nlisten: b:1",
			[]string{
				"FILE:2: the file has more than one YAML document: remove the line '---', and write each key only once",
			},
		},
		"not YAML": {"listen: [", []string{"FILE: yaml: line 1: did not find expected node content"}},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Parse([]byte(tc.yaml), "FILE")
			if diff := cmp.Diff(tc.want, errorLines(err, "FILE")); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func TestLoadNamesLinesOfInvalidValues(t *testing.T) {
	path := writeConfigFile(t, validYAML+`postgresql:
  listen: 10.0.0.1
  parameters:
    good: 1
    bad-name: 1
peers:
  - n2:7400
  - n3
state_dir: relative
`)
	_, err := Load(path)
	want := []string{
		`FILE:6: postgresql.listen: "10.0.0.1" must be host:port, for example 10.0.0.1:7400 or [2001:db8::1]:7400`,
		`FILE:12: peers[1]: "n3" must be host:port, for example 10.0.0.1:7400 or [2001:db8::1]:7400`,
		`FILE:13: state_dir: "relative" must be an absolute path without '..' or extra slashes, ` +
			`for example /var/lib/matriarch`,
		`FILE:9: postgresql.parameters.bad-name: is not a valid PostgreSQL parameter name`,
	}
	if diff := cmp.Diff(want, errorLines(err, path)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestLoadListsErrorsOfAllKinds(t *testing.T) {
	const base = "listen: 127.0.0.1:7400\nlog: {level: loud}\n"
	const node = "node: {id: 0ccccccc-0000-4000-8000-000000000001, name: n1}\n"
	for text, want := range map[string][]string{
		node + "nonsense: 1":                 {"unknown key nonsense"},
		node + "log: {}":                     {"log: duplicate key"},
		"node: 5":                            {"node: expected keys"},
		"node: {name: [a], group: -1}":       {"node.name: expected", "node.id: is missing", "node.group: -1"},
		node + "api: {allow: [[a], b]}":      {"api.allow[0]: expected", `api.allow[1]: "b"`},
		node + "certificates: {lifetime: 5}": {"certificates.lifetime: expected"},

		node + "postgresql: {parameters: {a: 1, a: 2, '-': 3}}": {"parameters.a: duplicate", "parameters.-"},
	} {
		path := filepath.Join(t.TempDir(), "matriarch.yml")
		require.NoError(t, os.WriteFile(path, []byte(base+text), 0o600))
		_, err := Load(path)
		got, want := fmt.Sprint(err), append(want, "log.level")
		isMissing := func(phrase string) bool { return !strings.Contains(got, phrase) }
		if strings.Count(got, "\n")+1 != len(want) || slices.ContainsFunc(want, isMissing) {
			t.Errorf("%s:\ngot %s\nwant %q", text, got, want)
		}
	}
}

func TestLoadUnreadable(t *testing.T) {
	_, err := Load(filepath.Join(t.TempDir(), "none.yaml"))
	require.ErrorContains(t, err, "none.yaml", "missing file")
	require.ErrorContains(t, err, "matriarch bootstrap", "missing file")
	_, err = Load(t.TempDir())
	require.Error(t, err, "directory")
	require.True(t, strings.HasPrefix(err.Error(), "could not read the configuration file: "), "directory")
}

func TestSave(t *testing.T) {
	path := writeConfigFile(t, "older, and of another mode")
	require.NoError(t, os.Chmod(path, 0o644))
	c := validConfig()
	c.PostgreSQL.Parameters = map[string]string{"shared_buffers": "1GB", "x.y": "on", "empty": ""}
	c.Node.Tags.User = map[string]string{"rack": "7"}
	c.Peers = []string{"n2:7400"}
	require.NoError(t, c.Save(path))
	info, err := os.Stat(path)
	require.NoError(t, err)
	if info.Mode() != 0o600 {
		t.Errorf("mode %v, want 0600", info.Mode())
	}
	got, err := Load(path)
	require.NoError(t, err)
	if diff := cmp.Diff(c.Complete(), got); diff != "" {
		t.Errorf("(-saved +loaded):\n%s", diff)
	}
	entries, err := os.ReadDir(filepath.Dir(path))
	require.NoError(t, err, "want only the configuration file in the directory")
	require.Len(t, entries, 1)
}

func TestSaveRefusesInvalidConfig(t *testing.T) {
	path := writeConfigFile(t, validYAML)
	c := validConfig()
	c.Node.Name = "Not A Name"
	require.ErrorContains(t, c.Save(path), "node.name", "Save of an invalid configuration")
	_, err := Load(path)
	require.NoError(t, err, "the existing file was damaged")
	c = validConfig()
	gone := filepath.Join(t.TempDir(), "gone", "matriarch.yaml")
	require.ErrorContains(t, c.Save(gone), filepath.Dir(gone), "Save into a missing directory")
}

// TestRoundTrip checks that any valid configuration is unchanged by saving and loading it.
func TestRoundTrip(t *testing.T) {
	path := filepath.Join(t.TempDir(), "matriarch.yaml")
	text := rapid.StringMatching(`[ -~äß☃#:'"{}\[\]&*!|>%@-]{0,20}`)
	rapid.Check(t, func(t *rapid.T) {
		c := validConfig()
		c.Node.Name = rapid.StringMatching(`[a-z0-9-]{1,40}`).Draw(t, "name")
		c.Node.Group = rapid.IntRange(0, 1000).Draw(t, "group")
		c.Node.Tags.FailoverPriority = rapid.IntRange(0, 1000).Draw(t, "priority")
		c.Node.Tags.User = rapid.MapOf(rapid.StringMatching(`zone\.[a-z0-9]{3,10}`), text).Draw(t, "tags")
		parameterName := rapid.StringMatching(`[a-z_]{1,20}(\.[a-z]{1,5})?`)
		c.PostgreSQL.Parameters = rapid.MapOf(parameterName, text).Draw(t, "parameters")
		c.PostgreSQL.HBA = rapid.SliceOf(rapid.StringMatching(`host [a-z"#: ]{1,20}`)).Draw(t, "hba")
		c.Citus.Enabled = rapid.Bool().Draw(t, "citus")
		require.NoError(t, c.Save(path))
		got, err := Load(path)
		require.NoError(t, err)
		if diff := cmp.Diff(c.Complete(), got, cmpopts.EquateEmpty()); diff != "" {
			t.Fatalf("(-saved +loaded):\n%s", diff)
		}
	})
}

// FuzzParse checks that no input makes parsing or validation panic.
func FuzzParse(f *testing.F) {
	f.Add([]byte(validYAML))
	f.Add([]byte(Sample()))
	f.Add([]byte("node: &a {name: *a}"))
	f.Add([]byte("a: &a [*a]"))
	f.Add([]byte("<<: {listen: a}"))
	f.Fuzz(func(_ *testing.T, data []byte) {
		if c, err := Parse(data, "f"); err == nil {
			_ = c.Validate()
		}
	})
}

func TestIsUnconfigured(t *testing.T) {
	dir := t.TempDir()
	for name, c := range map[string]struct {
		text string
		want bool
	}{
		"empty": {"", true}, "comments only": {"# one\n\n# two\n", true},
		"a setting": {"# one\nlisten: 10.0.0.1:7400\n", false}, "broken": {"{", false}, "null": {"---\n", false},
	} {
		file := filepath.Join(dir, "f.yml")
		require.NoError(t, os.WriteFile(file, []byte(c.text), 0o600))
		got, err := IsUnconfigured(file)
		require.NoError(t, err, name)
		require.Equal(t, c.want, got, name)
	}
	got, err := IsUnconfigured(filepath.Join(dir, "absent.yml"))
	require.NoError(t, err, "absent")
	require.True(t, got, "absent")
}

func TestDurationsAreReadAndSavedWithDays(t *testing.T) {
	path := writeConfigFile(t, validYAML+"certificates: {lifetime: 90d}\n")
	c, err := Load(path)
	if err != nil || c.Certificates.Lifetime != 90*24*time.Hour {
		t.Fatalf("lifetime = %s, error %v; want 90 days", c.Certificates.Lifetime, err)
	}
	require.NoError(t, c.Save(path))
	saved, err := os.ReadFile(path)
	require.NoError(t, err, "saved file does not contain lifetime")
	require.Contains(t, string(saved), "lifetime: 90d\n")
}
