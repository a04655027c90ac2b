package authz_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/util/audit"
	"matriarch/test/harness/viewtest"
)

func TestListChanges(t *testing.T) {
	const reject, trust = "host all all all reject", "host all all all trust"
	const ldap = "host all bob all ldap ldapbindpasswd="
	values := map[string]string{"work_mem": "4MB", "archive_command": "s3cr3t"}
	current := fsm.Parameters{Values: values, HBA: []string{reject, trust, ldap + "s3cr3t"}}
	s := viewtest.Status(viewtest.Coord1).State.WithParameters(fsm.ClusterScope, current)
	revision := s.Cluster.Parameters.Revision
	put := func(base uint64, p fsm.Parameters) fsm.ParametersPut {
		return fsm.ParametersPut{Scope: fsm.ClusterScope, Base: base, Parameters: p}
	}
	putRules := func(lines ...string) fsm.Command { return put(revision, fsm.Parameters{Values: values, HBA: lines}) }
	settings := s.Cluster.ReplaceSettings(s.Cluster.Settings, fsm.Author{})
	settings.Settings.Backups.Keep = 77

	for name, c := range map[string]struct {
		command fsm.Command
		want    []string
	}{
		"nothing": {put(revision, current), nil},
		"settings": {
			fsm.ConfigChange{
				Group:    &fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"strict": "false", "s3cr3t": "on"}},
				Settings: &settings,
			},
			[]string{"setting set in group 1: strict=false", "setting set in the cluster: backup_keep=77"},
		},
		"parameters": {
			put(revision, fsm.Parameters{
				Values: map[string]string{"work_mem": "8MB", "app.key": "s3cr3t"}, HBA: current.HBA,
				Ident: []string{"staff anna postgres"},
			}),
			[]string{
				"parameter set in cluster: app.key=hidden", "parameter set in cluster: work_mem=8MB",
				"parameter removed in cluster: archive_command", "pg_ident.conf added in cluster: staff anna postgres",
			},
		},
		"malformed name": {put(revision, fsm.Parameters{Values: map[string]string{"password s3cr3t": ""}}), nil},
		"hidden option": {putRules(reject, trust, ldap+"other"), []string{
			"pg_hba.conf removed ldap in cluster: host all bob all ldap (hidden)",
			"pg_hba.conf added ldap in cluster: host all bob all ldap (hidden)",
		}},
		"order": {putRules(trust, reject, ldap+"s3cr3t"), []string{
			"pg_hba.conf moved trust in cluster: " + trust, "pg_hba.conf moved reject in cluster: " + reject,
		}},
		"duplicate": {
			putRules(reject, trust, ldap+"s3cr3t", trust), []string{"pg_hba.conf added trust in cluster: " + trust},
		},
		"stale node": {put(revision+1, fsm.Parameters{HBA: []string{trust}}), []string{
			"all parameters and rules replaced in cluster", "pg_hba.conf added trust in cluster: " + trust,
		}},
		"takeover": {
			fsm.TakeoverMove{Plan: fsm.TakeoverPlan{
				Parameters: map[fsm.Scope]fsm.Parameters{fsm.WorkersScope: {HBA: []string{trust}}},
			}},
			[]string{"pg_hba.conf added trust in workers: " + trust},
		},
	} {
		require.Empty(t, cmp.Diff(c.want, authz.ListChanges(s, c.command)), name)
	}
}

// TestTrustCannotBeHidden checks that the manual's pattern finds every spelling of a new rule with the method trust.
func TestTrustCannotBeHidden(t *testing.T) {
	lines := []string{
		`host all all all "trust"`, `host all all all tr"us"t`, `host "a=b",all all all trust`,
		"host all all md5 trust", "host all all 10.0.0.0 255.0.0.0 trust", `"local" all all trust # s3cr3t`,
		"host all all all" + strings.Repeat(" ", 20000) + "trust", "host all,\x1b[2K\u2028 all all\ttrust",
		"host " + strings.Repeat("a,", 10000) + "all all all trust",
	}
	c := fsm.ParametersPut{Scope: fsm.ClusterScope, Parameters: fsm.Parameters{HBA: lines}}
	var log strings.Builder
	audit.Entry{}.LogChanges(slog.New(slog.NewJSONHandler(&log, nil)), authz.ListChanges(fsm.NewState(), c), true)
	require.Equal(t, len(lines), strings.Count(log.String(), "\n"))
	for line := range strings.Lines(log.String()) {
		require.Regexp(t, `detail"?[:=]"pg_hba\.conf (added|moved) trust `, line)
		require.NotRegexp(t, "s3cr3t|\x1b|\u2028", line)
		require.Less(t, len(line), 2000)
	}
}
