package settings_test

import (
	"os"
	"slices"
	"strings"
	"testing"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

func TestOverriddenEditsAreReported(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["work_mem"] = "5MB" })
	conf := p.Host.ConfigFile()
	original, err := os.ReadFile(conf)
	p.Must(err)
	expectAfterEdit := func(lines string, want ...string) {
		t.Helper()
		p.Must(os.WriteFile(conf, []byte(lines+string(original)), 0o600))
		p.Must(p.Applier.Reload(p.Ctx()))
		p.Eventually("reports exactly these edits: "+strings.Join(want, " "), func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			var got []string
			for _, c := range o.Conditions {
				if name := c.OverriddenParameter(); name != "" {
					got = append(got, name)
				}
			}
			return slices.Equal(got, want)
		})
	}
	expectAfterEdit("") // Matriarch overrides the max_connections of initdb.
	expectAfterEdit("Max_Connections = 321\nwork_mem = 6MB\nport = 1\n", "max_connections", "work_mem", "port")
	expectAfterEdit("work_mem = 5MB\njit = off\nhot_standby = true\nwal_keep_size = 1GB\n", "wal_keep_size")
	p.Must(settings.ForgetOriginalLines(p.Host))
	expectAfterEdit("wal_keep_size = 1GB\nfsync = off\n", "fsync")
}
