package e2e

import (
	"fmt"
	"testing"

	"matriarch/test/harness/full"
	"matriarch/test/harness/transcript"
)

// TestGuideMajorUpgrade runs the commands of docs/guide/major-upgrade.md.
func TestGuideMajorUpgrade(t *testing.T) {
	full.Only(t)
	needsPgBackRest(t)
	l := newUpgradeLab(t, "--no-citus")
	l.UsesDefaultProxy = true
	primary := l.Bootstrap("db1")
	l.Join(0, "db2", "db3")
	l.WaitHealthy()
	runCommand(l.Cluster, primary, "config", "set", "backup=pgbackrest")
	waitBackups(l.Cluster, 1)
	primary.Exec("app", "CREATE ROLE shop", "CREATE SCHEMA AUTHORIZATION shop", "SET ROLE shop",
		"CREATE FUNCTION shop.tax() RETURNS numeric LANGUAGE sql AS 'SELECT 0.2'")

	page := transcript.NewHosts(l.Cluster).Open("major-upgrade.md")
	page.Fill(`--to \d+`, fmt.Sprint("--to ", l.next.Version.Major()))
	page.Refuse("--dry-run")
	page.Run("--dry-run")
	// A fast machine skips steps of the progress, and the names of backups contain the upgrade's random ID.
	page.Optional(`^db\d: |^the upgrade to PostgreSQL \d+ is |pg\d+-\w+-|--to upgrade-`)
	page.RunRest()
	l.wantVersion(l.next)
}
