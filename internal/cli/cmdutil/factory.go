package cmdutil

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"os/user"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/local/statedir"
	"matriarch/internal/node/container"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/tty"
	"matriarch/internal/util/usage"
	"matriarch/transport"
)

// Factory provides the dependencies of a command: the standard streams, the global flags, the clock and the connection
// to the cluster. One Factory serves one invocation of the program.
type Factory struct {
	In io.Reader
	// Out receives results, and Err everything else. Both escape control characters, because printed text may come from
	// a compromised node.
	Out, Err io.Writer

	// Tests replace these dependencies.
	Now          func() time.Time
	OpenAsNode   func(config.Config) (Client, error)
	OpenAsUser   func(*UserContext) (Client, error)
	GatherFacts  func(context.Context, doctor.Request) doctor.Facts
	SyslogSocket string

	// Bind sets these fields from the command line.
	Command     string // the command without the program's name, such as "token create"
	CommandPath string // the whole command, such as "matriarch token create"
	ConfigFile  string
	ContextName string
	Color       string
	Columns     []string
	AssumeYes   bool
	DryRun      bool

	// Connect sets these fields.
	Client Client
	Ops    *ops.Runner

	format       string
	hasConfig    bool   // The user named the configuration file.
	usedContext  string // the login context that the client uses; empty on a node
	stopSignals  context.CancelFunc
	onAccessLost context.CancelCauseFunc
}

// NewFactory returns a Factory that works on the real cluster and host.
func NewFactory(in io.Reader, out, errOut io.Writer) *Factory {
	return &Factory{
		In: in, Out: tty.Escaping(out), Err: tty.Escaping(errOut), Now: time.Now, CommandPath: "matriarch",
		OpenAsNode: func(cfg config.Config) (Client, error) { return admin.Open(cfg) },
		OpenAsUser: openAsUser, GatherFacts: doctor.GatherLocal, SyslogSocket: "/dev/log",
	}
}

// Bind stores the name of the running command and the values of the common flags, such as --config and --output, in f.
func (f *Factory) Bind(c *cli.Context) {
	f.Command, f.CommandPath = commandName(c), c.Command.HelpName
	f.ConfigFile = c.String("config")
	f.hasConfig = c.IsSet("config")
	f.ContextName = c.String("context")
	f.format = c.String("output")
	f.Color = c.String("color")
	f.Columns = parseColumns(c)
	f.AssumeYes = c.Bool("yes")
	f.DryRun = c.Bool("dry-run")
}

// commandName returns the name of the running command without the program's name, such as "token create".
func commandName(c *cli.Context) string { return strings.TrimPrefix(c.Command.HelpName, "matriarch ") }

// Execute runs a command, closes its client, prints its error and returns the exit code. If the user's access to the
// cluster is revoked meanwhile, Execute cancels the command's context. This is needed because commands that poll ignore
// failed requests, and would never stop.
func (f *Factory) Execute(ctx context.Context, command func(context.Context) error) int {
	ctx, f.onAccessLost = context.WithCancelCause(ctx)
	defer f.onAccessLost(nil)
	err := command(ctx)
	if f.stopSignals != nil {
		f.stopSignals()
	}
	if f.Client != nil {
		f.Client.Close()
	}
	if lost, ok := errors.AsType[*transport.Error](context.Cause(ctx)); ok && !errors.Is(err, lost) {
		err = errors.Join(err, lost)
	}
	if err == nil {
		return 0
	}
	if code, ok := errors.AsType[ExitCode](err); ok {
		return int(code)
	}
	if _, ok := errors.AsType[usage.Error](err); ok {
		f.printError(message.Errorf("%w:\nHINT: see '%s --help'", err, f.CommandPath))
		return 2
	}
	if f.hasConfig {
		err = cmp.Or(RefusePatroniFile(f.ConfigFile), err)
	}
	f.printError(err)
	return 1
}

func (f *Factory) printError(err error) {
	tty.Of(f.Err).Linef("matriarch: %s", message.ErrorLines(err))
}

// patroniScope matches the key that every configuration file of Patroni has, and none of Matriarch.
var patroniScope = regexp.MustCompile(`(?m)^scope:`)

// RefusePatroniFile returns an error if a file is Patroni's configuration, and nil otherwise.
func RefusePatroniFile(file string) error {
	self, _ := osuser.Current() // The file is optional, like the account.
	if content, _ := self.ReadFile(file, 1<<20); !patroniScope.Match(content) {
		return nil
	}
	return message.Errorf("%s is a configuration file of Patroni:"+
		"\nHINT: to take over its cluster, run 'matriarch takeover check %[1]s'; Matriarch's own file is written by "+
		"'matriarch bootstrap' or 'matriarch join'", file)
}

// ExitCode is an error that makes the program exit with the given code and print nothing. A command returns it after it
// has printed the reason itself.
type ExitCode int

// ErrReported ends a command with exit code 1 and no further message.
const ErrReported ExitCode = 1

// FailIf returns ErrReported, which exits with code 1 and no message, if failed is true. Otherwise it returns nil.
func FailIf(failed bool) error {
	if failed {
		return ErrReported
	}
	return nil
}

// Error implements error.
func (c ExitCode) Error() string { return fmt.Sprintf("exit code %d", int(c)) }

// Usagef returns the error for a wrong command line. The program adds a pointer to the help, and exits with code 2.
func Usagef(format string, args ...any) error { return usage.Errorf(format, args...) }

// errNotNode means that the configuration file is still the one that the Linux packages install.
var errNotNode = errors.New("this host is not a node")

// LoadConfig reads the node's configuration file.
func (f *Factory) LoadConfig() (config.Config, error) {
	cfg, err := statedir.LoadConfig(f.ConfigFile)
	if errors.Is(err, os.ErrNotExist) && f.ConfigFile == container.ImageVolume.ConfigFile() {
		// The usual advice, to bootstrap or join, could create a second cluster.
		return cfg, message.Errorf("this container has not joined its cluster yet:\nDETAIL: %s: %w;"+
			"\nHINT: see the container's log", f.ConfigFile, os.ErrNotExist)
	}
	if ops.IsError[*config.InvalidError](err) {
		if isUnconfigured, _ := config.IsUnconfigured(f.ConfigFile); isUnconfigured {
			return cfg, message.Errorf("%w:\nDETAIL: %s has no settings;"+
				"\nHINT: run 'matriarch bootstrap' or 'matriarch join', or connect to a cluster with 'matriarch login'",
				errNotNode, f.ConfigFile)
		}
	}
	return cfg, err
}

// RefuseArbiter returns an error if cfg is the configuration of an arbiter. Commands that need the CA's key or the
// passwords call it, because an arbiter has neither.
func (f *Factory) RefuseArbiter(cfg config.Config) error {
	if !cfg.Node.Arbiter {
		return nil
	}
	return message.Errorf("%s refused: this host is an arbiter, which has neither PostgreSQL nor the cluster's "+
		"secrets:\nHINT: run the command on a database node", f.Command)
}

// Confirm returns nil if the command may go on to make its change: the operator has typed expectedAnswer in reply to
// the question, or has given --yes. The question is printed in either case, because it has the plan and its warnings.
// Without --yes, Confirm fails if standard input is not a terminal.
//
// A dry run never goes on. Confirm then prints the question as the description of the change, and returns
// exitAfterDryRun.
func (f *Factory) Confirm(expectedAnswer, question string) error {
	if f.DryRun {
		return f.endDryRun(question)
	}
	if err := f.promptOperator(expectedAnswer, question); err != nil {
		return unconfirmedError{fmt.Errorf("%s: %w", f.Command, err)}
	}
	return nil
}

type unconfirmedError struct{ error }

func (f *Factory) promptOperator(expectedAnswer, question string) error {
	if f.usedContext != "" {
		question = "Context " + f.usedContext + ": " + question
	}
	tty.Of(f.Err).Linef("%s", question)
	if f.AssumeYes {
		return nil
	}
	if in, ok := f.In.(*os.File); ok && !term.IsTerminal(int(in.Fd())) {
		return message.Errorf("not confirmed: standard input is not a terminal;" +
			"\nHINT: use --yes to skip the confirmation")
	}
	fmt.Fprintf(f.Err, "Type %q to confirm: ", expectedAnswer)
	line, err := bufio.NewReader(f.In).ReadString('\n')
	if err != nil && err != io.EOF {
		return fmt.Errorf("could not read the confirmation: %w", err)
	}
	if strings.TrimSpace(line) != expectedAnswer {
		return errors.New("not confirmed, nothing was changed")
	}
	return nil
}

// Operator returns the operating system account and the host name of the caller. The cluster's history records them as
// the author of a change.
func Operator() fsm.Author {
	name := "an unknown user"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, _ := os.Hostname() // The host is optional.
	return fsm.Author{Kind: fsm.AuthorAccount, Name: name, Host: host}
}

// CancelOnInterrupt returns a context that Ctrl-C and SIGTERM cancel. After the call, these signals no longer end the
// process. The command can therefore report which work continues in the cluster before it exits.
func (f *Factory) CancelOnInterrupt(ctx context.Context) context.Context {
	ctx, f.stopSignals = signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	return ctx
}
