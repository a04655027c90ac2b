package sim

import (
	"sync"
	"time"

	"matriarch/test/harness/transporttest"
)

// slowLinkDelay is the one-way delay from which a link counts as faulty.
const slowLinkDelay = 100 * time.Millisecond

// network is a fake network that remembers which of its links are faulty.
type network struct {
	*transporttest.FakeNet
	cut, slow sync.Map // Both map a link to a boolean.
}

type link struct{ from, to string }

func (n *network) Cut(from, to string) {
	n.cut.Store(link{from, to}, true)
	n.FakeNet.Cut(from, to)
}

func (n *network) Heal(from, to string) {
	n.cut.Delete(link{from, to})
	n.FakeNet.Heal(from, to)
}

func (n *network) HealAll() {
	n.cut.Clear()
	n.FakeNet.HealAll()
}

func (n *network) SetDelay(from, to string, d time.Duration) {
	n.slow.Store(link{from, to}, d >= slowLinkDelay)
	n.FakeNet.SetDelay(from, to, d)
}

// connects reports whether the links between two machines work in both directions.
func (n *network) connects(a, b *machine) bool {
	for _, l := range []link{{a.host, b.host}, {b.host, a.host}, {a.pgHost, b.pgHost}, {b.pgHost, a.pgHost}} {
		_, isCut := n.cut.Load(l)
		delayed, _ := n.slow.Load(l)
		if isSlow, _ := delayed.(bool); a != b && (isCut || isSlow) {
			return false
		}
	}
	return true
}
