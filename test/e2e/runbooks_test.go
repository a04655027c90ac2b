package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestRunbooks causes the conditions that trigger alerts, reads each metric as Prometheus would, and follows the
// runbook until the condition is resolved.
func TestRunbooks(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)

	followRunbook(c, "certificate-expires", func(t *testing.T, o *operator) {
		standby := others(nodes, c.WaitPrimary(0))[0]
		const soon = 14 * 24 * time.Hour // as in the alert
		left := func() time.Duration {
			at, _ := readMetric(t, standby, "matriarch_certificate_expiry_timestamp_seconds", `certificate="node"`)
			return time.Until(time.Unix(int64(at), 0))
		}
		renew := func() {
			// A node that is starting does not answer yet.
			c.Eventually("all certificates are renewed", func() error {
				if r := nodes[0].CLI("certificates", "renew"); r.Code != 0 {
					return fmt.Errorf("exit %d: %s", r.Code, r.Err)
				}
				return nil
			})
		}
		restartWithConfig(t, standby, func(f *config.Config) { f.Certificates.Lifetime = 240 * time.Hour })
		renew()
		c.Eventually("the metric triggers the alert", func() error { return checkBetween(left(), 0, soon) })
		c.Eventually("certificates show prints the expiry time", func() error {
			at, _ := readMetric(t, standby, "matriarch_certificate_expiry_timestamp_seconds", `certificate="node"`)
			expiry := time.Unix(int64(at), 0).Format("2006-01-02 15:")
			if r := nodes[0].CLI("certificates", "show"); !strings.Contains(r.Out, expiry) {
				return fmt.Errorf("%s%s", r.Out, r.Err)
			}
			return nil
		})
		o.waitProblem("certificate-expires")
		o.runNext(nodes[0], standby.Name)
		editConfig(t, standby, func(f *config.Config) { f.Certificates.Lifetime = 365 * 24 * time.Hour })
		mustRun(t, nodes[0], "reload", standby.Name)
		o.runNext(nodes[0])
		o.waitResolved("certificate-expires")
		o.runNext(nodes[0])
		c.Eventually("the alert is resolved", func() error { return checkBetween(left(), soon, 10*365*24*time.Hour) })
		if r := standby.CLI("doctor"); strings.Contains(r.Out, "expires on") {
			t.Errorf("doctor still warns about the certificate:\n%s", r.Out)
		}
		c.WaitHealthy()
	})

	followRunbook(c, "standby-lags", func(t *testing.T, o *operator) {
		p := c.WaitPrimary(0)
		standby := others(nodes, p)[0]
		lag := func() float64 {
			return readMetricFromAnyNode(t, c, "matriarch_member_lag_bytes", `member="`+standby.Name+`"`)
		}
		receiver, err := cluster.Query[int](standby, "postgres", "SELECT pid FROM pg_stat_wal_receiver")
		require.NoError(t, err)
		setSettings(t, c, "unhealthy_after=10m") // Matriarch would otherwise end the lag by replacing the walreceiver.
		sendSignal(t, receiver, syscall.SIGSTOP)
		p.Exec("postgres", "SELECT pg_logical_emit_message(false, 'test', repeat('x', 9000000))")
		c.Eventually("the metric triggers the alert", func() error { return checkAbove(lag(), 8<<20) })
		c.Eventually("list shows how far "+standby.Name+" is behind", func() error {
			if r := p.CLI("list"); !regexp.MustCompile(standby.Name + `.*[89]\.\d ?MB`).MatchString(r.Out) {
				return fmt.Errorf("%s%s", r.Out, r.Err)
			}
			return nil
		})
		o.runNext(standby, "disk-fsync", "reachability")
		sendSignal(t, receiver, syscall.SIGCONT)
		c.Eventually("the alert is resolved", func() error { return checkAbove(-lag(), -1<<20) })
		setSettings(t, c, "unhealthy_after=5s")
		c.WaitHealthy()
	})

	followRunbook(c, "after-failover", func(t *testing.T, o *operator) {
		old := c.WaitPrimary(0)
		at := others(nodes, old)[0]
		failovers := func() float64 {
			n, _ := readMetric(t, at, "matriarch_failovers_total", `group="0"`)
			return n
		}
		before := failovers()
		old.PowerOff()
		c.WaitPrimary(0, old)
		old.Start()
		c.WaitHealthy()
		c.Eventually("the metric triggers the alert", func() error { return checkAbove(failovers(), before) })
		o.waitProblem("primary-changed")
		o.with("NODE", old.Name).runNext(at, old.Name)
		o.runNext(at, "clock")
		waitListContains(c, old, "automatic_failover is off")
		o.runNext(at)
		o.waitResolved("paused")
	})

	c.Run("the lease is about to expire", func(t *testing.T) {
		p := c.WaitPrimary(0)
		left := func() float64 {
			s, _ := readMetric(t, p, "matriarch_lease_remaining_seconds")
			return s
		}
		standbys := others(nodes, p)
		for _, n := range standbys {
			n.Freeze(cluster.Agent)
		}
		c.Eventually("the metric triggers the alert", func() error { return checkAbove(-left(), -2) })
		if r := p.CLI("list"); r.Code == 0 && !strings.Contains(r.Out, "leader") {
			t.Errorf("list does not report that there is no Raft leader:\n%s%s", r.Out, r.Err)
		}
		for _, n := range standbys {
			n.Thaw(cluster.Agent)
		}
		// The primary may change, because the lease may expire before the new Raft leader renews it.
		c.WaitHealthy()
		p = c.WaitPrimary(0)
		c.Eventually("the alert is resolved", func() error { p = c.WaitPrimary(0); return checkAbove(left(), 2) })
	})
	waitSameTimeline(t, c)

	// Nothing may follow this subtest, because its cleanup powers off a node that may have become the primary.
	followRunbook(c, "slow-disk", func(t *testing.T, o *operator) { followSlowDiskRunbook(t, c, o) })
}

// followSlowDiskRunbook moves the Raft log to a separate disk, as the runbook recommends, and repeatedly freezes that
// disk for a moment.
func followSlowDiskRunbook(t *testing.T, c *cluster.Cluster, o *operator) {
	if os.Geteuid() != 0 {
		t.Skip("mounts a file system: needs root")
	}
	for _, tool := range []string{"mkfs.ext4", "fsfreeze", "umount"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("needs the program %s: %v", tool, err)
		}
	}
	n := others(c.Nodes, c.WaitPrimary(0))[0]
	own, image := filepath.Join(c.Dir, n.Name+"-raft"), filepath.Join(c.Dir, n.Name+"-raft.img")
	d := walDisk{t, own}
	n.Interrupt()
	t.Cleanup(func() {
		n.PowerOff()
		// Any process that accesses a frozen file system would hang forever.
		_ = exec.Command("fsfreeze", "-u", own).Run()
		_ = exec.Command("umount", "-l", own).Run()
	})
	d.sh(fmt.Sprintf(`truncate -s 200M %[1]s; mkfs.ext4 -q -m 0 %[1]s; mkdir %[2]s; mount -o loop %[1]s %[2]s
		rmdir %[2]s/lost+found; mkdir -m 700 %[2]s/log; mv %[3]s/raft/* %[2]s/log/`,
		image, own, n.Dir))
	editConfig(t, n, func(f *config.Config) { f.RaftDir = own + "/log" })
	n.Start()
	c.WaitHealthy()

	c.Eventually("the metric triggers the alert", func() error {
		if err := checkRaftLeader(t, n); err != nil {
			return fmt.Errorf("%w: %s", err, n.CLI("transfer-leader", n.Name).Err)
		}
		d.freezeDuring(fmt.Sprintf("%s --config %s token create", c.Bin, n.Config()), 1300*time.Millisecond)
		slowest, _ := readMetric(t, n, "matriarch_raft_slowest_tick_seconds")
		if err := checkAbove(slowest, 1); err != nil {
			return err
		}
		// A node reports slow commits only while it is the Raft leader.
		if r := n.CLI("list"); !strings.Contains(r.Out, "a Raft commit took") {
			return fmt.Errorf("list does not report the slow commit:\n%s%s", r.Out, r.Err)
		}
		return nil
	})
	o.runNext(n, "a Raft commit took")
	o.runNext(n, "disk-fsync")
	c.WaitHealthy()
	o.runNext(n)
	c.WaitHealthy()
	waitSameTimeline(t, c)
}

func checkRaftLeader(t *testing.T, n *cluster.Node) error {
	if yes, _ := readMetric(t, n, "matriarch_raft_leader"); yes != 1 {
		return fmt.Errorf("%s is not the Raft leader", n.Name)
	}
	return nil
}

// restartWithConfig stops a node's agent, edits its configuration file and starts the agent again.
func restartWithConfig(t *testing.T, n *cluster.Node, change func(*config.Config)) {
	t.Helper()
	n.Stop()
	editConfig(t, n, change)
	n.Start()
}

func editConfig(t *testing.T, n *cluster.Node, change func(*config.Config)) {
	t.Helper()
	f, err := config.Load(n.Config())
	require.NoError(t, err)
	change(&f)
	require.NoError(t, f.Save(n.Config()))
}

func sendSignal(t *testing.T, pid int, s syscall.Signal) {
	t.Helper()
	require.NoError(t, syscall.Kill(pid, s), "%s to %d", s, pid)
}

// readMetric returns the value of a node's metric with the given labels, and whether the node exports it.
func readMetric(t *testing.T, n *cluster.Node, metric string, labels ...string) (float64, bool) {
	t.Helper()
next:
	for line := range strings.Lines(scrape(t, n)) {
		rest, ok := strings.CutPrefix(strings.TrimSpace(line), metric+"{")
		at := strings.LastIndexByte(rest, ' ')
		if !ok || at < 0 {
			continue
		}
		for _, l := range labels {
			if !strings.Contains(rest, l) {
				continue next
			}
		}
		v, err := strconv.ParseFloat(rest[at+1:], 64)
		return v, err == nil
	}
	return 0, false
}

// readMetricFromAnyNode returns a metric from the first node that exports it, or -1 if none does. Only the Raft leader
// exports some metrics.
func readMetricFromAnyNode(t *testing.T, c *cluster.Cluster, metric string, labels ...string) float64 {
	t.Helper()
	for _, n := range c.Nodes {
		if v, ok := readMetric(t, n, metric, labels...); ok {
			return v
		}
	}
	return -1
}

func checkAbove(v, limit float64) error {
	if v <= limit {
		return fmt.Errorf("%g is not above %g", v, limit)
	}
	return nil
}

func checkBetween(left, from, to time.Duration) error {
	if left <= from || left >= to {
		return fmt.Errorf("%s is not between %s and %s", left, from, to)
	}
	return nil
}
