package host

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"matriarch/internal/cli/cmdutil"
)

// stopCommand returns the hidden command that the systemd unit runs as ExecStop. systemd runs it for both a stop and a
// restart of the unit, but only a stop may shut PostgreSQL down.
func stopCommand() *cli.Command {
	return &cli.Command{
		Name:  "stop",
		Usage: "shut down a running node cleanly (internal: run by systemd)",
		Description: "Switches over if this node is a primary, stops PostgreSQL and releases the lease. During a " +
			"restart of the unit it does nothing, so that PostgreSQL keeps running.\n" +
			"To stop a node yourself, use 'systemctl stop matriarch', or kill -INT without systemd.\n" +
			"Example: matriarch stop --unit matriarch.service --pid 4711",
		Flags: []cli.Flag{
			cmdutil.StringFlag("unit", "the `UNIT` that systemd stops"),
			&cli.StringFlag{
				Name: "pid", Usage: "`PID` of the unit's main process; empty if it has already exited",
				EnvVars: []string{"MAINPID"},
			},
		},
		Before: cmdutil.RefuseContext,
		Action: stopNode,
	}
}

func stopNode(c *cli.Context) error {
	mainPID := c.String("pid")
	if mainPID == "" {
		return nil
	}
	var pid int
	if _, err := fmt.Sscanf(mainPID, "%d", &pid); err != nil || pid < 2 {
		return cmdutil.Usagef("--pid %q is not a valid process ID", mainPID)
	}
	if isUnitRestarting(c.Context, c.String("unit")) {
		return nil
	}
	return interruptAndWait(pid)
}

const systemctlTimeout = 2 * time.Second

// isUnitRestarting reports whether systemd will start the unit again after the current stop. If that is not known, it
// returns false, so that the caller shuts PostgreSQL down cleanly. That is the safe choice: a needless clean shutdown
// loses nothing, whereas an agent that exits without one and never returns causes a failover.
func isUnitRestarting(ctx context.Context, unit string) bool {
	if unit == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, systemctlTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "systemctl", "list-jobs", "--no-legend", "--no-pager", "--full", unit).Output()
	return err == nil && hasRestartJob(string(out), unit)
}

// hasRestartJob reports whether the output of "systemctl list-jobs" has a restart job for the unit. The output's
// columns are number, unit, type and state.
func hasRestartJob(jobs, unit string) bool {
	for line := range strings.Lines(jobs) {
		if f := strings.Fields(line); len(f) >= 3 && f[1] == unit {
			return f[2] == "restart"
		}
	}
	return false
}

// interruptAndWait sends SIGINT and waits until the process has exited. systemd enforces the timeout.
func interruptAndWait(pid int) error {
	fd, err := unix.PidfdOpen(pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("could not stop process %d: %w", pid, err)
	}
	defer func() { _ = unix.Close(fd) }()
	if err := unix.PidfdSendSignal(fd, unix.SIGINT, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("could not stop process %d: %w", pid, err)
	}
	for {
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, -1)
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
