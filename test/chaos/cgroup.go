package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const cgroupPrefix = "matriarch-chaos-"

// cgroup contains all processes of a host, so that they can be frozen or killed at the same instant.
type cgroup string

// cgroupRoot returns a cgroup v2 mount point in which this process can create cgroups that support cgroup.kill, or ""
// if there is none.
func cgroupRoot() string {
	f, err := os.Open("/proc/self/mountinfo")
	if err != nil {
		return ""
	}
	defer f.Close()
	for sc := bufio.NewScanner(f); sc.Scan(); {
		fields := strings.Fields(sc.Text())
		if len(fields) < 5 || !strings.Contains(sc.Text(), " - cgroup2 ") {
			continue
		}
		try, err := os.MkdirTemp(fields[4], cgroupPrefix+"try-")
		if err != nil {
			continue
		}
		_, err = os.Stat(filepath.Join(try, "cgroup.kill"))
		if os.Remove(try) == nil && err == nil {
			return fields[4]
		}
	}
	return ""
}

func newCgroup(root, name string) (cgroup, error) {
	g := cgroup(filepath.Join(root, name))
	if err := os.Mkdir(string(g), 0o755); err != nil { //nolint:gosec // as the kernel does
		return "", fmt.Errorf("cgroup: %w", err)
	}
	return g, nil
}

func (g cgroup) write(file, what string) error {
	return os.WriteFile(filepath.Join(string(g), file), []byte(what), 0o644) //nolint:gosec // the kernel's file
}

func (g cgroup) freeze() (func() error, error) {
	return func() error { return g.write("cgroup.freeze", "0") }, g.write("cgroup.freeze", "1")
}

func (g cgroup) kill() error {
	if g == "" {
		return nil
	}
	return g.write("cgroup.kill", "1")
}

// wrapCommand returns a command line that runs args inside the cgroup. Cloning a process directly into the cgroup does
// not work: once cgroup.kill has been used, some kernels kill every process that enters that way.
func (g cgroup) wrapCommand(args ...string) []string {
	if g == "" {
		return args
	}
	return append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, string(g)}, args...)
}

// removeCgroups removes the cgroups of the given finished run, and those left behind by runs whose process has exited.
func removeCgroups(root, run string) {
	if root == "" {
		return
	}
	all, _ := filepath.Glob(filepath.Join(root, cgroupPrefix+"*"))
	for _, dir := range all {
		name := strings.TrimPrefix(filepath.Base(dir), cgroupPrefix)
		owner, _, _ := strings.Cut(name, "-")
		pid, err := strconv.Atoi(owner)
		if err != nil || !strings.HasPrefix(name, run+"-") && !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
			continue
		}
		for range 100 { // killed processes take a moment to leave the cgroup
			if err := os.Remove(dir); err == nil || errors.Is(err, os.ErrNotExist) {
				break
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
}
