package doctor

import (
	"cmp"
	"context"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/osuser"
)

// Machine provides the operating system calls with which Gather probes a host. Tests replace it with a fake.
type Machine interface {
	// ValidateConfig checks the configuration as 'matriarch config validate' does.
	ValidateConfig(ctx context.Context, q Request) preflight.Result
	// ReadFile reads a file in /proc or /sys.
	ReadFile(path string) ([]byte, error)
	// ReadFileAs reads a file with the permissions of the named user.
	ReadFileAs(user, path string) ([]byte, error)
	// Output runs a program and returns its standard output. If user is not empty and this process runs as root, the
	// program runs as that user.
	Output(ctx context.Context, user, program string, args ...string) (string, error)
	// Lookup resolves a host name to its IP addresses.
	Lookup(ctx context.Context, name string) ([]string, error)
	// Dial tests whether addr accepts connections, by opening a connection and closing it.
	Dial(ctx context.Context, network, addr string) error
	// Listen tests whether a TCP address is free, by listening on it and closing the listener.
	Listen(addr string) error
}

// Local implements Machine for the host on which this process runs.
type Local struct{}

const commandTimeout = 5 * time.Second

const maxFileSize = 64 << 20 // bytes

// ValidateConfig checks the configuration as 'matriarch config validate' does. On a host that is not a node yet, it
// makes the checks of bootstrap and join.
func (Local) ValidateConfig(ctx context.Context, q Request) preflight.Result {
	cfg, err := q.Config, q.ConfigErr
	isNewNode := err == nil && !statedir.Dir(cfg.StateDir).Exists()
	o := preflight.Options{IsNewNode: isNewNode, MayBeElsewhere: !isNewNode, CallerChecksPorts: true}
	if q.IsInAgent { // The file may have changed since the agent read it.
		o.Running = &q.Config
		err = osuser.WithOwnRights(func() (err error) {
			cfg, err = statedir.LoadConfig(q.ConfigFile)
			return err
		})
	}
	if err != nil {
		return preflight.CheckRemainingKeys(ctx, err, o)
	}
	o.IgnoresFixedKeys = cfg.Node.Name == ""
	// The default configuration omits these two values, which bootstrap and join choose.
	cfg.Node.Name = cmp.Or(cfg.Node.Name, "unused")
	cfg.PostgreSQL.Advertise = cmp.Or(cfg.PostgreSQL.Advertise, "localhost:5432")
	return preflight.Check(ctx, cfg, o)
}

// ReadFile reads a file in /proc or /sys.
func (Local) ReadFile(path string) ([]byte, error) { return os.ReadFile(path) }

// ReadFileAs reads a regular file of at most 64 MB with the permissions of the named user.
func (Local) ReadFileAs(user, path string) ([]byte, error) {
	as, err := osuser.LookupName(user)
	if err != nil {
		return nil, err
	}
	return as.ReadFile(path, maxFileSize)
}

// Output runs a program for at most five seconds, and returns its trimmed standard output. If user is not empty and
// this process runs as root, the program runs as that user.
func (Local) Output(ctx context.Context, user, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = "/"
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	if user != "" && os.Getuid() == 0 {
		a, err := osuser.LookupName(user)
		if err != nil {
			return "", err
		}
		cmd.Env = append(a.Environment(), "LC_ALL=C")
		cmd.SysProcAttr = a.ProcessAttributes()
	}
	out, err := limit.CommandOutput(cmd, 16)
	return strings.TrimSpace(string(out)), err
}

// Lookup resolves a host name with the system's default resolver.
func (Local) Lookup(ctx context.Context, name string) ([]string, error) {
	return net.DefaultResolver.LookupHost(ctx, name)
}

// Dial tests whether addr accepts connections, by opening a connection and closing it.
func (Local) Dial(ctx context.Context, network, addr string) error {
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return err
	}
	return c.Close()
}

// Listen tests whether a TCP address is free, by listening on it and closing the listener.
func (Local) Listen(addr string) error {
	l, err := net.Listen("tcp", addr) //nolint:noctx // only tests whether the port is free
	if err != nil {
		return err
	}
	return l.Close()
}
