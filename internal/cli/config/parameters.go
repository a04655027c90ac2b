package config

import (
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
)

// parameterCommands returns the subcommands of config that concern PostgreSQL's parameters only.
func parameterCommands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		importCommand(f), tryCommand(f),
		{
			Name: "edit", Usage: "edit PostgreSQL parameters and access rules in your editor",
			Description: "Opens the parameters of the cluster, or of the selected servers, in $VISUAL or $EDITOR. " +
				"Every server validates the result before anything changes.\n" +
				"Example:\n   matriarch config edit --workers",
			Flags:  append(scopeFlags(), forceFlag()),
			Action: f.ProcedureAction(editParameters),
		},
		{
			Name: "apply", Usage: "set PostgreSQL parameters and access rules from a file", ArgsUsage: "FILE",
			Description: "FILE (- for standard input) has the format that 'config edit' shows. Parameters that it " +
				"omits are unchanged, and null resets a parameter. An hba or ident list replaces the current list; " +
				"include the line 'default' to keep the default rules.\n" +
				"Example:\n   matriarch config apply parameters.yml --dry-run",
			Flags: append(scopeFlags(), cmdutil.BoolFlag("replace",
				"remove the parameters that the file does not name"), dryRunFlag(), forceFlag()),
			Action: f.Action(applyFile),
		},
		{
			Name: "history", Usage: "show who changed PostgreSQL parameters, and when",
			Action:      f.ClusterAction(showHistory),
			Flags:       []cli.Flag{cmdutil.GridFlag(revisionHeader)},
			Description: "Shows the last 30 changes.\nExample:\n   matriarch config history",
		},
		{
			Name: "diff", Usage: "compare revisions of the PostgreSQL parameters",
			ArgsUsage:   "[REVISION] [REVISION]",
			Action:      f.ClusterAction(showDiff),
			Description: "Without a revision, shows the last change.\nExample:\n   matriarch config diff 12",
		},
		{
			Name: "rollback", Usage: "restore the PostgreSQL parameters of an earlier revision",
			ArgsUsage: "[REVISION]",
			Action:    f.ProcedureAction(rollBack),
			Description: "Without a revision, reverts the last change; run it again to revert the change before " +
				"that. The restored parameters become a new revision.\n" +
				"Example:\n   matriarch config rollback 12",
			Flags: []cli.Flag{dryRunFlag(), forceFlag()},
		},
	}
}

func dryRunFlag() cli.Flag {
	return cmdutil.BoolFlag("dry-run", "validate on each server, and change nothing")
}

func forceFlag() cli.Flag {
	return cmdutil.BoolFlag("force", "save the change even if some servers cannot validate it, or would not use it")
}

func parameterFlag() cli.Flag {
	return newRepeatedFlag("p", "set a PostgreSQL parameter as `NAME=VALUE`, or remove it with NAME=null; repeatable")
}

// scopeFlags returns the flags that select the servers for which parameters are set.
func scopeFlags() []cli.Flag {
	return []cli.Flag{
		cmdutil.GroupFlag("with Citus, apply only to the servers of group `G`"),
		cmdutil.BoolFlag("workers", "with Citus, apply only to the servers of the worker groups"),
		cmdutil.StringFlag("node", "apply only to this `NODE`"),
	}
}

// repeatedFlag collects the values of a flag that may be repeated. It does not split values at commas.
type repeatedFlag []string

func newRepeatedFlag(name, usage string) cli.Flag {
	return &cli.GenericFlag{Name: name, Usage: usage, Value: &repeatedFlag{}}
}

// Set implements cli.Generic.
func (t *repeatedFlag) Set(v string) error { *t = append(*t, v); return nil }

// String implements cli.Generic.
func (t *repeatedFlag) String() string { return strings.Join(*t, " ") }

func repeatedValues(c *cli.Context, flag string) []string {
	if t, ok := c.Generic(flag).(*repeatedFlag); ok {
		return *t
	}
	return nil
}

func parseScope(c *cli.Context, s *fsm.State) (fsm.Scope, error) {
	var out []fsm.Scope
	if c.IsSet("group") {
		out = append(out, fsm.GroupScope(fsm.GroupID(c.Int("group"))))
	}
	if c.Bool("workers") {
		out = append(out, fsm.WorkersScope)
	}
	if name := c.String("node"); name != "" {
		n, ok := s.NodeByName(name)
		if !ok {
			return "", message.Errorf("there is no node %s:\nHINT: see 'matriarch list'", name)
		}
		out = append(out, fsm.NodeScope(n.ID))
	}
	switch len(out) {
	case 0:
		return fsm.ClusterScope, nil
	case 1:
		return out[0], checkScopeHasServers(c, s, out[0])
	}
	return "", cmdutil.Usagef("choose one of --group, --workers and --node")
}

// checkScopeHasServers refuses --workers and --group if they can select no server. A scope that has parameters stays
// editable, so that they can be removed.
func checkScopeHasServers(c *cli.Context, s *fsm.State, scope fsm.Scope) error {
	switch id := fsm.GroupID(c.Int("group")); {
	case !s.Cluster.Parameters.Scopes[scope].Equal(fsm.Parameters{}):
	case scope == fsm.WorkersScope && !s.ShowsGroups():
		return message.Errorf("this cluster has no workers, because it does not use Citus:\nHINT: omit --workers")
	case c.IsSet("group") && len(s.Members(id)) == 0:
		return message.Errorf("group %d does not exist:\nHINT: see 'matriarch list'", id)
	}
	return nil
}

// parseAssignments parses the values of all -p NAME=VALUE flags. NAME=null gives a nil value, which removes the
// parameter.
func parseAssignments(c *cli.Context) (map[string]*string, error) {
	set := map[string]*string{}
	var errs []error
	for _, a := range repeatedValues(c, "p") {
		name, value, ok := strings.Cut(a, "=")
		name = strings.ToLower(strings.TrimSpace(name))
		if !ok || name == "" {
			errs = append(errs,
				cmdutil.Usagef("invalid argument -p %q:\nHINT: use NAME=VALUE, or NAME=null to remove the parameter",
					a))
			continue
		}
		if isGroupSetting(a) || fsm.ClusterSettings(new(fsm.Settings)).Has(name) {
			errs = append(errs, cmdutil.Usagef("%s is a setting of Matriarch, not of PostgreSQL:\nHINT: omit -p", name))
			continue
		}
		set[name] = nil
		value = strings.TrimSpace(value)
		if value != "null" {
			set[name] = &value
		}
	}
	return set, errlist.Join(errs...)
}

// readParameterOptions returns the options that all commands which change PostgreSQL parameters share: --dry-run,
// --force, and a callback that prints the result.
func readParameterOptions(c *cli.Context, f *cmdutil.Factory) ops.ParameterOptions {
	o := ops.ParameterOptions{DryRun: c.Bool("dry-run"), Force: c.Bool("force")}
	o.OnChange = func(p *ops.ParameterReport) { _ = printReport(f, p, o.DryRun) }
	return o
}

// setParameters implements config set with -p, --add-hba or --drop-hba.
func setParameters(c *cli.Context, f *cmdutil.Factory, st view.Status, flagErr error) error {
	values, _ := parseAssignments(c) // The error is part of flagErr.
	patch := ops.ParameterPatch{
		Values: values, AddHBA: repeatedValues(c, "add-hba"), DropHBA: repeatedValues(c, "drop-hba"),
	}
	o := readParameterOptions(c, f)
	if flagErr != nil { // A dry run finds the objections to the valid arguments.
		o.DryRun, o.OnChange = true, func(*ops.ParameterReport) {}
	}
	scope, err := parseScope(c, st.State)
	if err == nil {
		err = f.Ops.ChangeParameters(c.Context, st, scope, patch, o)
	}
	return errlist.Join(flagErr, err)
}

func checkParameterFlags(c *cli.Context) error {
	_, err := parseAssignments(c)
	if c.NArg() > 0 {
		return errlist.Join(cmdutil.Usagef("cannot change cluster setting %q together with PostgreSQL parameters or "+
			"access rules:"+
			"\nHINT: use two commands", c.Args().First()), checkAssignments(c.Args().Slice(), false), err)
	}
	return err
}
