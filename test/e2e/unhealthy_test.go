package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// setSettings runs `config set` with the given arguments on the first node.
func setSettings(t *testing.T, c *cluster.Cluster, settings ...string) {
	t.Helper()
	if r := c.Nodes[0].CLI(append([]string{"config", "set"}, settings...)...); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
}

// waitListContains waits until the output of `list` on the given node contains the text.
func waitListContains(c *cluster.Cluster, on *cluster.Node, text string) {
	c.T.Helper()
	c.Eventually("list shows "+text, func() error {
		if r := on.CLI("list"); !strings.Contains(r.Out, text) {
			return fmt.Errorf("the output is:\n%s%s", r.Out, r.Err)
		}
		return nil
	})
}

func unhealthyReason(n *cluster.Node, st status) string {
	return string(st.State.Nodes[n.ID()].Report.Fault().Code)
}

func waitUnhealthyReason(c *cluster.Cluster, n *cluster.Node, reason string) {
	c.T.Helper()
	c.WaitState(fmt.Sprintf("%s is unhealthy: %q", n.Name, reason), func(st status) error {
		if have := unhealthyReason(n, st); have != reason {
			return fmt.Errorf("the reason is %q", have)
		}
		return nil
	})
}

// countUnhealthyFailovers counts the history events in which group 0 replaced an unhealthy primary.
func countUnhealthyFailovers(c *cluster.Cluster) (n int) {
	for _, h := range c.State().History[0] {
		revoked := h.Kind == "revoked" && strings.Contains(h.Reason.String(), "is unhealthy: ")
		switchedOver := h.Kind == fsm.EventOperationBegun && h.By.Kind == fsm.AuthorHealthCheck
		if revoked || switchedOver {
			n++
		}
	}
	return n
}

// TestUnhealthyPostmaster suspends the primary's postmaster, so that existing sessions continue but new connections
// hang. The primary must be replaced every time, or restarted if no standby can take over.
func TestUnhealthyPostmaster(t *testing.T) {
	full.Only(t)
	c, _ := startThreeNodes(t)
	w := c.Write(0)
	var old, second *cluster.Node

	c.Run("out of memory", func(t *testing.T) {
		moved, explained := false, false
		for try := 0; try < 3 && (!moved || !explained); try++ {
			old = c.WaitPrimary(0)
			epoch := c.GroupState(0).Epoch
			conn, err := old.Connect(t.Context(), "postgres")
			require.NoError(t, err)
			var pid int
			require.NoError(t, conn.QueryRow(t.Context(), "SELECT pg_backend_pid()").Scan(&pid))
			limitMemory(t, pid, 64<<20)
			at := time.Now()
			_, err = conn.Exec(t.Context(), "SELECT length(repeat('x', 900000000))")
			require.Error(t, err, "the session was not killed for exceeding its memory limit")
			// The old primary's agent is still running, so the node is elected again if it recovers first.
			moved = waitNextPrimary(c, epoch) != old || moved
			w.WaitAck()
			gap, _ := w.Gap(at)
			logDuration(t, "the outage after the kernel killed one session", gap)
			// The agent releases the lease without waiting for the server log, so the reason may be missing.
			history := fmt.Sprint(view.History(c.State(), 0, nil))
			explained = explained || strings.Contains(history, "was terminated by signal 9")
			c.WaitHealthy()
		}
		if !moved || !explained {
			t.Errorf("another node was promoted: %t; the history has the reason: %t: %v", moved, explained,
				c.State().History[0])
		}
	})

	c.Run("the primary is replaced", func(t *testing.T) {
		old = c.WaitPrimary(0)
		at := old.Freeze(cluster.Postmaster)
		second = c.WaitPrimary(0, old)
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, "the outage of the writer, whose session continued at first,", gap)
		history := fmt.Sprint(view.History(c.State(), 0, nil))
		if !strings.Contains(history, old.Name+" is unhealthy: the postmaster is stopped (by SIGSTOP") {
			t.Errorf("the history does not say why: %s", history)
		}
		// Fencing has killed the old primary, which then restarted as a standby.
		c.WaitHealthy()
		waitUnhealthyReason(c, old, "")
		if n := countUnhealthyFailovers(c); n != 1 {
			t.Errorf("the primary was replaced %d times, want 1", n)
		}
	})

	c.Run("the next primary is replaced too", func(t *testing.T) {
		second.Freeze(cluster.Postmaster)
		c.WaitPrimary(0, second)
		w.WaitAck()
		c.WaitHealthy()
	})

	c.Run("failover_on_unhealthy is off", func(t *testing.T) {
		setSettings(t, c, "--group", "0", "failover_on_unhealthy=false", "early_failover=false")
		primary := c.WaitPrimary(0)
		primary.Freeze(cluster.Postmaster)
		waitListContains(c, second, "it remains primary because failover_on_unhealthy is off")
		if r := primary.CLI("status", primary.Name); !strings.Contains(r.Out, "send SIGCONT to resume it") {
			t.Errorf("unexpected output of status:\n%s%s", r.Out, r.Err)
		}
		primary.Thaw(cluster.Postmaster)
		waitUnhealthyReason(c, primary, "")
		if countUnhealthyFailovers(c) != 2 {
			t.Errorf("the primary was replaced %d times, want 2", countUnhealthyFailovers(c))
		}
	})

	c.Run("a primary that cannot be replaced is restarted", func(t *testing.T) {
		setSettings(t, c, "--group", "0", "failover_on_unhealthy=true")
		setSettings(t, c, "degrade_after=20s") // The lost standby must still be synchronous.
		c.WaitHealthy()
		primary, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
		primary.Freeze(cluster.Postmaster)
		second.PowerOff()
		waitNextPrimary(c, epoch)
		if rule := lastEvent(t, c, fsm.EventRevoked).Rule; rule != "C139" {
			t.Errorf("rule %s ended the lease, want C139", rule)
		}
		w.WaitAck()
		second.Start()
		c.WaitHealthy()
	})
	w.Check()
	waitSameTimeline(t, c)
}

// limitMemory moves a process to a cgroup with a memory limit. The kernel kills the process if it exceeds the limit.
func limitMemory(t *testing.T, pid, bytes int) {
	t.Helper()
	group, limit := fmt.Sprintf("/sys/fs/cgroup/memory/matriarch-test-%d", pid), "memory.limit_in_bytes"
	if _, err := os.Stat(filepath.Dir(group)); err != nil {
		group, limit = fmt.Sprintf("/sys/fs/cgroup/matriarch-test-%d", pid), "memory.max"
	}
	if err := os.Mkdir(group, 0o755); err != nil {
		t.Skipf("cannot create a cgroup: %v", err)
	}
	t.Cleanup(func() { _ = os.Remove(group) })
	if err := os.WriteFile(filepath.Join(group, limit), fmt.Append(nil, bytes), 0o644); err != nil {
		t.Skipf("cannot set a memory limit: %v", err)
	}
	_ = os.WriteFile(filepath.Join(group, "memory.swap.max"), []byte("0"), 0o644)
	require.NoError(t, os.WriteFile(filepath.Join(group, "cgroup.procs"), fmt.Append(nil, pid), 0o644))
}

// walDisk is a small, separate file system for a node's pg_wal.
type walDisk struct {
	t          *testing.T
	mountPoint string
}

func (d walDisk) sh(script string) {
	d.t.Helper()
	out, err := exec.Command("bash", "-ec", script).CombinedOutput()
	require.NoError(d.t, err, "%s: %s", script, out)
}

// freezeDuring freezes the file system for the given duration while a command runs. A process that accesses a frozen
// file system cannot be killed, so the script must survive to thaw it. The script gets the path from its environment,
// where the cleanup of a test's processes does not search.
func (d walDisk) freezeDuring(command string, dur time.Duration) {
	d.t.Helper()
	const script = `fsfreeze -f "$DISK"; $COMMAND >/dev/null 2>&1 & sleep $SECS; fsfreeze -u "$DISK"; wait`
	cmd := exec.Command("setsid", "-w", "bash", "-ec", script)
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "DISK="+d.mountPoint, "COMMAND="+command,
		fmt.Sprint("SECS=", dur.Seconds()))
	out, err := cmd.CombinedOutput()
	require.NoError(d.t, err, "freeze %s: %s", d.mountPoint, out)
}

const walDiskMB = 960

// mountWALDisk moves the pg_wal of a standby to a separate file system.
func mountWALDisk(t *testing.T, c *cluster.Cluster, n *cluster.Node) walDisk {
	t.Helper()
	d := walDisk{t, filepath.Join(n.DataDir(), "pg_wal")}
	image, tempMount := filepath.Join(c.Dir, n.Name+".img"), filepath.Join(c.Dir, n.Name+".wal")
	n.Interrupt()
	t.Cleanup(func() {
		// Any process that accesses a frozen file system would hang forever.
		_ = exec.Command("fsfreeze", "-u", d.mountPoint).Run()
		_ = exec.Command("umount", "-l", d.mountPoint).Run()
	})
	d.sh(fmt.Sprintf(`truncate -s %dM %[2]s; mkfs.ext4 -q -m 0 %[2]s
		mkdir %[3]s; mount -o loop,errors=remount-ro %[2]s %[3]s
		rmdir %[3]s/lost+found; cp -a %[4]s/. %[3]s/; chown --reference=%[4]s %[3]s; chmod 700 %[3]s; umount %[3]s
		mount -o loop,errors=remount-ro %[2]s %[4]s`, walDiskMB, image, tempMount, d.mountPoint))
	n.Start()
	c.WaitHealthy()
	return d
}

// fill fills the file system until the given number of megabytes is free.
func (d walDisk) fill(leave int) {
	d.t.Helper()
	d.sh(fmt.Sprintf(`free=$(df --output=avail -B1M %[1]s | tail -1)
		touch %[1]s/filling
		fallocate -o $(stat -c %%s %[1]s/filling) -l $((free - %[2]d))M %[1]s/filling || true
		[ %[2]d -gt 0 ] || dd if=/dev/zero of=%[1]s/rest bs=4k 2>/dev/null || true`, d.mountPoint, leave))
}

// freeSpace deletes the files that fill created.
func (d walDisk) freeSpace() {
	d.t.Helper()
	d.sh("rm -f " + d.mountPoint + "/filling " + d.mountPoint + "/rest")
}

// movePrimaryTo switches over to the node unless it is the primary.
func movePrimaryTo(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	if c.WaitPrimary(0) != n {
		switchOver(c, c.Nodes[0], "--candidate", n.Name, "--yes")
	}
	c.WaitHealthy()
}

// TestUnhealthyDisk causes several faults on the primary's WAL disk. Each time, a standby must be promoted without
// losing an acknowledged write, `list` must show the reason, and the node must recover after the repair.
func TestUnhealthyDisk(t *testing.T) {
	full.Only(t)
	if os.Geteuid() != 0 {
		t.Skip("mounts file systems: needs root")
	}
	for _, tool := range []string{"mkfs.ext4", "fsfreeze", "fallocate", "umount"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("needs the program %s: %v", tool, err)
		}
	}
	t.Parallel()
	c := cluster.New(t)
	c.WALSegmentMB = 0 // The free space that a server needs depends on the size of a segment.
	nodes := addThreeNodes(c)
	d := mountWALDisk(t, c, nodes[1])
	faulty, other := nodes[1], nodes[0]
	setSettings(t, c, "unhealthy_after=3s")
	disableEarlyFailover(c)
	w := c.Write(0)

	// runFault makes the node the primary, breaks its disk, and expects a standby to be promoted.
	runFault := func(name, reason, text string, breakDisk, repair func()) {
		c.Run(name, func(t *testing.T) {
			d.t = t
			movePrimaryTo(c, faulty)
			at := time.Now()
			breakDisk()
			next := c.WaitPrimary(0, faulty)
			w.WaitAck()
			gap, _ := w.Gap(at)
			logDuration(t, "the outage after: "+name, gap)
			waitUnhealthyReason(c, faulty, reason)
			waitListContains(c, other, faulty.Name+" is unhealthy: "+text)
			epoch := c.GroupState(0).Epoch
			repair()
			waitUnhealthyReason(c, faulty, "")
			c.WaitHealthy()
			now := c.GroupState(0)
			if now.Epoch != epoch || now.Lease.Holder != next.ID() {
				t.Errorf("epoch %s of %s became %s of %s", epoch, next.Name, now.Epoch,
					c.State().Name(now.Lease.Holder))
			}
			lastEvent(t, c, fsm.EventHealthy)
		})
	}
	runFault("nearly full", "disk_full", "the disk of "+d.mountPoint+" is full", func() {
		c.Eventually("the node gives up its role", func() error {
			d.fill(24) // The node makes room by removing old WAL, and the other program takes that room too.
			if c.GroupState(0).Lease.Holder == faulty.ID() {
				return errNotYet
			}
			return nil
		})
	}, func() {
		if op := c.GroupState(0).LastOp; op == nil || !op.FromUnhealthy || !op.Succeeded() {
			t.Errorf("no clean switchover: %+v", op)
		}
		d.freeSpace()
	})
	runFault("suddenly full", "disk_full", "the disk of "+d.mountPoint+" is full", func() {
		d.fill(0)
		go faulty.WriteWALUntilError() // the next segment does not fit
		c.WaitPrimary(0, faulty)
		c.WaitState("the disk stays full", func(st status) error {
			d.fill(0) // The node would recover by removing old WAL, so the other program takes that room too.
			if unhealthyReason(faulty, st) != "disk_full" {
				return errNotYet
			}
			return nil
		})
	}, func() { d.freeSpace() })
	runFault("hangs", "disk_hangs", "PostgreSQL processes do not exit: they are blocked on a hung disk", func() {
		// The background job thaws the disk even if this test is killed. A process that accesses a frozen file system
		// cannot be killed.
		const freeze = "setsid bash -c 'sleep 120; fsfreeze -u %[1]s' >/dev/null 2>&1 </dev/null & fsfreeze -f %[1]s"
		d.sh(fmt.Sprintf(freeze, d.mountPoint))
	}, func() { d.sh("fsfreeze -u " + d.mountPoint) })
	runFault("read-only after an error", "read_only", "the file system of "+d.mountPoint+" is read-only", func() {
		d.sh(fmt.Sprintf("echo 1 > /sys/fs/ext4/$(basename $(findmnt -no SOURCE %s))/trigger_fs_error", d.mountPoint))
	}, func() {
		faulty.PowerOff()
		defer faulty.Start()
		// Another test's mount namespace may keep the broken file system mounted, so a copy of the image is repaired.
		d.sh(fmt.Sprintf(`umount %[1]s; cp --sparse=always %[2]s %[2]s.new; mv %[2]s.new %[2]s
			fsck.ext4 -fy %[2]s >/dev/null || [ $? -le 2 ]
			mount -o loop,errors=remount-ro %[2]s %[1]s`, d.mountPoint, filepath.Join(c.Dir, faulty.Name+".img")))
	})
	w.Check()
	waitSameTimeline(t, c)
}

// lastEvent returns the newest event of the given kind in the history of group 0. The test fails if there is none.
func lastEvent(t *testing.T, c *cluster.Cluster, kind fsm.EventKind) fsm.HistoryEntry {
	t.Helper()
	var last fsm.HistoryEntry
	for _, h := range c.State().History[0] {
		if h.Kind == kind {
			last = h
		}
	}
	if last.Kind == "" {
		t.Errorf("no event of kind %s in the history", kind)
	}
	return last
}
