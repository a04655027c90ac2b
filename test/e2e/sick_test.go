package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/internal/view/wording"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/soak"
)

// sickSettings let a test see several handovers.
func sickSettings(t *testing.T, c *cluster.Cluster, settings ...string) {
	t.Helper()
	if r := c.Nodes[0].CLI(append([]string{"config", "set"}, settings...)...); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
}

// says waits until list, asked on one node, has the words.
func listSays(c *cluster.Cluster, on *cluster.Node, words string) {
	c.T.Helper()
	c.Eventually("list says "+words, func() error {
		if r := on.CLI("list"); !strings.Contains(r.Out, words) {
			return fmt.Errorf("it says:\n%s%s", r.Out, r.Err)
		}
		return nil
	})
}

func isSick(n *cluster.Node, st status) string {
	return string(st.State.Nodes[n.ID()].Report.Fault().Code)
}

func waitSick(c *cluster.Cluster, n *cluster.Node, reason string) {
	c.T.Helper()
	c.WaitState(fmt.Sprintf("%s is unhealthy: %q", n.Name, reason), func(st status) error {
		if have := isSick(n, st); have != reason {
			return fmt.Errorf("it is %q", have)
		}
		return nil
	})
}

// taken tells how often the group was taken from an unhealthy primary, by its history.
func taken(c *cluster.Cluster) (n int) {
	for _, h := range c.State().History[0] {
		if h.Kind == "revoked" && strings.Contains(wording.Describe(h.Reason), "is unhealthy: ") || h.Kind == fsm.EventOperationBegun && h.By.Kind == fsm.AuthorHealthCheck {
			n++
		}
	}
	return n
}

// TestSickPostmaster: a postmaster that is stopped takes no new session, though the old ones go on. The group is taken from it once, and
// not again while it cools down.
func TestSickPostmaster(t *testing.T) {
	soak.Only(t)
	c, _ := startThreeNodes(t)
	w := c.Write(0)
	var old, second *cluster.Node

	c.Run("out of memory", func(t *testing.T) {
		moved, told := false, false
		for try := 0; try < 3 && (!moved || !told); try++ {
			old = c.WaitPrimary(0)
			epoch := c.GroupState(0).Epoch
			conn, err := old.Connect(t.Context(), "postgres")
			if err != nil {
				t.Fatal(err)
			}
			var pid int
			if err := conn.QueryRow(t.Context(), "SELECT pg_backend_pid()").Scan(&pid); err != nil {
				t.Fatal(err)
			}
			limitMemory(t, pid, 64<<20)
			at := time.Now()
			if _, err := conn.Exec(t.Context(), "SELECT length(repeat('x', 900000000))"); err == nil {
				t.Fatal("the kernel let a session have it")
			}
			moved = waitNextPrimary(c, epoch) != old || moved // its agent lives: it is elected again if it is back first
			w.WaitAck()
			gap, _ := w.Gap(at)
			logDuration(t, "the gap after the kernel ended one session", gap)
			// The lease does not wait for a log that is read slowly.
			told = strings.Contains(fmt.Sprint(view.History(c.State(), 0, nil)), "was terminated by signal 9") || told
			c.WaitHealthy()
		}
		if !moved || !told {
			t.Errorf("another took over: %t; the history says why: %t: %v", moved, told, c.State().History[0])
		}
	})

	c.Run("handed over", func(t *testing.T) {
		old = c.WaitPrimary(0)
		at := old.Freeze(cluster.Postmaster)
		second = c.WaitPrimary(0, old)
		w.WaitAck()
		gap, _ := w.Gap(at)
		logDuration(t, "the gap of the writer, whose session went on at first,", gap)
		history := fmt.Sprint(view.History(c.State(), 0, nil))
		if !strings.Contains(history, old.Name+" is unhealthy: the postmaster is stopped (by SIGSTOP") {
			t.Errorf("the history does not say why: %s", history)
		}
		c.WaitHealthy() // fencing has killed it, and it began again as a standby
		waitSick(c, old, "")
		if n := taken(c); n != 1 {
			t.Errorf("taken %d times, want 1", n)
		}
	})

	c.Run("not again", func(t *testing.T) {
		sickSettings(t, c, "--group", "0", "early_failover=false") // a stopped postmaster is half of its evidence
		epoch := c.GroupState(0).Epoch
		conn, err := second.Connect(t.Context(), cluster.Database) // the writer gives its session up when a write takes 2 s
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.WithoutCancel(t.Context()))
		second.Freeze(cluster.Postmaster)
		waitSick(c, second, "stopped")
		listSays(c, old, "it remains primary because an unhealthy primary was already replaced")
		if r := second.CLI("status", second.Name); !strings.Contains(r.Out, "send SIGCONT to resume it") {
			t.Errorf("status says:\n%s%s", r.Out, r.Err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if _, err := conn.Exec(ctx, "INSERT INTO local_numbers VALUES (-1)"); err != nil {
			t.Errorf("a session that was there does not go on: %v", err)
		}
		second.Thaw(cluster.Postmaster)
		w.WaitAck()
		waitSick(c, second, "")
		if now := c.GroupState(0).Epoch; now != epoch || taken(c) != 1 {
			t.Errorf("epoch %s became %s; taken %d times, want 1", epoch, now, taken(c))
		}
	})

	c.Run("switched off", func(t *testing.T) {
		sickSettings(t, c, "--group", "0", "failover_on_unhealthy=false")
		sickSettings(t, c, "unhealthy_cooldown=10s", "unhealthy_after=2s")
		second.Freeze(cluster.Postmaster)
		listSays(c, old, "it remains primary because failover_on_unhealthy is off")
		second.Thaw(cluster.Postmaster)
		waitSick(c, second, "")
		if taken(c) != 1 {
			t.Errorf("taken %d times, want 1", taken(c))
		}
	})
	w.Check()
	waitSameTimeline(t, c)
}

// limitMemory moves a process to where it may have so many bytes; the kernel ends it when it takes more.
func limitMemory(t *testing.T, pid, bytes int) {
	t.Helper()
	group, limit := fmt.Sprintf("/sys/fs/cgroup/memory/matriarch-test-%d", pid), "memory.limit_in_bytes"
	if _, err := os.Stat(filepath.Dir(group)); err != nil {
		group, limit = fmt.Sprintf("/sys/fs/cgroup/matriarch-test-%d", pid), "memory.max"
	}
	if err := os.Mkdir(group, 0o755); err != nil {
		t.Skipf("no group of processes can be given a limit here: %v", err)
	}
	t.Cleanup(func() { _ = os.Remove(group) })
	if err := os.WriteFile(filepath.Join(group, limit), fmt.Append(nil, bytes), 0o644); err != nil {
		t.Skipf("the kernel limits no memory here: %v", err)
	}
	_ = os.WriteFile(filepath.Join(group, "memory.swap.max"), []byte("0"), 0o644)
	if err := os.WriteFile(filepath.Join(group, "cgroup.procs"), fmt.Append(nil, pid), 0o644); err != nil {
		t.Fatal(err)
	}
}

// walDisk is a small file system of its own for a node's pg_wal.
type walDisk struct {
	t  *testing.T
	at string
}

func (d walDisk) sh(script string) {
	d.t.Helper()
	if out, err := exec.Command("bash", "-ec", script).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// hang stops all writes for a time in which a command has something to write. What touches a frozen disk cannot be killed: the
// script that thaws it names it where nobody who ends a test's processes looks.
func (d walDisk) hang(command string, dur time.Duration) {
	d.t.Helper()
	cmd := exec.Command("setsid", "-w", "bash", "-ec", `fsfreeze -f "$DISK"; $COMMAND >/dev/null 2>&1 & sleep $SECS; fsfreeze -u "$DISK"; wait`)
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "DISK="+d.at, "COMMAND="+command, fmt.Sprint("SECS=", dur.Seconds()))
	if out, err := cmd.CombinedOutput(); err != nil {
		d.t.Fatalf("let %s hang: %v\n%s", d.at, err, out)
	}
}

const walDiskMB = 960

// ownWAL moves the log of a standby to a disk of its own.
func ownWAL(t *testing.T, c *cluster.Cluster, n *cluster.Node) walDisk {
	t.Helper()
	d := walDisk{t, filepath.Join(n.DataDir(), "pg_wal")}
	image, between := filepath.Join(c.Dir, n.Name+".img"), filepath.Join(c.Dir, n.Name+".wal")
	n.Interrupt()
	t.Cleanup(func() {
		_ = exec.Command("fsfreeze", "-u", d.at).Run() // else everything that touches it hangs for ever
		_ = exec.Command("umount", "-l", d.at).Run()
	})
	d.sh(fmt.Sprintf(`truncate -s %dM %[2]s; mkfs.ext4 -q -m 0 %[2]s; mkdir %[3]s; mount -o loop,errors=remount-ro %[2]s %[3]s
		rmdir %[3]s/lost+found; cp -a %[4]s/. %[3]s/; chown --reference=%[4]s %[3]s; chmod 700 %[3]s; umount %[3]s
		mount -o loop,errors=remount-ro %[2]s %[4]s`, walDiskMB, image, between, d.at))
	n.Start()
	c.WaitHealthy()
	return d
}

// fill leaves so many megabytes; ease takes the filling out.
func (d walDisk) fill(leave int) {
	d.t.Helper()
	d.sh(fmt.Sprintf(`free=$(df --output=avail -B1M %[1]s | tail -1); fallocate -l $((free - %[2]d))M %[1]s/filling || true
		[ %[2]d -gt 0 ] || dd if=/dev/zero of=%[1]s/rest bs=4k 2>/dev/null || true`, d.at, leave))
}

func (d walDisk) ease() { d.t.Helper(); d.sh("rm -f " + d.at + "/filling " + d.at + "/rest") }

// primaryOn makes a node the primary, once the group has cooled down.
func primaryOn(c *cluster.Cluster, n *cluster.Node) {
	c.T.Helper()
	c.WaitState("the group has cooled down", func(st status) error {
		for _, x := range st.State.Nodes {
			if at := x.Report.UnhealthyAt; time.Since(at) < st.State.Cluster.Settings.UnhealthyCooldown {
				return fmt.Errorf("%s was sick %s ago", x.Name, time.Since(at))
			}
		}
		return nil
	})
	if c.WaitPrimary(0) != n {
		switchOver(c, c.Nodes[0], "--candidate", n.Name, "--yes")
	}
	c.WaitHealthy()
}

// TestSickDisk: what can happen to the disk of a primary's log. Each time a standby takes over, nothing acknowledged is lost, list says
// why, and after the cure the node is back.
func TestSickDisk(t *testing.T) {
	soak.Only(t)
	if os.Geteuid() != 0 {
		t.Skip("mounts file systems: needs root")
	}
	for _, tool := range []string{"mkfs.ext4", "fsfreeze", "fallocate", "umount"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(err)
		}
	}
	c, nodes := startThreeNodes(t)
	d := ownWAL(t, c, nodes[1])
	sick, other := nodes[1], nodes[0]
	sickSettings(t, c, "unhealthy_after=3s", "unhealthy_cooldown=1s")
	w := c.Write(0)

	// chapter makes the node primary, breaks its disk, and expects a handover.
	var chapters []cluster.Subtest
	chapter := func(name, reason, words string, breakIt, cure func()) {
		chapters = append(chapters, cluster.Subtest{Name: name, Run: func(t *testing.T) {
			d.t = t
			primaryOn(c, sick)
			at := time.Now()
			breakIt()
			next := c.WaitPrimary(0, sick)
			w.WaitAck()
			gap, _ := w.Gap(at)
			logDuration(t, "the gap after: "+name, gap)
			waitSick(c, sick, reason)
			listSays(c, other, sick.Name+" is unhealthy: "+words)
			epoch := c.GroupState(0).Epoch
			cure()
			waitSick(c, sick, "")
			c.WaitHealthy()
			if now := c.GroupState(0); (now.Epoch != epoch || now.Lease.Holder != next.ID()) && !revokedAfterStall(c.State(), epoch) {
				t.Errorf("epoch %s of %s became %s of %s", epoch, next.Name, now.Epoch, c.State().Name(now.Lease.Holder))
			}
			lastOf(t, c, fsm.EventHealthy)
		}})
	}
	chapter("nearly full", "disk_full", "the disk of "+d.at+" is full", func() { d.fill(24) }, func() {
		if op := c.GroupState(0).LastOp; op == nil || !op.FromUnhealthy || !op.Succeeded() {
			t.Errorf("no clean switchover: %+v", op)
		}
		d.ease()
	})
	chapter("full at once", "disk_full", "the disk of "+d.at+" is full", func() {
		d.fill(0)
		go sick.SwitchWAL() // the next segment does not fit
	}, func() { d.ease() })
	chapter("hangs", "disk_hangs", "PostgreSQL processes do not exit: they are blocked on a hung disk", func() {
		// Also when this test is killed: what touches a frozen disk can never be killed.
		d.sh(fmt.Sprintf("setsid bash -c 'sleep 120; fsfreeze -u %[1]s' >/dev/null 2>&1 </dev/null & fsfreeze -f %[1]s", d.at))
	}, func() { d.sh("fsfreeze -u " + d.at) })
	chapter("read-only after an error", "read_only", "the file system of "+d.at+" is read-only", func() {
		d.sh(fmt.Sprintf("echo 1 > /sys/fs/ext4/$(basename $(findmnt -no SOURCE %s))/trigger_fs_error", d.at))
	}, func() {
		sick.PowerOff()
		defer sick.Start()
		d.sh(fmt.Sprintf("umount %[1]s; fsck.ext4 -fy %[2]s >/dev/null || [ $? -le 2 ]; mount -o loop,errors=remount-ro %[2]s %[1]s", d.at, filepath.Join(c.Dir, sick.Name+".img")))
	})
	c.RunLimited(1, chapters...)
	w.Check()
	waitSameTimeline(t, c)
}

// lastOf finds the newest line of a kind in the history.
func lastOf(t *testing.T, c *cluster.Cluster, kind fsm.EventKind) fsm.HistoryEntry {
	t.Helper()
	var last fsm.HistoryEntry
	for _, h := range c.State().History[0] {
		if h.Kind == kind {
			last = h
		}
	}
	if last.Kind == "" {
		t.Errorf("nothing of kind %s in the history", kind)
	}
	return last
}
