package doctor

import (
	"context"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"matriarch/internal/account"
	"matriarch/internal/limit"
)

// Machine is how the host is looked at, as far as tests put another in its place.
type Machine interface {
	// ReadFile reads a file of /proc or /sys.
	ReadFile(path string) ([]byte, error)
	// ReadFileAs reads a file with the rights of a user.
	ReadFileAs(user, path string) ([]byte, error)
	// Output runs a program, as that user if one is given and we may, and returns its standard output.
	Output(ctx context.Context, as, program string, args ...string) (string, error)
	// Lookup finds the addresses of a name.
	Lookup(ctx context.Context, name string) ([]string, error)
	// Dial opens and closes a connection.
	Dial(ctx context.Context, network, addr string) error
	// Listen opens and closes a port.
	Listen(addr string) error
}

// Local is this host.
type Local struct{}

const commandLimit = 5 * time.Second

const maxFileSize = 64 << 20 // bytes

// ReadFile reads a file of the kernel.
func (Local) ReadFile(path string) ([]byte, error) { return os.ReadFile(path) }

// ReadFileAs reads a regular file of at most 64 MB.
func (Local) ReadFileAs(user, path string) ([]byte, error) {
	as, err := account.LookupName(user)
	if err != nil {
		return nil, err
	}
	return as.ReadFile(path, maxFileSize)
}

// Output waits five seconds at most.
func (Local) Output(ctx context.Context, as, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = "/"
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	if as != "" && os.Getuid() == 0 {
		a, err := account.LookupName(as)
		if err != nil {
			return "", err
		}
		cmd.Env = append(a.Environment(), "LC_ALL=C")
		cmd.SysProcAttr = a.ProcessAttributes()
	}
	out, err := limit.CommandOutput(cmd, 16)
	return strings.TrimSpace(string(out)), err
}

// Lookup asks as every program on the host would.
func (Local) Lookup(ctx context.Context, name string) ([]string, error) {
	return net.DefaultResolver.LookupHost(ctx, name)
}

// Dial connects.
func (Local) Dial(ctx context.Context, network, addr string) error {
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return err
	}
	return c.Close()
}

// Listen listens for a moment.
func (Local) Listen(addr string) error {
	l, err := net.Listen("tcp", addr) //nolint:noctx // a look whether the port is free
	if err != nil {
		return err
	}
	return l.Close()
}
