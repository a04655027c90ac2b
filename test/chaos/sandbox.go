package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/test/harness"
)

const (
	// These variables are set only for the inner process. insideVar holds the directory of the hosts' disks, and runVar
	// identifies the run.
	insideVar = "MATRIARCH_CHAOS_INSIDE"
	runVar    = "MATRIARCH_CHAOS_RUN"
	// endLimit is how long the inner process may spend on repairs after it is asked to exit.
	endLimit = 30 * time.Second
)

// sandboxCount numbers the sandboxes of this process, which may run in parallel.
var sandboxCount atomic.Int64

// sandbox re-executes the program in new namespaces, so that its networks, mounts and processes disappear with it. The
// inner process detects the exit of the outer one as EOF on standard input, which gives it time to thaw hung disks.
// sandbox reports whether it ran the inner process.
func sandbox(args []string) (bool, error) {
	if os.Getenv(insideVar) != "" {
		return false, nil
	}
	if os.Geteuid() != 0 {
		return false, errors.New("network namespaces require root: run this program as root")
	}
	for _, tool := range []string{"unshare", "nsenter", "ip", "tc", "nft", "mount", "mkfs.ext4"} {
		if _, err := exec.LookPath(tool); err != nil {
			return false, fmt.Errorf("%w: 'make deps' installs util-linux, iproute2, nftables and e2fsprogs", err)
		}
	}
	//nolint:noctx // takes milliseconds
	probe := exec.Command("unshare", "--net", "--pid", "--mount", "--mount-proc", "--fork", "true")
	if out, err := probe.CombinedOutput(); err != nil {
		return false, fmt.Errorf("could not create network, PID and mount namespaces; run this program with "+
			"CAP_SYS_ADMIN and CAP_NET_ADMIN, such as in a virtual machine or a privileged container: %w: %s", err, out)
	}
	dir, err := os.MkdirTemp("/var/tmp", "matriarch-chaos-")
	if err != nil {
		return false, fmt.Errorf("directory: %w", err)
	}
	defer os.Remove(dir)
	run := fmt.Sprintf("%d-%d", os.Getpid(), sandboxCount.Add(1))
	root := cgroupRoot()
	removeCgroups(root, "")
	defer removeCgroups(root, run)
	// The disks are shared mounts, so that unmounting one also removes it from the mount namespaces of other hosts.
	cmd, err := harness.Namespaces("mkdir -p /run/netns && mount -t tmpfs -o size=1m tmpfs /run/netns && "+
		"mount --make-shared -t tmpfs -o size=10g,mode=755 tmpfs "+dir, args...)
	if err != nil {
		return false, err
	}
	cmd.Stdin = nil
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return false, err
	}
	cmd.Env = append(os.Environ(), insideVar+"="+dir, runVar+"="+run)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C reaches only the outer process
	// Killed servers leave System V shared memory behind, which disappears with the IPC namespace.
	cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWIPC
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	defer context.AfterFunc(ctx, func() { _ = stdin.Close() })()
	if err := cmd.Run(); err != nil {
		return true, fmt.Errorf("sandbox: %w", err)
	}
	return true, nil
}

// parentContext returns a context that is canceled when the outer process exits or closes this process's standard
// input.
func parentContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
		time.Sleep(endLimit)
		os.Exit(1) //nolint:forbidigo // the inner process must not outlive the outer one for long
	}()
	return ctx, cancel
}

// machine describes the features that the test machine provides.
type machine struct {
	run     string
	cgroups string // the cgroup root, or empty if cgroups are unavailable
	loops   bool
}

func thisMachine(dir string) machine {
	m := machine{run: os.Getenv(runVar), cgroups: cgroupRoot()}
	d, err := newDisk(filepath.Join(dir, "try.img"), filepath.Join(dir, "try"), 64)
	if err == nil {
		m.loops = syscall.Unmount(d.dir, 0) == nil
		_ = os.Remove(d.image)
	}
	return m
}

// missingFeatures reports, for each feature that some faults need, whether it is unavailable.
func (m machine) missingFeatures() map[string]bool {
	return map[string]bool{"cgroups": m.cgroups == "", "disks": !m.loops}
}

func (m machine) String() string {
	var out []string
	for what, missing := range m.missingFeatures() {
		if missing {
			out = append(out, "no "+what)
		}
	}
	if len(out) == 0 {
		return "this machine supports all kinds of faults"
	}
	return "this machine has " + strings.Join(out, " and ") + "; faults that need them are skipped"
}

// disk creates a disk for a host. It falls back to tmpfs if loop devices are unavailable.
func (m machine) disk(dir string, mb int) (*disk, error) {
	if m.loops {
		return newDisk(dir+".img", dir, mb)
	}
	const script = "mkdir -p %[1]s && mount -t tmpfs -o size=%[2]dm,mode=755 tmpfs %[1]s"
	return &disk{dir: dir}, sh(fmt.Sprintf(script, dir, mb))
}
