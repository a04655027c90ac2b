package patroni

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/google/renameio/v2"
	"github.com/prometheus/procfs"

	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

const (
	unitDir    = "/etc/systemd/system"
	dropInName = "zz-matriarch-takeover.conf" // systemd applies drop-ins in the order of their names.
)

// findUnit returns the systemd service whose main process is p, or "" if there is none.
func findUnit(ctx context.Context, p procfs.Proc) (string, error) {
	cgroups, _ := p.Cgroups() // A system without cgroups has no systemd.
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		cgroups = nil
	}
	for _, cgroup := range cgroups {
		unit := filepath.Base(cgroup.Path)
		if !strings.HasSuffix(unit, ".service") || strings.HasPrefix(unit, "user@") {
			continue
		}
		mainPID, err := readUnitProperty(ctx, unit, "MainPID")
		switch {
		case err != nil:
			return "", err
		case mainPID == strconv.Itoa(p.PID):
			return unit, checkNoStopCommand(ctx, unit)
		case strings.Contains(unit, "patroni") || isWrappedBy(p, mainPID):
			return "", message.Errorf("the main process of %s is not Patroni:\nHINT: let its start script use exec",
				unit)
		}
	}
	return "", nil
}

var wrappers = []string{"sh", "bash", "dash", "su", "sudo", "runuser", "timeout", "flock"}

// isWrappedBy reports whether the process with the given ID started p, directly or through wrappers.
func isWrappedBy(p procfs.Proc, pid string) bool {
	for {
		stat, err := p.Stat()
		if err != nil || strconv.Itoa(stat.PPID) == pid {
			return err == nil
		}
		p, err = procfs.NewProc(stat.PPID)
		if err != nil {
			return false
		}
		args, _ := p.CmdLine() // A script's first argument is its interpreter.
		if len(args) == 0 || !slices.Contains(wrappers, strings.TrimPrefix(filepath.Base(args[0]), "-")) {
			return false
		}
	}
}

func checkNoStopCommand(ctx context.Context, unit string) error {
	for _, property := range []string{"ExecStop", "ExecStopPost"} {
		if command, err := readUnitProperty(ctx, unit, property); err != nil {
			return err
		} else if command != "" {
			return message.Errorf("unit %s sets %s, which might stop PostgreSQL:"+
				"\nHINT: remove that line, and run 'systemctl daemon-reload'", unit, property)
		}
	}
	return nil
}

// stopUnit stops a unit, unless that would also kill the PostgreSQL processes in its cgroup.
func stopUnit(ctx context.Context, unit string) error {
	mode, err := readUnitProperty(ctx, unit, "KillMode")
	if err != nil {
		return err
	}
	if mode != "process" {
		return message.Errorf("unit %s has KillMode=%s, so its stop would kill PostgreSQL:\nHINT: set KillMode=process",
			unit,
			mode)
	}
	_, err = runSystemctl(ctx, "stop", "--", unit)
	return err
}

// plainPath matches the paths that need no quoting in a unit file.
var plainPath = regexp.MustCompile(`^/[\w./+@-]+$`)

// InstallDropIns adapts the systemd units, if Patroni has one. A stop of Patroni's unit then leaves PostgreSQL running,
// and the unit does not start while markerFile exists. Matriarch's unit may write to serverDirs, even below /etc. It
// also gets the exceptions from its sandbox that the hooks need.
func (s Service) InstallDropIns(
	ctx context.Context, markerFile string, hooks HookRights, serverDirs ...string,
) error {
	if s.Unit == "" {
		return nil
	}
	lines := []string{"[Service]\n"}
	for _, path := range append(serverDirs, markerFile) {
		if !plainPath.MatchString(path) {
			return fmt.Errorf("path %q cannot be used in a systemd unit: avoid blanks and special characters", path)
		}
		top, _, _ := strings.Cut(path[1:], "/")
		if isProtected := top == "etc" || top == "usr" || top == "home"; isProtected && path != markerFile {
			lines = append(lines, "ReadWritePaths=-"+path+"\n")
		}
	}
	lines = append(lines, hooks.directives)
	for unit, content := range map[string]string{
		"matriarch.service": strings.Join(lines, ""),
		s.Unit: "[Unit]\nConditionPathExists=!" + markerFile + "\n\n[Service]\nKillMode=process\n" +
			"RuntimeDirectoryPreserve=yes\n",
	} {
		dir := filepath.Join(unitDir, unit+".d")
		err := osuser.MkdirAllTraversable(dir)
		if err == nil {
			content = "# Written by 'matriarch takeover prepare'.\n" + content
			err = renameio.WriteFile(filepath.Join(dir, dropInName), []byte(content), 0o644)
		}
		if err == nil {
			err = durable.SyncDir(dir)
		}
		if err != nil {
			return fmt.Errorf("could not write a drop-in for %s: %w", unit, err)
		}
	}
	_, err := runSystemctl(ctx, "daemon-reload")
	return err
}

func readUnitProperty(ctx context.Context, unit, property string) (string, error) {
	return runSystemctl(ctx, "show", "--value", "--property", property, "--", unit)
}

func runSystemctl(ctx context.Context, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(string(out)), err
}
