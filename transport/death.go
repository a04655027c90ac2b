package transport

import (
	"errors"
	"io"
	"net"
	"time"
)

// FindDeath returns when a process of the given node last died while it was connected to this port, or the zero time.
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

// finWatcher is the connection below TLS, which is not read after the peer's closing alert. It calls onFIN if the peer
// has sent data since onFIN was set, and has then closed the connection without that alert.
type finWatcher struct {
	net.Conn
	onFIN   func()
	wasUsed bool // A client that gives up before it has read the welcome sends no alert either.
}

func (w *finWatcher) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	w.wasUsed = w.wasUsed || n > 0 && w.onFIN != nil
	if w.wasUsed && errors.Is(err, io.EOF) {
		w.onFIN()
	}
	return n, err
}
