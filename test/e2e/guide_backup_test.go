package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/transcript"
)

// TestGuideBackups runs the transcripts of the pages on backups and restores.
func TestGuideBackups(t *testing.T) {
	full.Only(t)
	needsPgBackRest(t)
	c := startExampleCluster(t)
	hosts := transcript.NewHosts(c)
	backup, restore := hosts.Open("backup.md"), hosts.Open("restore.md")
	const progress = "^the cluster: "
	backup.Optional(progress)
	restore.Optional(progress)
	db1 := c.Named("db1")

	backup.RunSection("Turn backups on")
	waitBackups(c, 1)
	c.WaitState("the first backup has been tested", func(st view.Status) error {
		if st.State.Groups[0].Backups.LastTest == nil {
			return errNotYet
		}
		return nil
	})
	waitNoBackupDue(c)
	backup.RunSection("Take a backup now")
	db1.Exec(cluster.Database, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
	beforeDelete := waitNextSecond(c)
	db1.Exec(cluster.Database, "DELETE FROM orders")
	archiveCurrentSegment(c)
	c.WaitState("the DELETE is archived", func(st view.Status) error {
		if st.State.Groups[0].Archived.To.Before(beforeDelete) {
			return errNotYet
		}
		return nil
	})
	backup.RunBefore("backup_at=")

	restore.Refuse("2020-01-01")
	restore.Run("backup point")
	restore.Fill(`'\d{4}-.*'`, beforeDelete.UTC().Format("'2006-01-02 15:04:05'"))
	require.Regexp(t, `(?m)^ +0$`, restore.Run("count(*)"))
	restore.Run("matriarch restore")
	c.WaitHealthy()
	require.Regexp(t, `(?m)^ +1000$`, restore.Run("count(*)"))
	backup.RunRest()
}

// waitNextSecond waits until the clock has passed the next whole second, and returns that time.
func waitNextSecond(c *cluster.Cluster) time.Time {
	c.T.Helper()
	next := time.Now().Truncate(time.Second).Add(time.Second)
	c.Catch("the next second has begun", func() bool { return time.Now().After(next) })
	return next
}
