package cmdutil

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"os/user"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/doctor"
	"matriarch/internal/identity"
	"matriarch/internal/ops"
	"matriarch/internal/tty"
	"matriarch/transport"
)

// Factory provides everything that a command needs from outside. It serves one command line.
type Factory struct {
	In io.Reader
	// Out takes results, and Err everything else. Both escape control characters, which a node may have chosen.
	Out, Err io.Writer

	// Tests replace these dependencies.
	Now         func() time.Time
	OpenAsNode  func(config.Config) (Client, error)
	OpenAsUser  func(*UserContext) (Client, error)
	GatherFacts func(context.Context, doctor.Request) doctor.Facts

	// Bind sets these fields from the command line.
	Command     string // the last word of the command, as "create"
	CommandPath string // the whole command, as "matriarch token create"
	ConfigFile  string
	ContextName string
	Color       string
	Columns     []string
	AssumeYes   bool

	// Connect sets these fields.
	Client Client
	Ops    *ops.Runner

	format       string
	hasConfig    bool   // The user named the configuration file.
	usedContext  string // the context through which the cluster was opened; empty on a node
	stopSignals  context.CancelFunc
	onAccessLost context.CancelCauseFunc
}

// NewFactory returns a Factory that works on the real cluster and host.
func NewFactory(in io.Reader, out, errOut io.Writer) *Factory {
	return &Factory{
		In: in, Out: tty.Escaping(out), Err: tty.Escaping(errOut), Now: time.Now, CommandPath: "matriarch",
		OpenAsNode: func(cfg config.Config) (Client, error) { return admin.Open(cfg) },
		OpenAsUser: openAsUser, GatherFacts: doctor.Here,
	}
}

// Bind reads the name of the running command, and the flags that all commands treat alike.
func (f *Factory) Bind(c *cli.Context) {
	f.Command, f.CommandPath = c.Command.Name, c.Command.HelpName
	f.ConfigFile, f.hasConfig, f.ContextName = c.String("config"), c.IsSet("config"), c.String("context")
	f.format, f.Color, f.Columns, f.AssumeYes = c.String("output"), c.String("color"), parseColumns(c), c.Bool("yes")
}

// Execute runs a command, closes its client, prints its error and returns the exit code. It cancels the command's
// context when the user's access is revoked, because a command that polls ignores other errors.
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
	if _, ok := errors.AsType[usageError](err); ok {
		tty.Of(f.Err).Linef("matriarch: %v: see '%s --help'", err, f.CommandPath)
		return 2
	}
	tty.Of(f.Err).Linef("matriarch: %v", err)
	return 1
}

// ExitCode is the error of a command that has already printed why it failed.
type ExitCode int

// ErrReported ends a command with exit code 1 and no further message.
const ErrReported ExitCode = 1

// FailIf returns ErrReported if failed is true.
func FailIf(failed bool) error {
	if failed {
		return ErrReported
	}
	return nil
}

// Error implements error.
func (c ExitCode) Error() string { return fmt.Sprintf("exit code %d", int(c)) }

type usageError struct{ error }

// Usagef returns the error for a wrong command line. The program adds a pointer to the help, and exits with code 2.
func Usagef(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// LoadConfig reads the node's configuration file.
func (f *Factory) LoadConfig() (config.Config, error) { return identity.LoadConfig(f.ConfigFile) }

// RefuseArbiter returns an error on an arbiter, for a command that needs the CA's key or the passwords.
func (f *Factory) RefuseArbiter(cfg config.Config) error {
	if !cfg.Node.Arbiter {
		return nil
	}
	return fmt.Errorf("%s refused: this host is an arbiter, without a database and without the cluster's secrets: "+
		"run it on a host with a database", f.CommandPath)
}

// Confirm asks a question and returns an error unless the operator types word. Without a terminal it requires --yes.
func (f *Factory) Confirm(word, question string) error {
	if err := f.ask(word, question); err != nil {
		return unconfirmedError{fmt.Errorf("%s: %w", f.Command, err)}
	}
	return nil
}

type unconfirmedError struct{ error }

func (f *Factory) ask(word, question string) error {
	if f.AssumeYes {
		return nil
	}
	if in, ok := f.In.(*os.File); ok && !term.IsTerminal(int(in.Fd())) {
		return errors.New("not confirmed: give --yes when there is no terminal to ask")
	}
	if f.usedContext != "" {
		question = "Context " + f.usedContext + ": " + question
	}
	tty.Of(f.Err).Linef("%s", question)
	fmt.Fprintf(f.Err, "Type %q to go on: ", word)
	line, err := bufio.NewReader(f.In).ReadString('\n')
	if err != nil && err != io.EOF {
		return fmt.Errorf("read the confirmation: %w", err)
	}
	if strings.TrimSpace(line) != word {
		return errors.New("not confirmed, nothing was changed")
	}
	return nil
}

// Operator returns the caller's account, which the cluster's history records as the author of a change.
func Operator() fsm.Author {
	name := "an unknown user"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, _ := os.Hostname() // The host is optional.
	return fsm.Author{Kind: fsm.AuthorAccount, Name: name, Host: host}
}

// CancelOnInterrupt returns a context that Ctrl-C and SIGTERM cancel. From then on they do not end the process, so the
// command can say what continues without it.
func (f *Factory) CancelOnInterrupt(ctx context.Context) context.Context {
	ctx, f.stopSignals = signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	return ctx
}
