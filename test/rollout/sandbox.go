package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"matriarch/test/harness"
)

// insideVar holds the work directory. It is set only for the inner process.
const insideVar = "MATRIARCH_ROLLOUT_INSIDE"

const prefix = "matriarch-rollout-"

func checkPrerequisites() error {
	if os.Geteuid() != 0 {
		return errors.New("container hosts require root: run this program as root")
	}
	tools := []string{"systemd-nspawn", "mmdebstrap", "ansible-playbook", "ssh", "ssh-keygen", "unshare", "ip"}
	for _, tool := range tools {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("%w: run deploy/deps-rollout.sh", err)
		}
	}
	return nil
}

// runInSandbox builds the root file systems and binaries, which needs network access, and then re-executes the program
// in new namespaces.
func runInSandbox(o options) error {
	if err := checkPrerequisites(); err != nil {
		return err
	}
	removeLeftovers()
	dir, err := os.MkdirTemp("/var/tmp", prefix)
	if err != nil {
		return err
	}
	defer removeLeftovers()
	if err := os.Chmod(dir, 0o755); err != nil { //nolint:gosec // the postgres user must traverse it
		return err
	}
	for _, suite := range o.suites() {
		script := "test/rollout/tree.sh"
		if suite == patroniSuite {
			script = "test/rollout/patroni-tree.sh"
		}
		out, err := exec.Command(script, suite).Output() //nolint:noctx // no context exists here
		if err != nil {
			return fmt.Errorf("build the tree of %s: %w", suite, err)
		}
		if err := os.Symlink(strings.TrimSpace(string(out)), filepath.Join(dir, suite)); err != nil {
			return err
		}
	}
	for name, version := range map[string]string{"matriarch": oldVersion, "matriarch-new": newVersion} {
		//nolint:noctx // no context exists here
		build := exec.Command("go", "build", "-buildvcs=false",
			"-ldflags", "-s -w -X matriarch/internal/util/version.Number="+version,
			"-o", filepath.Join(dir, name), "./cmd/matriarch")
		build.Env, build.Stderr = append(os.Environ(), "CGO_ENABLED=0"), os.Stderr
		if err := build.Run(); err != nil {
			return fmt.Errorf("build version %s: %w", version, err)
		}
	}
	cmd, err := harness.Namespaces("mkdir -p /run/netns && mount -t tmpfs -o size=1m tmpfs /run/netns && "+
		"mount -t cgroup2 cgroup2 /sys/fs/cgroup", os.Args[1:]...)
	if err != nil {
		return err
	}
	cmd.Env = append(os.Environ(), insideVar+"="+dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}

// cgroupRoot returns the mount point of the unified cgroup hierarchy.
func cgroupRoot() string {
	if _, err := os.Stat("/sys/fs/cgroup/unified/cgroup.procs"); err == nil {
		return "/sys/fs/cgroup/unified"
	}
	return "/sys/fs/cgroup"
}

// removeLeftovers removes the cgroups and work directories of this run and of killed runs, unless they are in use.
func removeLeftovers() {
	groups, _ := filepath.Glob(filepath.Join(cgroupRoot(), prefix+"*"))
	for _, g := range groups {
		events, err := os.ReadFile(filepath.Join(g, "cgroup.events"))
		if err == nil && strings.Contains(string(events), "populated 0") {
			removeCgroup(g)
		}
	}
	dirs, _ := filepath.Glob("/var/tmp/" + prefix + "*")
	for _, d := range dirs {
		if _, err := os.Stat(filepath.Join(cgroupRoot(), filepath.Base(d))); err != nil { // no process uses it
			_ = os.RemoveAll(d)
		}
	}
}

// removeCgroup removes an empty cgroup and its descendants.
func removeCgroup(dir string) {
	var all []string
	_ = filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err == nil && e.IsDir() {
			all = append(all, path)
		}
		return nil
	})
	for _, d := range slices.Backward(all) {
		_ = os.Remove(d)
	}
}
