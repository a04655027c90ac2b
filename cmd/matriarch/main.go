package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/doctor"
	"matriarch/internal/identity"
	"matriarch/internal/tty"
	"matriarch/internal/view"
	"matriarch/rpc"
	"matriarch/transport"
)

const defaultConfig = "/etc/matriarch/matriarch.yml"

func main() {
	os.Exit(run(context.Background(), os.Args, os.Stdin, os.Stdout, os.Stderr))
}

// run is the whole program but for the process around it; it returns the exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	p := &program{in: stdin, out: stdout, err: stderr, open: openCluster, enter: openContext, now: time.Now, gather: doctor.Here}
	return p.run(ctx, args)
}

// cluster is how verbs reach the nodes.
type cluster interface {
	Self() identity.Identity
	Status(ctx context.Context) (view.Status, error)
	StatusOf(ctx context.Context, n fsm.Node) (view.Status, error)
	Cluster(ctx context.Context) (view.Status, error)
	Submit(ctx context.Context, r fsm.Command) (fsm.Result, error)
	rpc.Sender
	Close()
}

func openCluster(cfg config.Config) (cluster, error) { return admin.Open(cfg) }

// program is one run of the command line.
type program struct {
	in       io.Reader
	out, err io.Writer
	open     func(config.Config) (cluster, error) // as a node
	enter    func(*access) (cluster, error)       // as a user
	context  string                               // by which this run entered; empty: as a node
	now      func() time.Time
	gather   func(context.Context, doctor.Request) doctor.Facts // looks at this host
}

func (p *program) run(ctx context.Context, args []string) int {
	app := p.app()
	args, err := arrange(app, args)
	if err == nil {
		err = app.RunContext(ctx, args)
	}
	if err == nil {
		return 0
	}
	if code, ok := errors.AsType[exitCode](err); ok {
		return int(code)
	}
	if _, ok := errors.AsType[misuse](err); ok {
		tty.Of(p.err).Linef("matriarch: %v", err)
		return 2
	}
	if !errors.Is(err, errSaid) {
		tty.Of(p.err).Linef("matriarch: %s", localTimes(err.Error()))
	}
	return 1
}

// misuse says that the command line was wrong.
type misuse struct{ error }

// usageError makes an error that ends the program with exit code 2.
func usageError(format string, args ...any) error { return misuse{fmt.Errorf(format, args...)} }

// usagef is a usageError that names the help to read.
func usagef(c *cli.Context, format string, args ...any) error {
	return usageError("%s: see '%s --help'", fmt.Sprintf(format, args...), helpName(c))
}

func helpName(c *cli.Context) string {
	if c.Command != nil && c.Command.HelpName != "" {
		return c.Command.HelpName
	}
	return "matriarch"
}

// exitCode ends a verb that another program called, and that has said what there is to say.
type exitCode int

func (c exitCode) Error() string { return fmt.Sprintf("exit code %d", int(c)) }

// errSaid ends a verb that has failed and has said so already.
var errSaid = errors.New("failed")

func (p *program) app() *cli.App {
	app := &cli.App{
		Name:  "matriarch",
		Usage: "keeps a PostgreSQL and Citus cluster alive",
		Flags: []cli.Flag{
			configFlag(),
			&cli.StringFlag{Name: "context", Usage: "work as a user on the cluster that 'matriarch login' saved as `NAME`"},
			&cli.StringFlag{Name: "output", Aliases: []string{"o"}, Usage: "print as table, json or yaml", Value: "table"},
			&cli.StringFlag{Name: "color", Usage: "`WHEN` to colour troubles: auto, always or never", Value: "auto"},
		},
		Commands: []*cli.Command{
			namesVerb(), bootstrapVerb(), joinVerb(), runVerb(), stopVerb(), sentinelVerb(), walVerb(), recoverVerb(), p.uninstallVerb(),
			p.listVerb(), p.topologyVerb(), p.dsnVerb(), p.psqlVerb(), p.reloadVerb(), p.statusVerb(), p.explainVerb(), p.historyVerb(), p.tokenVerb(), p.leaveVerb(), p.removeVerb(), p.failoverVerb(), p.switchoverVerb(), p.restartVerb(), p.maintenanceVerb(), p.reinitVerb(), p.transferVerb(),
			p.citusVerb(), p.slotsVerb(), p.backupVerb(), p.restoreVerb(), p.certificatesVerb(), p.caVerb(), p.passwordVerb(),
			p.configVerb(), p.demoVerb(), p.doctorVerb(), p.supportVerb(), p.completionVerb(), p.manpagesVerb(), p.versionVerb(), p.upgradeVerb(), p.snapshotVerb(),
			runbookVerb(), p.userVerb(), p.loginVerb(), p.contextVerb(), p.uiVerb(),
		},
		Action:         p.noVerb,
		Before:         checkGlobal,
		OnUsageError:   wrongUsage,
		ExitErrHandler: func(*cli.Context, error) {},
		HideVersion:    true, HideHelpCommand: true,
		Reader: p.in, Writer: tty.Escaping(p.out), ErrWriter: tty.Escaping(p.err),
	}
	slices.SortFunc(app.Commands, func(a, b *cli.Command) int { return strings.Compare(a.Name, b.Name) })
	for _, c := range app.Commands {
		if c.Category == "" {
			c.Category = "Make and run nodes"
		}
	}
	strict(app.Commands, app.Flags, "")
	return app
}

func configFlag() cli.Flag {
	return &cli.StringFlag{Name: "config", Usage: "the node's configuration `FILE`", Value: defaultConfig, EnvVars: []string{"MATRIARCH_CONFIG"}}
}

// strict makes every verb refuse what it does not know, and tells about the global options in its help. A verb's own flag must not hide a
// global one: given before the verb, it would be lost.
func strict(commands []*cli.Command, global []cli.Flag, parent string) {
	for _, c := range commands {
		c.OnUsageError, c.HideHelpCommand = wrongUsage, true
		if parent != "" {
			c.HelpName = parent + " " + c.Name
		}
		c.Flags = slices.DeleteFunc(c.Flags, func(f cli.Flag) bool {
			return slices.ContainsFunc(global, func(g cli.Flag) bool { return g.Names()[0] == f.Names()[0] })
		})
		c.Before = required(c.Flags)
		if len(c.Subcommands) == 0 {
			c.CustomHelpTemplate = cli.CommandHelpTemplate + globalHelp
			continue
		}
		strict(c.Subcommands, global, "matriarch "+c.Name)
		if c.Action == nil {
			c.Action = noSubcommand
		}
	}
}

// required takes over the check of required flags from the library, which would print the whole help.
func required(flags []cli.Flag) cli.BeforeFunc {
	var names []string
	for _, f := range flags {
		if s, ok := f.(*cli.StringFlag); ok && s.Required {
			s.Required = false
			names = append(names, s.Name)
		}
	}
	return func(c *cli.Context) error {
		for _, name := range names {
			if !c.IsSet(name) {
				return usagef(c, "--%s is missing", name)
			}
		}
		return nil
	}
}

const globalHelp = `
GLOBAL OPTIONS:
   --config FILE             the node's configuration (default: "` + defaultConfig + `") [$MATRIARCH_CONFIG]
   --context NAME            work as a user on a cluster that 'matriarch login' saved
   --output table|json|yaml  how to print the result (default: "table")
   --color WHEN              colour troubles: auto, always or never (default: "auto")
`

func wrongUsage(c *cli.Context, err error, _ bool) error {
	if name, ok := strings.CutPrefix(err.Error(), "flag provided but not defined: -"); ok {
		return usagef(c, "unknown flag %s", dashed(name))
	}
	return usagef(c, "%v", err)
}

// dashed writes a flag as people type it.
func dashed(name string) string {
	if len(name) == 1 {
		return "-" + name
	}
	return "--" + name
}

func (p *program) noVerb(c *cli.Context) error {
	if name := c.Args().First(); name != "" {
		if hint, ok := elsewhere[name]; ok {
			return usagef(c, "unknown command %q (%s)", name, hint)
		}
		return unknownVerb(c, c.App.Commands, name)
	}
	c.App.Writer = p.err
	if err := cli.ShowAppHelp(c); err != nil {
		return err
	}
	return usagef(c, "no command given")
}

func noSubcommand(c *cli.Context) error {
	if name := c.Args().First(); name != "" {
		if hint, ok := elsewhere[c.Command.Name+" "+name]; ok {
			return usagef(c, "unknown command %q (%s)", name, hint)
		}
		return unknownVerb(c, c.Command.Subcommands, name)
	}
	names := make([]string, 0, len(c.Command.Subcommands))
	for _, s := range c.Command.Subcommands {
		names = append(names, s.Name)
	}
	return usagef(c, "say which: %s", strings.Join(names, ", "))
}

// lasting are the verbs that take away what does not come back by another verb. Whoever mistypes is never led to one of them.
var lasting = map[string]bool{
	"remove": true, "leave": true, "recover": true, "reinit": true, "failover": true, // of the cluster
	"begin": true, "end": true, // of maintenance
	"remove-group": true, "drop": true, "reset": true, "revoke": true, "restore": true, "rotate": true, "finish": true, "down": true, "uninstall": true, // of one thing
}

// Verbs that people know from elsewhere, as patronictl's, and that are called something else here.
var elsewhere = map[string]string{
	"pause":  "'matriarch maintenance begin' leaves PostgreSQL alone, 'matriarch config set --group N automatic_failover=false' only keeps the primary where it is",
	"resume": "'matriarch maintenance end', or 'matriarch config set --group N automatic_failover=true'",
	"query":  "'matriarch psql' opens psql on a group's primary",

	"maintenance start": "'matriarch maintenance begin'",
	"maintenance on":    "'matriarch maintenance begin'",
	"maintenance stop":  "'matriarch maintenance end'",
	"maintenance off":   "'matriarch maintenance end'",

	"edit-config": "'matriarch config edit' edits PostgreSQL's parameters, 'matriarch config set' changes the cluster's settings",
	"show-config": "'matriarch config show' shows the cluster's settings",
}

func unknownVerb(c *cli.Context, among []*cli.Command, name string) error {
	for _, other := range among {
		if !other.Hidden && !lasting[other.Name] && strings.HasPrefix(other.Name, name[:1]) && strings.Contains(cli.SuggestCommand(among, name), strconv.Quote(other.Name)) {
			return usagef(c, "unknown command %q (did you mean %s?)", name, other.Name)
		}
	}
	return usagef(c, "unknown command %q", name)
}

// arguments checks how many there are; names describe them, those in brackets may be missing.
func arguments(c *cli.Context, names ...string) ([]string, error) {
	for i, name := range names {
		if i >= c.NArg() && !strings.HasPrefix(name, "[") {
			return nil, usagef(c, "%s is missing", name)
		}
	}
	if c.NArg() > len(names) {
		return nil, usagef(c, "unexpected argument %q", c.Args().Get(len(names)))
	}
	return c.Args().Slice(), nil
}

// loadConfig reads the node's configuration as --config names it.
func loadConfig(c *cli.Context) (config.Config, error) {
	return identity.LoadConfig(c.String("config"))
}

// on opens the cluster, and closes it after do.
func (p *program) on(c *cli.Context, do func(cluster) error) error {
	cl, err := p.connect(c)
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, end := context.WithCancelCause(c.Context)
	defer end(nil)
	c.Context = ctx
	err = do(visitor{cl, end})
	if lost, ok := errors.AsType[*transport.Error](context.Cause(ctx)); ok && !errors.Is(err, lost) {
		return errors.Join(err, lost)
	}
	return err
}

// visitor ends a verb that waits for something when whoever runs it has lost the access: while it waits, other errors may pass.
type visitor struct {
	cluster

	end context.CancelCauseFunc
}

func (v visitor) Cluster(ctx context.Context) (view.Status, error) {
	st, err := v.cluster.Cluster(ctx)
	return st, v.heed(err)
}

func (v visitor) StatusOf(ctx context.Context, n fsm.Node) (view.Status, error) {
	st, err := v.cluster.StatusOf(ctx, n)
	return st, v.heed(err)
}

func (v visitor) heed(err error) error {
	if said, ok := errors.AsType[*transport.Error](err); ok && said.Code == transport.CodeNoAccess {
		v.end(said)
	}
	return err
}

// onCluster is on for verbs that begin with the leader's picture of the cluster.
func (p *program) onCluster(c *cli.Context, do func(cluster, view.Status) error) error {
	return p.on(c, func(cl cluster) error {
		st, err := cl.Cluster(c.Context)
		if err != nil {
			return err
		}
		return do(cl, st)
	})
}

// connect opens the cluster that this host belongs to, or that of a context.
func (p *program) connect(c *cli.Context) (cluster, error) {
	at, err := p.place(c)
	if err != nil {
		return nil, err
	}
	return p.openAt(at)
}
