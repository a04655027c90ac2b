package httpport

import (
	"context"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"

	"matriarch/internal/api/rest"
	"matriarch/internal/util/poll"
)

// The agent reloads its configuration by executing itself again. The listening socket stays open meanwhile, so the
// kernel queues new connections, and a health check is answered late instead of failing.

// These environment variables give the next program the socket's descriptor, and the api.listen that it is bound to.
const (
	socketVariable  = "MATRIARCH_HTTP_SOCKET"
	addressVariable = "MATRIARCH_HTTP_ADDRESS"
)

const (
	drainTimeout = 250 * time.Millisecond // for the requests that are being answered
	roleTimeout  = 3 * time.Second        // for the next agent to find its server
)

// Suspend stops accepting connections, but keeps the socket for ExportSocket. It waits briefly for running requests.
func (p *Port) Suspend(ctx context.Context) {
	p.mu.Lock()
	if l, isBound := p.listener.(*net.TCPListener); isBound {
		p.suspended, _ = l.File() // After an error, the next program binds the port again.
	}
	p.mu.Unlock()
	p.Unbind()
	_ = poll.Within(ctx, drainTimeout, func(context.Context) (bool, error) { return !p.api.HasConnections(), nil })
}

// ExportSocket lets a suspended socket survive execve, and returns the environment variables that InheritSocket needs.
// No child process may be started afterwards.
func (p *Port) ExportSocket() []string {
	descriptor, err := syscall.Dup(int(p.suspended.Fd())) // The descriptor of a nil file is invalid.
	if err != nil {
		return nil
	}
	return []string{socketVariable + "=" + strconv.Itoa(descriptor), addressVariable + "=" + p.Env.Config.API.Listen}
}

// InheritSocket returns the socket that the former program has exported, or nil if there is none for address. It must
// be called before any child process is started.
func InheritSocket(address string) net.Listener {
	descriptor, err := strconv.Atoi(os.Getenv(socketVariable))
	hasSameAddress := os.Getenv(addressVariable) == address
	_, _ = os.Unsetenv(socketVariable), os.Unsetenv(addressVariable)
	if err != nil {
		return nil
	}
	socket := os.NewFile(uintptr(descriptor), address)
	defer socket.Close()
	if !hasSameAddress {
		return nil
	}
	l, _ := net.FileListener(socket) // After an error, the port is bound again.
	return l
}

// Resume binds the port to the result of InheritSocket. It must be called before Start.
func (p *Port) Resume(l net.Listener) {
	p.listener = l
	p.isResumed = l != nil
}

// awaitRole waits until the health checks can answer as they did before the reload.
func (p *Port) awaitRole(ctx context.Context) {
	_ = poll.Within(ctx, roleTimeout, func(ctx context.Context) (bool, error) {
		return rest.KnowsRole(p.source.Status(ctx)), nil
	})
}
