package cli

import (
	"cmp"
	"context"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/access"
	"matriarch/internal/cli/backup"
	"matriarch/internal/cli/citus"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/config"
	"matriarch/internal/cli/host"
	"matriarch/internal/cli/inspect"
	"matriarch/internal/cli/operate"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/tty"
)

const defaultConfigFile = "/etc/matriarch/matriarch.yml"

const globalHelp = `
GLOBAL OPTIONS:
   --config FILE, -c FILE    the node's configuration file (default: "` + defaultConfigFile + `") [$MATRIARCH_CONFIG]
   --context NAME            connect with a login context that 'matriarch login' saved
   --output table|json|yaml  how to print the result (default: "table")
   --color WHEN              highlight problems in color: auto, always or never (default: "auto")
`

var (
	outputFormats = []string{"table", "json", "yaml"}
	colorModes    = []string{"auto", "always", "never"}
)

// ownEffects classifies the commands of this package.
var ownEffects = cmdutil.Effects{
	"completion":  cmdutil.ReadOnly,
	"demo down":   cmdutil.Dangerous,
	"demo kill":   cmdutil.Disruptive,
	"demo start":  cmdutil.Changing,
	"demo status": cmdutil.ReadOnly,
	"demo stop":   cmdutil.Disruptive,
	"demo up":     cmdutil.Changing,
	"demo":        cmdutil.Changing,
	"manpage":     cmdutil.Internal,
}

// effectOf returns the class of a command such as "slots drop": whether it only reads, or how dangerous its changes
// are. The result is zero for a command that only has subcommands.
func effectOf(name string) cmdutil.Effect {
	return cmp.Or(
		ownEffects[name], access.Effects[name], backup.Effects[name], citus.Effects[name], config.Effects[name],
		host.Effects[name], inspect.Effects[name], operate.Effects[name],
	)
}

// replacementHints maps commands and flags of other tools, such as patronictl, to a hint that names their equivalent.
var replacementHints = map[string]string{
	"pause": "use 'matriarch maintenance begin' to stop managing PostgreSQL, or 'matriarch config set " +
		"automatic_failover=false' to turn off only automatic failover",
	"resume": "use 'matriarch maintenance end', or 'matriarch config set automatic_failover=true'",
	"query":  "use 'matriarch psql' to run queries on the primary",

	"maintenance start": "use 'matriarch maintenance begin'",
	"maintenance on":    "use 'matriarch maintenance begin'",
	"maintenance stop":  "use 'matriarch maintenance end'",
	"maintenance off":   "use 'matriarch maintenance end'",

	"edit-config": "'matriarch config edit' edits PostgreSQL's parameters, " +
		"'matriarch config set' changes the cluster's settings",
	"show-config": "'matriarch config show' shows the cluster's settings",

	"switchover --leader":    "omit it; Matriarch switches over from the current primary",
	"switchover --scheduled": "use --at TIME",
	"restart --scheduled":    "use --at TIME",
}

// init installs the help printer, because urfave/cli has a single printer for the whole process.
func init() {
	cli.HelpPrinter = func(w io.Writer, template string, data any) {
		var b strings.Builder
		cli.HelpPrinterCustom(&b, template, data, nil)
		tty.Of(w).Help(strings.ReplaceAll(b.String(), " (default: false)", ""))
	}
}

// Run executes a command line, whose first word is the program's name, and returns the exit code.
func Run(ctx context.Context, f *cmdutil.Factory, args []string) int {
	return f.Execute(ctx, func(ctx context.Context) error {
		app := newApp(f)
		if n := len(args); n > 2 && args[n-1] == completionFlag {
			return app.RunContext(ctx, prepareCompletion(f, app, args[:n-2], args[n-2]))
		}
		if i := slices.Index(args, "--version"); i > 0 && len(parseCommandLine(app, args).levels) == 1 {
			args = slices.Concat(args[:i], []string{"version"}, args[i+1:])
		}
		// dropInvalidFlags modifies the app's flags, so it gets a second app, which is discarded.
		line := parseCommandLine(newApp(f), args)
		flagErrs, isAmbiguous := line.dropInvalidFlags()
		// The hook of the innermost command reports all errors of the command line together. The line is parsed again
		// to find that command in the app that runs.
		hook := &app.Before
		if named := parseCommandLine(app, args); len(named.levels) > 1 {
			hook = &named.command().Before
		}
		checkCommand := *hook
		*hook = func(c *cli.Context) error {
			err := checkCommand(c)
			flagErr := errlist.Join(append(flagErrs, checkFlagValues(c))...)
			if isAmbiguous {
				return flagErr
			}
			return errlist.Join(flagErr, err)
		}
		return app.RunContext(ctx, line.words())
	})
}

func newApp(f *cmdutil.Factory) *cli.App {
	app := &cli.App{
		Name: "matriarch", HelpName: "matriarch", Usage: "high availability for PostgreSQL and Citus",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "config", Aliases: []string{"c"}, Usage: "the node's configuration `FILE`",
				Value: defaultConfigFile, EnvVars: []string{"MATRIARCH_CONFIG"},
			},
			cmdutil.StringFlag("context", "connect with the login context `NAME` that 'matriarch login' saved"),
			&cli.StringFlag{
				Name: "output", Aliases: []string{"o"}, Usage: "print in this `FORMAT`: table, json or yaml",
				Value: "table",
			},
			&cli.StringFlag{
				Name: "color", Usage: "`WHEN` to highlight problems in color: auto, always or never",
				Value: "auto",
			},
		},
		Commands: slices.Concat(
			access.Commands(f), backup.Commands(f), citus.Commands(f), config.Commands(f), host.Commands(f),
			inspect.Commands(f), operate.Commands(f),
			[]*cli.Command{completionCommand(f), demoCommand(f), manpageCommand(f)},
		),
		Before: func(*cli.Context) error { return nil }, // Run wraps this hook if the line names no command.
		Action: func(c *cli.Context) error {
			if c.Args().First() != "" {
				return unknownCommandError(c)
			}
			c.App.Writer = f.Err
			if err := cli.ShowAppHelp(c); err != nil {
				return err
			}
			return cmdutil.Usagef("no command given")
		},
		OnUsageError: func(c *cli.Context, err error, _ bool) error {
			f.CommandPath = c.Command.HelpName
			return cmdutil.Usagef("%v", err)
		},
		ExitErrHandler: func(*cli.Context, error) {},
		HideVersion:    true, HideHelpCommand: true,
		Reader: f.In, Writer: f.Out, ErrWriter: f.Err,
	}
	slices.SortFunc(app.Commands, func(a, b *cli.Command) int { return strings.Compare(a.Name, b.Name) })
	for _, command := range app.Commands {
		prepareCommand(f, app, command.Name, command)
	}
	app.CustomAppHelpTemplate = appHelpTemplate(app)
	return app
}

// checkFlagValues checks the global flags, and the command's flags that have a check of their own.
func checkFlagValues(c *cli.Context) error {
	var errs []error
	if format := c.String("output"); !slices.Contains(outputFormats, format) {
		errs = append(errs, cmdutil.Usagef("output %q must be table, json or yaml", format))
	}
	if mode := c.String("color"); !slices.Contains(colorModes, mode) {
		errs = append(errs, cmdutil.Usagef("color %q must be auto, always or never", mode))
	}
	for _, flag := range c.Command.Flags {
		if checked, ok := flag.(cli.ActionableFlag); ok && c.IsSet(flag.Names()[0]) {
			errs = append(errs, checked.RunAction(c))
		}
	}
	return errlist.Join(errs...)
}

// prepareCommand adds the common flags and hooks to a command and its subcommands. The argument fullName includes the
// parent commands, as in "slots drop". Before the command's action runs, the hooks store the common flags in f, and
// check the required flags and the number of arguments.
func prepareCommand(f *cmdutil.Factory, app *cli.App, fullName string, command *cli.Command) {
	effectOf(fullName).Apply(command)
	command.OnUsageError, command.HideHelpCommand = app.OnUsageError, true
	var required []string
	for _, flag := range command.Flags {
		if s, ok := flag.(*cli.StringFlag); ok && s.Required {
			s.Required = false // urfave/cli's own check would print the whole help.
			required = append(required, s.Name)
		}
	}
	ownCheck := command.Before
	command.Before = func(c *cli.Context) error {
		f.Bind(c)
		if ownCheck != nil {
			if err := ownCheck(c); err != nil {
				return err
			}
		}
		var errs []error
		for _, name := range required {
			if !c.IsSet(name) {
				errs = append(errs, cmdutil.Usagef("--%s is missing", name))
			}
		}
		if len(command.Subcommands) == 0 {
			errs = append(errs, checkArguments(command.ArgsUsage, c.Args()))
		}
		return errlist.Join(errs...)
	}
	if len(command.Subcommands) == 0 {
		command.CustomHelpTemplate = cli.CommandHelpTemplate + globalHelp
	}
	if command.Action == nil {
		command.Action = requireSubcommand
	}
	for _, sub := range command.Subcommands {
		prepareCommand(f, app, fullName+" "+sub.Name, sub)
	}
}

// fixedArguments matches an ArgsUsage that is a list of names, such as "NAME ROLE" or "[NODE]".
var fixedArguments = regexp.MustCompile(`^(\[?[A-Z]+\]?( |$))*$`)

// checkArguments returns a usage error if the number of arguments does not match the placeholders in usage. A
// placeholder in brackets is optional. A command whose usage is more complex, such as "[NODE ...]", checks its
// arguments itself.
func checkArguments(usage string, args cli.Args) error {
	if !fixedArguments.MatchString(usage) {
		return nil
	}
	var errs []error
	names := strings.Fields(usage)
	for i := range max(len(names), args.Len()) {
		if i >= len(names) {
			errs = append(errs, cmdutil.Usagef("unexpected argument %q", args.Get(i)))
		} else if i >= args.Len() && !strings.HasPrefix(names[i], "[") {
			errs = append(errs, cmdutil.Usagef("%s is missing", names[i]))
		}
	}
	return errlist.Join(errs...)
}

// withDashes returns a flag's name as users type it.
func withDashes(name string) string {
	if len(name) == 1 {
		return "-" + name
	}
	return "--" + name
}

// requireSubcommand is the action of a command that only has subcommands. It returns a usage error for the missing or
// unknown subcommand.
func requireSubcommand(c *cli.Context) error {
	if c.Args().First() != "" {
		return unknownCommandError(c)
	}
	var names []string
	for _, sub := range c.Command.Subcommands {
		names = append(names, sub.Name)
	}
	return cmdutil.Usagef("a subcommand is required: %s", strings.Join(names, ", "))
}

// unknownCommandError returns the usage error for an unknown command or subcommand. The error suggests a command with a
// similar name. It never suggests a dangerous command, so that a typo cannot lead the user to one.
func unknownCommandError(c *cli.Context) error {
	name, known := c.Args().First(), c.Command.Subcommands
	parent := strings.TrimPrefix(c.Command.HelpName+" ", "matriarch ")
	if hint, ok := replacementHints[parent+name]; ok {
		return cmdutil.Usagef("unknown command %q:\nHINT: %s", name, hint)
	}
	for _, other := range known {
		if !other.Hidden && effectOf(parent+other.Name) != cmdutil.Dangerous &&
			strings.HasPrefix(other.Name, name[:1]) &&
			strings.Contains(cli.SuggestCommand(known, name), strconv.Quote(other.Name)) {
			return cmdutil.Usagef("unknown command %q (did you mean %s?)", name, other.Name)
		}
	}
	return cmp.Or(cmdutil.RefusePatroniFile(name), cmdutil.Usagef("unknown command %q", name))
}
