package patroni

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
)

// Service describes how Patroni was started on this host, so that it can be started again in the same way.
type Service struct {
	ConfigPath string   `json:"config_path"`
	Unit       string   `json:"unit,omitempty"` // the systemd unit; empty if Patroni was started otherwise
	Args       []string `json:"args"`
	Env        []string `json:"env"` // may contain passwords
	Dir        string   `json:"dir"`
}

// otherSupervisors lists the programs that would restart a stopped Patroni, and that Matriarch cannot control.
var otherSupervisors = []string{"runsv", "supervisord", "s6-supervise", "pebble", "tini", "dumb-init", "docker-init"}

// FindService describes the running Patroni that uses the given configuration file or directory. It returns an error
// if that process cannot be stopped without stopping PostgreSQL.
func FindService(ctx context.Context, as osuser.Account, configPath string) (s Service, err error) {
	s.ConfigPath, err = filepath.Abs(configPath)
	if err != nil {
		return s, err
	}
	if _, err := as.Stat(s.ConfigPath); err != nil {
		return s, fmt.Errorf("could not read Patroni's configuration as user %s: %w", as.Name, err)
	}
	p, isRunning := s.findProcess(as)
	if !isRunning {
		return s, message.Errorf("no process of user %s runs 'patroni %s':"+
			"\nHINT: start Patroni, name the file on its command line, or name its user with --pg-user",
			as.Name, s.ConfigPath)
	}
	err = as.Do(func() error {
		var argsErr, envErr, dirErr error
		s.Args, argsErr = p.CmdLine()
		s.Env, envErr = p.Environ()
		s.Dir, dirErr = p.Cwd()
		return errors.Join(argsErr, envErr, dirErr)
	})
	stat, statErr := p.Stat()
	err = cmp.Or(err, statErr)
	if err != nil || findProgram(s.Args) < 0 {
		return s, fmt.Errorf("could not inspect Patroni's process %d: %w", p.PID, cmp.Or(err, os.ErrProcessDone))
	}
	parent, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", stat.PPID))
	if name := strings.TrimSpace(string(parent)); p.PID == 1 || slices.Contains(otherSupervisors, name) {
		return s, message.Errorf("cannot stop a Patroni that runs under %s, which would restart Patroni or stop "+
			"PostgreSQL:"+
			"\nHINT: run Patroni under systemd first", cmp.Or(name, "a container runtime, as process 1"))
	}
	s.Unit, err = findUnit(ctx, p)
	return s, err
}

// findProgram returns the index of Patroni's script in a command line that runs Patroni with a configuration, or -1.
func findProgram(args []string) int {
	if i := len(args) - 2; i >= 0 && strings.TrimSuffix(filepath.Base(args[i]), ".py") == "patroni" &&
		(i == 0 || strings.Contains(filepath.Base(args[0]), "python")) {
		return i
	}
	return -1
}

func (s Service) findProcess(as osuser.Account) (found procfs.Proc, isRunning bool) {
	_ = as.Do(func() error { // A process that cannot be inspected is not Patroni, or has just exited.
		wanted, _ := os.Stat(s.ConfigPath)
		all, err := procfs.AllProcs()
		for _, p := range all {
			args, _ := p.CmdLine()
			if findProgram(args) < 0 || !as.OwnsProcess(p.PID) {
				continue
			}
			path := args[len(args)-1]
			if dir, _ := p.Cwd(); !filepath.IsAbs(path) {
				path = filepath.Join(dir, path)
			}
			if info, _ := os.Stat(path); path == s.ConfigPath || os.SameFile(info, wanted) {
				found, isRunning = p, true
				break
			}
		}
		return err
	})
	return found, isRunning
}

// IsRunning reports whether Patroni's process exists.
func (s Service) IsRunning(as osuser.Account) bool {
	_, isRunning := s.findProcess(as)
	return isRunning
}

// Stop terminates Patroni, and waits until its process has exited. Patroni stops PostgreSQL too, unless it is paused.
// Stop never sends SIGKILL, which would leave Patroni's watchdog armed.
func (s Service) Stop(ctx context.Context, as osuser.Account) error {
	if s.Unit != "" {
		if err := stopUnit(ctx, s.Unit); err != nil {
			return err
		}
	}
	if p, isRunning := s.findProcess(as); isRunning {
		process, err := os.FindProcess(p.PID) // Unlike its ID, the handle cannot pass to another account's process.
		if err == nil && as.OwnsProcess(p.PID) {
			err = process.Signal(unix.SIGTERM)
		}
		if err != nil && !errors.Is(err, os.ErrProcessDone) {
			return fmt.Errorf("could not terminate Patroni's process %d: %w", p.PID, err)
		}
	}
	if err := poll.Until(ctx, poll.Interval/4, func() (bool, error) { return !s.IsRunning(as), nil }); err != nil {
		return fmt.Errorf("the Patroni process has not exited: %w", err)
	}
	return nil
}

// Launch starts Patroni, and waits until it opens a socket or exits. Most of its start is spent on loading Python
// modules. It then connects to its store, and binds its API port soon afterwards. Without a systemd unit, Patroni's
// output is appended to logFile.
func (s Service) Launch(ctx context.Context, as osuser.Account, logFile string) error {
	if s.Unit != "" {
		if _, err := runSystemctl(ctx, "start", "--no-block", "--", s.Unit); err != nil {
			return err
		}
		pid, err := s.awaitProcess(ctx, as)
		if err != nil {
			return fmt.Errorf("unit %s has not started Patroni: %w", s.Unit, err)
		}
		return awaitFirstSocket(ctx, as, pid)
	}
	var log *os.File
	err := osuser.WithOwnRights(func() (err error) {
		log, err = os.OpenFile(logFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		return err
	})
	if err != nil {
		return fmt.Errorf("could not open Patroni's log: %w", err)
	}
	defer log.Close()
	cmd := s.buildCommand(context.WithoutCancel(ctx), as, s.Args)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("could not start Patroni: %w", err)
	}
	go func() { _ = cmd.Wait() }()
	return awaitFirstSocket(ctx, as, cmd.Process.Pid)
}

// unitTimeout is how long systemd may take to create Patroni's process. It does not limit Patroni's own start.
const unitTimeout = 30 * time.Second

// awaitProcess returns the ID of Patroni's process as soon as that exists.
func (s Service) awaitProcess(ctx context.Context, as osuser.Account) (pid int, err error) {
	ctx, cancel := context.WithTimeout(ctx, unitTimeout)
	defer cancel()
	err = poll.Until(ctx, poll.Interval/20, func() (bool, error) {
		found, isRunning := s.findProcess(as)
		pid = found.PID
		return isRunning, nil
	})
	return pid, err
}

// awaitFirstSocket waits until a process opens a socket or exits.
func awaitFirstSocket(ctx context.Context, as osuser.Account, pid int) error {
	return poll.Until(ctx, poll.Interval/20, func() (isDone bool, _ error) {
		p, err := procfs.NewProc(pid)
		if err != nil {
			return true, nil //nolint:nilerr // The process has exited.
		}
		_ = as.Do(func() error { // The descriptors are briefly unreadable during an exec.
			descriptors, err := p.FileDescriptors()
			for _, fd := range descriptors {
				target, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", p.PID, fd))
				isDone = isDone || fd > 2 && strings.HasPrefix(target, "socket:") // The journal is a socket too.
			}
			return err
		})
		return isDone, nil
	})
}

// Store is the part of Patroni's distributed configuration store that decides whether Patroni may be started again.
type Store struct {
	IsPaused    bool `json:"is_paused"`
	MemberCount int  `json:"member_count"` // A stopped member's entry remains for Patroni's ttl.
}

// ReadStore queries the store with patronictl, which needs no running Patroni. Without Citus, group is 0.
func (s Service) ReadStore(ctx context.Context, as osuser.Account, group int) (Store, error) {
	text, err := s.runPatronictl(ctx, as, nil, "show-config")
	if err != nil {
		return Store{}, err
	}
	dynamic, err := ParseConfig(text)
	if err != nil || !dynamic.IsTrue("pause") {
		return Store{}, err
	}
	type member struct{ Group int }
	var members []member
	text, err = s.runPatronictl(ctx, as, nil, "list", "--format", "json")
	if err == nil {
		err = json.NewDecoder(bytes.NewReader(text)).Decode(&members)
	}
	members = slices.DeleteFunc(members, func(m member) bool { return m.Group != group })
	return Store{IsPaused: true, MemberCount: len(members)}, err
}

// Patch is a partial dynamic configuration. A nil value removes its key.
type Patch map[string]any

// Set stores a value under a path of keys.
func (p Patch) Set(value any, path ...string) {
	if len(path) == 1 {
		p[path[0]] = value
		return
	}
	if p[path[0]] == nil {
		p[path[0]] = Patch{}
	}
	p[path[0]].(Patch).Set(value, path[1:]...) //nolint:forcetypeassert // No path is the beginning of another.
}

// EditStore applies a patch to the group's dynamic configuration with patronictl, and returns the result.
func (s Service) EditStore(ctx context.Context, as osuser.Account, patch Patch) (Config, error) {
	text, _ := json.Marshal(patch) // JSON is YAML, and no YAML parser takes its strings for other types.
	if _, err := s.runPatronictl(ctx, as, text, "edit-config", "--quiet", "--force", "--apply", "-"); err != nil {
		return nil, err
	}
	text, err := s.runPatronictl(ctx, as, nil, "show-config")
	if err != nil {
		return nil, err
	}
	return ParseConfig(text)
}

// runPatronictl runs the patronictl that is installed beside Patroni's script.
func (s Service) runPatronictl(ctx context.Context, as osuser.Account, input []byte, args ...string) ([]byte, error) {
	i := findProgram(s.Args)
	dir, script := filepath.Split(s.Args[i])
	program := append(slices.Clone(s.Args[:i]), dir+strings.Replace(script, "patroni", "patronictl", 1))
	if dir == "" {
		program = []string{"patronictl"}
	}
	var stderr strings.Builder
	cmd := s.buildCommand(ctx, as, slices.Concat(program, []string{"-c", s.ConfigPath}, args))
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = &limit.OutputWriter{To: &stderr, Name: "standard error", MaxMB: 1, Stop: func() {}}
	out, err := limit.CommandOutput(cmd, maxDocumentSize>>20)
	if err != nil && stderr.Len() > 0 {
		lines := strings.Split(strings.TrimSpace(stderr.String()), "\n")
		err = fmt.Errorf("%w: %s", err, lines[len(lines)-1])
	}
	if err != nil {
		return nil, fmt.Errorf("could not reach Patroni's store with 'patronictl -c %s %s': %w", s.ConfigPath, args[0],
			err)
	}
	return out, nil
}

func (s Service) buildCommand(ctx context.Context, as osuser.Account, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/usr/bin/env", append([]string{"--"}, args...)...) // env uses Patroni's PATH.
	cmd.Env = append([]string{}, s.Env...)
	cmd.Dir = "/"
	cmd.SysProcAttr = as.ProcessAttributes()
	if _, err := as.ReadDir(s.Dir); err == nil { // A Patroni that was started with sudo may be in root's home.
		cmd.Dir = s.Dir
	}
	cmd.WaitDelay = requestTimeout
	return cmd
}
