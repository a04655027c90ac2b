package host

import (
	"errors"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/util/audit"
)

// addAuditing makes each of the commands that changes something write to the audit trail, because no agent sees what
// it does. The commands that run the agent are exempt. The argument parent is empty, or ends with a blank.
func addAuditing(f *cmdutil.Factory, parent string, commands []*cli.Command) []*cli.Command {
	for _, command := range commands {
		name, action := parent+command.Name, command.Action
		if Effects[name] >= cmdutil.Changing && command.Name != "run" {
			command.Action = func(c *cli.Context) error { return runAudited(f, c, action) }
		}
		addAuditing(f, name+" ", command.Subcommands)
	}
	return commands
}

// runAudited logs a command before and after it runs, so that a command that is killed leaves a line too. The lines
// name the flags without their values, which may be tokens.
func runAudited(f *cmdutil.Factory, c *cli.Context, action cli.ActionFunc) error {
	if f.DryRun {
		return action(c)
	}
	var flags []string
	for _, flag := range c.Command.Flags {
		if name := flag.Names()[0]; c.IsSet(name) {
			flags = append(flags, "--"+name)
		}
	}
	entry := audit.Entry{
		User: "account " + cmdutil.Operator().Name, Action: f.CommandPath, Detail: strings.Join(flags, " "),
	}
	if caller := os.Getenv("SUDO_USER"); caller != "" {
		entry.User += " for " + caller
	}
	cfg, _ := f.LoadConfig() // A host that is not a node yet has only the system's log.
	log, closeLog := logs.OpenCommandLog(f.SyslogSocket, cfg.StateDir)
	defer closeLog()
	entry.LogStart(log)
	err := action(c)
	entry.Log(log, err == nil || errors.Is(err, cmdutil.ExitCode(0)))
	return err
}
