package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"time"
)

// FindDeath returns when the agent of the given node last died while it was connected to this port, or the zero time.
//
// A running process ends a TLS connection with an alert. Only the kernel that cleans up after a process ends it with a
// bare FIN. A firewall can imitate a closed port or a reset, but not that.
func (m *Mux) FindDeath(nodeID string) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.deaths[nodeID]
}

func (m *Mux) recordDeath(nodeID string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deaths[nodeID] = time.Now()
}

// WatchCaller makes FindDeath consider the connection of the RPC that is being handled. The caller must be a node's
// agent, because other programs, such as the command line, use the node's certificate too. Raft's connections always
// count.
func WatchCaller(ctx context.Context) {
	if c, ok := connOf(ctx).(*conn); ok {
		c.watcher.isAgent.Store(true)
	}
}

// finWatcher is the connection below TLS, which is not read after the peer's closing alert. It calls onDeath if an
// agent closes the connection without that alert.
type finWatcher struct {
	net.Conn
	onDeath func()
	isAgent atomic.Bool
	// isRaft makes the first data set isAgent. A client that gives up during the handshake sends no alert either.
	isRaft bool
}

func (w *finWatcher) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if n > 0 && w.isRaft {
		w.isAgent.Store(true)
	}
	if errors.Is(err, io.EOF) && w.isAgent.Load() {
		w.onDeath()
	}
	return n, err
}
