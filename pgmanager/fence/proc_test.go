package fence

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

func TestParseStat(t *testing.T) {
	tail := " 1 2 3 34816 5 6 7 8 9 10 11 12 13 14 15 16 17 18 4711 20 21"
	for _, c := range []struct {
		name, in string
		want     proc
		bad      bool
	}{
		{
			name: "plain", in: "42 (postgres) S" + tail,
			want: proc{pid: 42, ppid: 1, comm: "postgres", state: 'S', tty: 34816, start: 4711},
		},
		{
			name: "name with parentheses", in: "42 (a) R (b) c) Z" + tail,
			want: proc{pid: 42, ppid: 1, comm: "a) R (b) c", state: 'Z', tty: 34816, start: 4711},
		},
		{name: "empty", in: "", bad: true},
		{name: "short", in: "42 (postgres) S 1 2", bad: true},
		{name: "no number", in: "42 (postgres) S x" + tail, bad: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := parseStat([]byte(c.in))
			if (err != nil) != c.bad {
				t.Fatalf("error %v", err)
			}
			if diff := cmp.Diff(c.want, got, cmp.AllowUnexported(proc{})); !c.bad && diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestParsePidFile(t *testing.T) {
	full := "42\n/data\n1700000000\n5432\n/tmp\n\n  1 2\nstandby \n"
	got, err := parsePidFile(full)
	must(t, err)
	want := pidFile{pid: 42, dir: "/data", start: time.Unix(1700000000, 0), state: "standby"}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(pidFile{})); diff != "" {
		t.Error(diff)
	}
	early, err := parsePidFile("42\n/data\n1700000000\n5432\n")
	require.NoError(t, err, "early file")
	require.Empty(t, early.state, "early file: %+v", early)
	for _, bad := range []string{"", "42\n", "x\n/data\n1\n", "42\n/data\ny\n"} {
		if _, err := parsePidFile(bad); err == nil {
			t.Errorf("the invalid file %q was parsed", bad)
		}
	}
}

func TestStartedAtOfOwnProcess(t *testing.T) {
	p, err := readProc(os.Getpid())
	must(t, err)
	if age := time.Since(p.startedAt()); age < -time.Second || age > time.Hour {
		t.Errorf("this process seems %v old", age)
	}
}

// TestSignalChecksIdentity checks that a process with the same PID but another start time is not signalled.
func TestSignalChecksIdentity(t *testing.T) {
	cmd := exec.Command("sleep", "600")
	must(t, cmd.Start())
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	p, err := readProc(cmd.Process.Pid)
	must(t, err)
	reused := p
	reused.start--
	must(t, reused.signal(unix.SIGKILL))
	now, err := readProc(p.pid)
	require.NoError(t, err, "a process with another start time was killed")
	require.True(t, now.state != 'Z', now)
	must(t, p.signal(unix.SIGKILL))
	require.Error(t, cmd.Wait(), "sleep was not killed")
	must(t, p.signal(unix.SIGKILL)) // Signalling a process that has exited is not an error.
}

// TestProcessesFindsByDirectory checks that the scan recognises the data directory by any of its paths, and ignores
// processes in other directories.
func TestProcessesFindsByDirectory(t *testing.T) {
	base := t.TempDir()
	data, other, link := filepath.Join(base, "data"), filepath.Join(base, "other"), filepath.Join(base, "link")
	must(t, os.Mkdir(data, 0o700))
	must(t, os.Mkdir(other, 0o700))
	must(t, os.Symlink(data, link))
	var want int
	for _, dir := range []string{data, other} {
		cmd := exec.Command("sleep", "600")
		cmd.Dir, cmd.SysProcAttr = dir, &unix.SysProcAttr{Setsid: true}
		must(t, cmd.Start())
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		if dir == data {
			want = cmd.Process.Pid
		}
	}
	for _, path := range []string{data, link, data + "/"} {
		got, err := Processes(ownAccount, path)
		must(t, err)
		if diff := cmp.Diff([]int{want}, got); diff != "" {
			t.Errorf("%s: %s", path, diff)
		}
	}
}

// TestProcessesOfOtherContainers checks that the processes of other containers are neither listed nor killed.
// Containers that share the host's PIDs see each other's processes, and use the same paths.
func TestProcessesOfOtherContainers(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("creating namespaces needs root")
	}
	data := filepath.Join(t.TempDir(), "data")
	must(t, os.Mkdir(data, 0o700))
	startInNamespace := func(flags uintptr, script string) int {
		t.Helper()
		cmd := exec.Command("/bin/sh", "-ec", script, "-", data)
		cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true, Cloneflags: flags}
		ready, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		if line, err := bufio.NewReader(ready).ReadString('\n'); err != nil {
			t.Skipf("no namespaces here: %q %v", line, err)
		}
		return cmd.Process.Pid
	}
	const waitScript = `cd "$1"; echo ready; exec sleep 600`
	// This process has the same path, but a different directory.
	same := startInNamespace(unix.CLONE_NEWNS, `mount --make-rprivate /; mount -t tmpfs none "$1"; `+waitScript)
	// This process is in the same directory, but in another container.
	host := startInNamespace(unix.CLONE_NEWPID, waitScript)
	left, err := listProcessesInDir(ownAccount, data)
	must(t, err)
	if len(left) != 1 || left[0].pid != host {
		t.Errorf("in the directory: %v, not %d alone", left, host)
	}
	local, err := Processes(ownAccount, data)
	must(t, err)
	if len(local) != 0 {
		t.Errorf("processes of other containers are listed: %v", local)
	}
	must(t, KillAll(t.Context(), ownAccount, data))
	for _, pid := range []int{same, host} {
		p, err := readProc(pid)
		require.NoError(t, err, "another container's process was killed")
		require.True(t, p.state != 'Z')
	}
}

// TestProcessesOutliveTheirDirectory checks that a server is still found after its data directory was deleted.
func TestProcessesOutliveTheirDirectory(t *testing.T) {
	data := filepath.Join(t.TempDir(), "data")
	must(t, os.Mkdir(data, 0o700))
	cmd := exec.Command("sleep", "600")
	cmd.Dir, cmd.SysProcAttr = data, &unix.SysProcAttr{Setsid: true}
	must(t, cmd.Start())
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	must(t, os.Remove(data))
	for range 2 {
		got, err := Processes(ownAccount, data)
		must(t, err)
		if diff := cmp.Diff([]int{cmd.Process.Pid}, got); diff != "" {
			t.Error(diff)
		}
		must(t, os.MkdirAll(data, 0o700)) // The second round finds a new directory at the same path.
	}
}

func TestFindRoots(t *testing.T) {
	got := findRoots([]proc{{pid: 10, ppid: 1}, {pid: 11, ppid: 10}, {pid: 12, ppid: 11}, {pid: 20, ppid: 1}})
	want := map[int]proc{10: {pid: 10, ppid: 1}, 20: {pid: 20, ppid: 1}}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(proc{})); diff != "" {
		t.Error(diff)
	}
}

// ownAccount is the account that runs the tests, and so owns the processes that they start.
var ownAccount = osuser.Account{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}

// Processes returns the PIDs of the account's processes whose working directory is dataDir.
func Processes(as osuser.Account, dataDir string) ([]int, error) {
	ps, err := listProcessesInDir(as, dataDir)
	if err != nil {
		return nil, err
	}
	out := make([]int, 0, len(ps))
	for _, p := range withoutOtherContainers(ps) {
		out = append(out, p.pid)
	}
	return out, nil
}
