package fence

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

var (
	e1 = Epoch{Inc: 1, N: 1}
	e2 = Epoch{Inc: 1, N: 2}
	e3 = Epoch{Inc: 2, N: 1}
)

func at(s float64) Stamp {
	return Stamp{Raw: time.Duration(s * float64(time.Second)), Boot: time.Duration(s*float64(time.Second)) + time.Hour}
}

func lease(e Epoch, s float64) Deadline { return NewDeadline("me", e, at(s)) }

func TestDeadlineIsTheEarlierClock(t *testing.T) {
	d := lease(e1, 10)
	for _, c := range []struct {
		name string
		now  Stamp
		left time.Duration
	}{
		{"both before", at(9), time.Second},
		{"RAW ahead", Stamp{Raw: at(10).Raw, Boot: at(1).Boot}, 0},
		{"BOOTTIME ahead", Stamp{Raw: at(1).Raw, Boot: at(11).Boot}, -time.Second},
		{"both after", at(12), -2 * time.Second},
	} {
		if got := d.Left(c.now); got != c.left || d.Passed(c.now) != (c.left <= 0) {
			t.Errorf("%s: left %v, passed %v; want left %v", c.name, got, d.Passed(c.now), c.left)
		}
	}
}

func TestClockIsMonotonic(t *testing.T) {
	a := Clock()
	b := Clock()
	require.Positive(t, a.Raw, a)
	require.Positive(t, a.Boot)
	require.GreaterOrEqual(t, b.Raw, a.Raw, b)
	require.GreaterOrEqual(t, b.Boot, a.Boot)
}

func TestAcceptDeadline(t *testing.T) {
	known := lease(e2, 10)
	for _, c := range []struct {
		name string
		d    Deadline
		code Code
	}{
		{"later, same epoch", lease(e2, 11), ""},
		{"repeated", known, ""},
		{"earlier, same epoch", lease(e2, 9), ErrStale},
		{
			"RAW later, BOOTTIME earlier",
			Deadline{Instance: "me", Epoch: e2, Raw: known.Raw + 1, Boot: known.Boot - 1},
			ErrStale,
		},
		{
			"RAW earlier, BOOTTIME later",
			Deadline{Instance: "me", Epoch: e2, Raw: known.Raw - 1, Boot: known.Boot + 1},
			ErrStale,
		},
		{"lower epoch, later", lease(e1, 99), ErrStale},
		{"higher epoch, earlier", lease(Epoch{Inc: 1, N: 3}, 5), ""},
		{"higher incarnation, lower counter", lease(e3, 5), ""},
		{"no epoch", lease(Epoch{}, 50), ErrInvalid},
		{"another instance", NewDeadline("other", e3, at(50)), ErrInstance},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := guard{instance: "me"}
			must(t, g.acceptDeadline(known, at(0)))
			err := g.acceptDeadline(c.d, at(0))
			if c.code == "" {
				must(t, err)
				if g.latest != c.d {
					t.Errorf("latest is %v", g.latest)
				}
				return
			}
			wantCode(t, err, c.code)
			if g.latest != known {
				t.Errorf("a refused deadline changed the known one to %v", g.latest)
			}
		})
	}
}

func TestBindToEpoch(t *testing.T) {
	for _, c := range []struct {
		name  string
		known Deadline
		setup func(*guard)
		epoch Epoch
		now   float64
		code  Code
	}{
		{name: "valid", known: lease(e1, 10), epoch: e1, now: 1},
		{name: "no deadline", epoch: e1, code: ErrDeadline},
		{name: "no epoch", known: lease(e1, 10), code: ErrInvalid},
		{name: "lower epoch", known: lease(e2, 10), epoch: e1, code: ErrDeadline},
		{name: "higher epoch", known: lease(e1, 10), epoch: e2, code: ErrDeadline},
		{name: "passed", known: lease(e1, 10), epoch: e1, now: 10, code: ErrDeadline},
		{name: "in the soft stop", known: lease(e1, 10), epoch: e1, now: 9, code: ErrDeadline},
		{
			name: "promoted externally", known: lease(e1, 10), epoch: e1, setup: func(g *guard) { g.primary = true },
			code: ErrEpoch,
		},
		{name: "epoch used before", known: lease(e1, 10), epoch: e1, setup: func(g *guard) {
			_, _ = g.bindToEpoch(e1, at(0))
			g.forgetServer()
		}, code: ErrEpoch},
		{
			name: "runs under another epoch", known: lease(e1, 10), epoch: e2,
			setup: func(g *guard) { _, _ = g.bindToEpoch(e1, at(0)); _ = g.acceptDeadline(lease(e2, 20), at(0)) },
			code:  ErrEpoch,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := guard{instance: "me"}
			if !c.known.Epoch.IsZero() {
				must(t, g.acceptDeadline(c.known, at(0)))
			}
			if c.setup != nil {
				c.setup(&g)
			}
			again, err := g.bindToEpoch(c.epoch, at(c.now))
			if c.code != "" {
				wantCode(t, err, c.code)
				return
			}
			must(t, err)
			if again {
				t.Error("the first promotion counts as a repetition")
			}
			again, err = g.bindToEpoch(c.epoch, at(c.now))
			require.NoError(t, err, "repeated")
			require.True(t, again, "repeated")
		})
	}
}

func TestStopDeadline(t *testing.T) {
	bound := func(g *guard) { _ = g.acceptDeadline(lease(e1, 10), at(0)); _, _ = g.bindToEpoch(e1, at(0)) }
	for _, c := range []struct {
		name  string
		setup func(*guard)
		end   Stamp
		armed bool
	}{
		{"plain standby", func(*guard) {}, Stamp{}, false},
		{"standby with a lease", func(g *guard) { _ = g.acceptDeadline(lease(e1, 10), at(0)) }, Stamp{}, false},
		{"promotion requested", bound, at(10), true},
		{"renewed", func(g *guard) { bound(g); _ = g.acceptDeadline(lease(e1, 12), at(0)) }, at(12), true},
		{"later epoch does not extend", func(g *guard) {
			bound(g)
			_ = g.acceptDeadline(lease(e2, 99), at(0))
		}, at(10), true},
		{"externally promoted primary", func(g *guard) { g.primary = true }, at(5), true},
		{"externally promoted primary with a lease", func(g *guard) {
			_ = g.acceptDeadline(lease(e1, 10), at(0))
			g.primary = true
		}, at(5), true},
		{"adopted standby", func(g *guard) { _ = g.adopt(false, nil, 0, at(0)) }, Stamp{}, false},
		{"adopted primary in its grace period", func(g *guard) {
			_ = g.adopt(true, nil, 6*time.Second, at(0))
		}, at(6).Add(SoftStop), true},
		{"adopted primary with its first deadline", func(g *guard) {
			_ = g.adopt(true, nil, 6*time.Second, at(0))
			_ = g.acceptDeadline(lease(e1, 10), at(5))
		}, at(10), true},
		{"adopted primary, deadline after the grace", func(g *guard) {
			_ = g.adopt(true, nil, 6*time.Second, at(0))
			_ = g.acceptDeadline(lease(e1, 10), at(6))
		}, at(6).Add(SoftStop), true},
		{"adopted primary under the known deadline", func(g *guard) {
			_ = g.acceptDeadline(lease(e1, 10), at(0))
			_ = g.adopt(true, nil, 0, at(0))
		}, at(10), true},
		{"fencing suspended", func(g *guard) { bound(g); g.suspendFencing() }, Stamp{}, false},
		{
			"adopted while suspended",
			func(g *guard) { g.suspendFencing(); _ = g.adopt(true, &e1, 0, at(0)) },
			Stamp{},
			false,
		},
		{"suspended and resumed", func(g *guard) {
			bound(g)
			g.suspendFencing()
			_ = g.resumeFencing(new(lease(e1, 30)), at(20))
		}, at(30), true},
		{"adopted while suspended, then resumed", func(g *guard) {
			g.suspendFencing()
			_ = g.adopt(true, &e1, 0, at(0))
			_ = g.resumeFencing(new(lease(e1, 30)), at(20))
		}, at(30), true},
		{"resumed under another epoch", func(g *guard) {
			bound(g)
			g.suspendFencing()
			_ = g.resumeFencing(new(lease(e2, 30)), at(20))
		}, Stamp{}, false},
		{"externally promoted primary, resumed without a deadline", func(g *guard) {
			g.suspendFencing()
			g.primary = true
			_ = g.resumeFencing(nil, at(0))
		}, at(5), true},
		{"standby, resumed without a deadline", func(g *guard) {
			g.suspendFencing()
			_ = g.resumeFencing(nil, at(0))
		}, Stamp{}, false},
		{"server exited", func(g *guard) { bound(g); g.primary = true; g.forgetServer() }, Stamp{}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := guard{instance: "me"}
			c.setup(&g)
			if end, armed := g.stopDeadline(at(5)); end != c.end || armed != c.armed {
				t.Errorf("got %v %v, want %v %v", end, armed, c.end, c.armed)
			}
		})
	}
}

func TestAdoptPrimaryNeedsDeadlineOrGrace(t *testing.T) {
	g := guard{instance: "me"}
	wantCode(t, g.adopt(true, nil, 0, at(0)), ErrDeadline)
	if _, armed := g.stopDeadline(at(0)); armed {
		t.Error("a refused adoption left something to fence")
	}
}

// TestGuardProperties checks the guarantees of the lease against random sequences of operations.
func TestGuardProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := guard{instance: "me"}
		now := at(0)
		accepted := map[Epoch]Deadline{} // the last accepted deadline of each epoch
		used := map[Epoch]bool{}
		epoch := rapid.Custom(func(t *rapid.T) Epoch {
			return Epoch{Inc: rapid.Uint64Range(1, 2).Draw(t, "inc"), N: rapid.Uint64Range(1, 3).Draw(t, "n")}
		})
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			before := g
			steps := []string{"accept", "accept", "bind", "role", "release", "pass", "suspend", "resume"}
			switch rapid.SampledFrom(steps).Draw(t, "step") {
			case "accept":
				instance := rapid.SampledFrom([]string{"me", "me", "me", "other"}).Draw(t, "instance")
				d := NewDeadline(instance, epoch.Draw(t, "epoch"),
					now.Add(time.Duration(rapid.IntRange(-2, 8).Draw(t, "seconds"))*time.Second))
				d.Boot += time.Duration(rapid.IntRange(-1, 1).Draw(t, "skew")) * time.Second
				if g.acceptDeadline(d, now) == nil {
					accepted[d.Epoch] = d
					if d.Instance != "me" || d.Epoch.Less(before.latest.Epoch) {
						t.Fatalf("accepted %v after %v", d, before.latest)
					}
				} else if g != before {
					t.Fatalf("a refused deadline changed %+v to %+v", before, g)
				}
			case "bind":
				e := epoch.Draw(t, "epoch")
				again, err := g.bindToEpoch(e, now)
				if err == nil && !again {
					require.False(t, used[e], e)
					require.Equal(t, before.latest, accepted[e])
					require.Greater(t, accepted[e].Left(now), SoftStop, now)
					require.False(t, before.primary)
					used[e] = true
				}
			case "suspend":
				g.suspendFencing()
			case "resume":
				if g.suspended {
					d := NewDeadline("me", epoch.Draw(t, "epoch"), now.Add(3*time.Second))
					if g.resumeFencing(&d, now) == nil {
						accepted[d.Epoch], used[d.Epoch] = d, used[d.Epoch] || g.primary
					}
				}
			case "role":
				g.primary = true
			case "release":
				g.forgetServer()
			case "pass":
				now = now.Add(time.Duration(rapid.IntRange(0, 3).Draw(t, "seconds")) * time.Second)
			}
			end, armed := g.stopDeadline(now)
			bound := g.bound.Epoch
			switch {
			case g.suspended && armed:
				t.Fatal("the server has a deadline while fencing is suspended")
			case g.suspended:
			case !bound.IsZero() && (!armed || end != accepted[bound].Stamp()):
				t.Fatalf("bound to %v until %v, but its last deadline is %v", bound, end, accepted[bound])
			case bound.IsZero() && g.primary && (!armed || end.Until(now) > 0):
				t.Fatalf("a primary of no epoch may run until %v, now is %v", end, now)
			case bound.IsZero() && !g.primary && armed:
				t.Fatal("a plain standby has a deadline")
			}
		}
	})
}

// NewDeadline returns the deadline of the lease of epoch e, which expires at the time s. The argument instance is the
// random ID of the sentinel process to which the lease was granted.
func NewDeadline(instance string, e Epoch, s Stamp) Deadline {
	return Deadline{Instance: instance, Epoch: e, Raw: s.Raw, Boot: s.Boot}
}
