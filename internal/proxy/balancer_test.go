package proxy

import (
	"fmt"
	"io"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
)

// TestBalancerProperties checks under random changes that an assignment lasts exactly as long as its target is listed,
// and that a new session goes to the target with the fewest sessions that is not draining.
func TestBalancerProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := newBalancer()
		var listed []Target
		held := map[*assignment]bool{}
		load := func(p targetKey) (n int) {
			for s := range held {
				if s.key() == p {
					n++
				}
			}
			return n
		}
		t.Repeat(map[string]func(*rapid.T){
			"update": func(t *rapid.T) {
				listed = nil
				for node := range 3 {
					if rapid.Bool().Draw(t, "listed") {
						listed = append(listed, Target{
							Node:     fsm.NodeID(strconv.Itoa(node)),
							Epoch:    fsm.Epoch{N: rapid.Uint64Range(1, 3).Draw(t, "epoch")},
							Draining: rapid.Bool().Draw(t, "draining"),
						})
					}
				}
				r.mu.Lock()
				changed := r.changed
				r.mu.Unlock()
				before := fmt.Sprint(r.listTargets())
				r.setTargets(listed)
				select {
				case <-changed:
				default:
					if before != fmt.Sprint(r.listTargets()) {
						t.Fatal("the change was not signaled")
					}
				}
				for s := range held {
					if s.ctx.Err() != nil {
						delete(held, s)
					}
				}
			},
			"assign": func(t *rapid.T) {
				s, changed := r.assign(t.Context(), nil)
				if s == nil {
					for _, l := range listed {
						if !l.Draining {
							t.Fatalf("%+v was not offered", l)
						}
					}
					if changed == nil {
						t.Fatal("assign returned neither a target nor a channel")
					}
					return
				}
				for _, l := range listed {
					if !l.Draining && load(l.key()) < load(s.key()) {
						t.Fatalf("%+v has fewer sessions than %+v", l, s.Target)
					}
				}
				held[s] = true
			},
			"release": func(*rapid.T) {
				for s := range held {
					s.release()
					delete(held, s)
					return
				}
			},
			"": func(t *rapid.T) {
				for s := range held {
					found := false
					for _, l := range listed {
						found = found || l.key() == s.key()
					}
					if !found {
						t.Fatalf("a session remains on %+v, which is not listed", s.Target)
					}
				}
				n := 0
				for _, assignments := range r.assignments {
					n += len(assignments)
				}
				if n != len(held) {
					t.Fatalf("%d assignments, %d sessions", n, len(held))
				}
			},
		})
	})
}

// TestNoConnectionStaysOnAnUnlistedServer changes the targets at random while real clients connect. Each combination of
// node and epoch has its own server, so a connection shows which target it belongs to.
func TestNoConnectionStaysOnAnUnlistedServer(t *testing.T) {
	src := newSource()
	servers := map[targetKey]*backend{}
	for node := range 2 {
		for epoch := range uint64(3) {
			name := "n" + strconv.Itoa(node)
			b := newBackend(t, name)
			servers[b.target(epoch).key()] = b
		}
	}
	p := start(t, src, Listener{Kind: Worker, MaxConns: 100_000, WaitLimit: time.Minute, StartupTimeout: time.Hour})
	addr := p.listeners[0].tcp.Addr().String()
	stages := [][]byte{nil, startupPacket()[:5], sslRequest, startupPacket(), append(startupPacket(), "some text"...)}

	rapid.Check(t, func(t *rapid.T) {
		var clients []net.Conn
		defer func() {
			for _, c := range clients {
				c.Close()
			}
		}()
		for range rapid.IntRange(1, 8).Draw(t, "steps") {
			for range rapid.IntRange(0, 4).Draw(t, "clients") {
				c, err := net.Dial("tcp", addr)
				require.NoError(t, err)
				c.Write(rapid.SampledFrom(stages).Draw(t, "stage"))
				clients = append(clients, c)
			}
			var listed []Target
			for node := range 2 {
				if rapid.Bool().Draw(t, "listed") {
					epoch := rapid.Uint64Range(0, 2).Draw(t, "epoch")
					b := servers[targetKey{fsm.NodeID("n" + strconv.Itoa(node)), fsm.Epoch{Inc: 1, N: epoch}}]
					listed = append(listed, b.target(epoch))
				}
			}
			src.set(Worker, listed...)
			ok := map[targetKey]bool{}
			for _, l := range listed {
				ok[l.key()] = true
			}
			eventually(t, fmt.Sprintf("only %v have connections", ok), func() bool {
				for pr, b := range servers {
					if n, _, _ := b.count(); n > 0 && !ok[pr] {
						return false
					}
				}
				return true
			})
		}
		// A client that sends a complete StartupMessage gets a session as soon as a server is listed.
		for pr, b := range servers {
			src.set(Worker, b.target(pr.epoch.N))
			// A session with a previously listed server would be closed.
			eventually(t, "only this server is listed", func() bool {
				l := p.listeners[0].balancer.listTargets()
				return len(l) == 1 && l[0].key() == pr
			})
			break
		}
		c, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		clients = append(clients, c)
		c.SetDeadline(time.Now().Add(testTimeout))
		c.Write(startupPacket())
		_, err = io.ReadFull(c, make([]byte, len(authOK)))
		require.NoError(t, err, "no session at the end")
	})
}

func TestLastResortServesOnlyWithoutAnotherServer(t *testing.T) {
	primary, standby := Target{Node: "primary", IsLastResort: true}, Target{Node: "standby"}
	lagging := Target{Node: "standby", Draining: true}
	excluded := Target{Node: "standby", Draining: true, IsLastResort: true}
	r := newBalancer()
	assign := func(want Target, avoid map[targetKey]bool) *assignment {
		t.Helper()
		s, _ := r.assign(t.Context(), avoid)
		require.Equal(t, want.Node, s.Node)
		return s
	}
	r.setTargets([]Target{primary, standby})
	assign(standby, nil)
	onStandby := assign(standby, nil)
	afterRefusal := assign(primary, map[targetKey]bool{standby.key(): true})
	require.NoError(t, afterRefusal.unwanted.Err(), "the session would return to the standby that has refused it")

	r.setTargets([]Target{primary, lagging})
	onPrimary := assign(primary, nil)
	require.NoError(t, onStandby.unwanted.Err(), "a lagging standby keeps its sessions")

	r.setTargets([]Target{primary, excluded})
	require.Error(t, onStandby.unwanted.Err(), "a standby with the tag noloadbalance gives up its sessions")
	require.NoError(t, onPrimary.unwanted.Err())

	r.setTargets([]Target{primary, standby})
	require.Error(t, onPrimary.unwanted.Err(), "readers return to the standby")
	require.NoError(t, onPrimary.ctx.Err(), "a reader must be able to finish its transaction")
}
