package takeover

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"uuid"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/takeover/patroni"
)

// readSample combines the documents of a file in testdata.
func readSample(t *testing.T, name string) patroni.Config {
	t.Helper()
	text, err := os.ReadFile("testdata/" + name + ".yml")
	require.NoError(t, err)
	values := strings.NewReplacer("{name}", "db1", "{api}", "10.0.0.1:8008", "{pg}", "10.0.0.1:5432",
		"{dir}", "/srv/shop", "{bin}", "/opt/pg/bin", "{archive}", "/srv/wal")
	all := patroni.Config{}
	for document := range strings.SplitSeq(values.Replace(string(text)), "\n---\n") {
		keys, err := patroni.ParseConfig([]byte(document))
		require.NoError(t, err)
		maps.Copy(all, keys)
	}
	return all
}

func joinRefusedKeys(all Findings) string {
	var keys []string
	for _, f := range all {
		if f.Verdict == Refused {
			keys = append(keys, f.Key)
		}
	}
	return strings.Join(keys, " ")
}

// expectOneVerdictEach skips PostgreSQL's parameters, whose verdicts depend on the running server.
func expectOneVerdictEach(t *testing.T, all Findings, source Source, keys patroni.Config) {
	t.Helper()
	for key := range keys {
		verdicts := slices.DeleteFunc(slices.Clone(all), func(f Finding) bool {
			coversSection := strings.HasPrefix(f.Key, "bootstrap.") || strings.HasPrefix(f.Key, "slots.")
			return f.Source != source || f.Key != key && (!coversSection || !strings.HasPrefix(key, f.Key+"."))
		})
		if _, isParameter := cutParameterName(key); !isParameter && len(verdicts) != 1 {
			t.Errorf("%s key %s has the verdicts %v", source, key, verdicts)
		}
	}
}

func TestTranslateSamples(t *testing.T) {
	const standby = "standby_cluster.host"
	for name, want := range map[string]string{
		"pigsty": standby, "autobase": standby, "spilo": standby, "canonical": standby + " raft.self_addr",
		"timescale": "kubernetes.use_endpoints", "gitlab": standby + " restapi.keyfile_password",
		"percona": "", "citus": "",
	} {
		t.Run(name, func(t *testing.T) {
			local := readSample(t, name)
			dynamic := local.Section("bootstrap.dcs")
			got := Translate(config.Default(), local, dynamic, "")
			expectOneVerdictEach(t, got.Findings, LocalFile, local)
			expectOneVerdictEach(t, got.Findings, DynamicConfig, dynamic)
			if joinRefusedKeys(got.Findings) != want {
				t.Errorf("got the refusals %v, want %q", got.Findings.Err(), want)
			}
			got.Config.Node.ID = uuid.New().String()
			require.NoError(t, got.Config.Complete().Validate())
		})
	}
}

func TestTranslateKeepsCertificateAndPassword(t *testing.T) {
	isWarning := func(f Finding) bool { return strings.Contains(fmt.Sprint(f), "also set api.token_file") }
	local := readSample(t, "pigsty")
	got := Translate(config.Default(), local, nil, "")
	require.NotEmpty(t, got.Config.API.ClientCAFile)
	require.NotEmpty(t, got.Config.API.PasswordFile)
	require.False(t, slices.ContainsFunc(got.Findings, isWarning))

	delete(local, "restapi.authentication.password")
	got = Translate(config.Default(), local, nil, "")
	require.True(t, slices.ContainsFunc(got.Findings, isWarning))
	require.Empty(t, joinRefusedKeys(got.Findings))
}

func TestTranslateRefusesValuesByKey(t *testing.T) {
	for key, value := range map[string]string{
		"postgresql.listen": "10.0.0.1,10.0.0.2:5432", "postgresql.callbacks.on_start": "notify.sh",
		"watchdog.device": "/etc/shadow", "tags.nostream": "true", "citus.group": "one",
		"postgresql.bin_name.pg_ctl": "ctl", "postgresql.basebackup.max-rate": "fast",
	} {
		local := readSample(t, "autobase")
		local[key] = value
		if got := joinRefusedKeys(Translate(config.Default(), local, nil, "").Findings); got != key {
			t.Errorf("%s = %s: the refused keys are %q", key, value, got)
		}
	}
}

func TestLocalSectionHidesDynamicKeys(t *testing.T) {
	const callback, parameter = "postgresql.callbacks.on_role_change", "postgresql.parameters.work_mem"
	for _, c := range []struct{ localKey, localValue, want string }{
		{"postgresql.parameters.jit", "off", "/bin/dynamic"},
		{callback, "/bin/local", "/bin/local"},
		{"postgresql.callbacks.on_start", "/bin/local", ""},
		{"postgresql.callbacks", "", ""},
	} {
		got := Translate(config.Default(), patroni.Config{c.localKey: c.localValue},
			patroni.Config{callback: "/bin/dynamic", parameter: "8MB"}, "")
		isDropped := slices.ContainsFunc(got.Findings, func(f Finding) bool {
			return f.Key == callback && f.Verdict == Dropped
		})
		require.Equal(t, c.want, got.Effective[callback], "with %s: %v: %+v", c.localKey, got.Findings, got.Effective)
		require.Equal(t, "8MB", got.Effective[parameter], "with %s: %v", c.localKey, got.Findings)
		require.Equal(t, c.want == "", isDropped, "with %s: %v", c.localKey, got.Findings)
	}
}
