package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/wraparound"
)

// TestRunbooksForWraparound checks that primaries without transaction IDs open and serve reads, and then follows the
// runbooks to the cure.
func TestRunbooksForWraparound(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	first := c.Bootstrap("n1")
	c.WaitHealthy()
	first.Exec("postgres", wraparound.CreateSlotSQL)
	binDir, err := cluster.Query[string](first, "postgres", "SELECT setting FROM pg_config WHERE name = 'BINDIR'")
	require.NoError(t, err)
	first.Interrupt()
	wraparound.Exhaust(t, binDir, first.DataDir(), cluster.AsPostgres(t))
	first.Start()
	c.WaitPrimary(0)
	second := c.Join(0, "n2")[0]
	waitOpen := func(p *cluster.Node) {
		c.Eventually(p.Name+" is open and has a confirmed synchronous standby", func() error {
			g := c.GroupState(0)
			if !g.IsOpen() || g.Lease.Holder != p.ID() || !g.IsSyncEstablished() || g.Sync.Target().K != 1 {
				return fmt.Errorf("lease %+v, synchronous sets %+v", g.Lease, g.Sync)
			}
			resp, err := http.Get("http://" + p.API() + "/primary")
			if err == nil && resp.Body.Close() == nil && resp.StatusCode != http.StatusOK {
				err = fmt.Errorf("/primary answers %s", resp.Status)
			}
			return err
		})
	}
	waitOpen(first)
	mustRun(t, first, "restart", "--node", first.Name, "--yes")
	waitOpen(first)

	followRunbook(c, "wraparound", func(t *testing.T, o *operator) {
		if text := o.waitProblem("wraparound").Text; !strings.Contains(text, "replication slot old") {
			t.Errorf("the slot is not named: %s", text)
		}
		o.runNext(first, "preventing a wraparound")
		if age, _ := readMetric(t, first, "matriarch_transaction_id_age"); age < 2e9 {
			t.Errorf("the metric has the age %v", age)
		}
	})
	followRunbook(c, "slot-retains-wal", func(t *testing.T, o *operator) {
		o.waitProblem("slot-retains-wal")
		o.runNext(first, "old")
	})

	mustRun(t, first, "switchover", "--yes", "--force")
	waitOpen(second)
	c.Eventually("the new primary admits the superuser, and drops the slot", func() error {
		_, err := cluster.Query[string](second, "postgres", "SELECT pg_drop_replication_slot('old')::text")
		return err
	})
	for _, database := range []string{"postgres", "template1", cluster.Database} {
		second.Exec(database, "VACUUM")
	}
	second.Exec("postgres", "ALTER SYSTEM SET autovacuum_naptime = 1", "SELECT pg_reload_conf()") // for template0
	(&operator{c: c}).waitResolved("wraparound")
	second.Exec("postgres", "SELECT pg_current_xact_id()")
}

// TestRunbooksForNodeFailures follows the runbooks for an arbiter with a full Raft disk and for a failing job.
func TestRunbooksForNodeFailures(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	p := c.Bootstrap("n1")
	standby := c.Join(0, "n2")[0]
	arbiter := c.JoinArbiter("vote")
	c.WaitHealthy()

	// The job fails for a minute while the first runbook is followed.
	watermark := filepath.Join(standby.Dir, "applied-index")
	setImmutable := func(flag string) error { return exec.Command("chattr", flag, watermark).Run() }
	standby.Stop()
	if err := setImmutable("+i"); err != nil {
		t.Skipf("cannot make a file immutable: %v", err)
	}
	t.Cleanup(func() { _ = setImmutable("-i") })
	standby.Start()
	c.WaitHealthy()

	followRunbook(c, "raft-log", func(t *testing.T, o *operator) {
		disk := filepath.Join(c.Dir, "small")
		require.NoError(t, os.Mkdir(disk, 0o700))
		if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=8m,mode=700"); err != nil {
			t.Skipf("cannot mount a tmpfs: %v", err)
		}
		c.T.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
		restartWithConfig(t, arbiter, func(f *config.Config) {
			out, err := exec.Command("cp", "-a", f.RaftDir+"/.", disk).CombinedOutput()
			require.NoError(t, err, "%s", out)
			f.RaftDir = disk
		})
		c.WaitHealthy()
		filler := filepath.Join(disk, "filler")
		_ = os.WriteFile(filler, make([]byte, 8<<20), 0o600) // The write fills the file system and then fails.
		if text := o.waitProblem("raft-log").Text; !strings.Contains(text, "vote ") ||
			!strings.Contains(text, "no space left") {
			t.Errorf("the node or the error is missing: %s", text)
		}
		if failing, _ := readMetric(t, arbiter, "matriarch_raft_log_failing"); failing != 1 {
			t.Errorf("the metric is %v", failing)
		}
		o.runNext(arbiter)
		require.NoError(t, os.Remove(filler))
		o.waitResolved("raft-log")
	})

	followRunbook(c, "job-fails", func(t *testing.T, o *operator) {
		o.waitProblem("job-fails")
		o.runNext(p, "recording the applied Raft index keeps failing")
		if failing, _ := readMetric(t, standby, "matriarch_job_failing", `kind="raft_watermark"`); failing != 1 {
			t.Errorf("the metric is %v", failing)
		}
		require.NoError(t, setImmutable("-i"))
		o.waitResolved("job-fails")
	})
}
