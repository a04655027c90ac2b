package lease

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func at(s float64) Stamp {
	d := time.Duration(s * float64(time.Second))
	return Stamp{d, d}
}

func stateWithLease(holder fsm.NodeID, n uint64, ttl time.Duration) *fsm.State {
	s := fsm.NewState()
	s.Groups[0] = fsm.Group{
		Epoch: fsm.Epoch{Inc: 1, N: n},
		Lease: fsm.Lease{Holder: holder, Instance: "i", Epoch: fsm.Epoch{Inc: 1, N: n}, TTL: ttl},
	}
	return s
}

func ep(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

func TestHolder(t *testing.T) {
	v := UsableDuration(5 * time.Second)
	if v >= 4500*time.Millisecond || v <= 4400*time.Millisecond {
		t.Fatalf("valid for %s of 5s", v)
	}
	h := NewHolder("i")
	if h.Left(ep(0), at(0)) > 0 || h.Left(ep(1), at(0)) > 0 {
		t.Fatal("a new Holder has a lease")
	}
	if !h.Renew(at(10), "i", ep(1), 5*time.Second) || h.Left(ep(1), at(10)) != v {
		t.Fatal("the deadline does not count from the sending of the keepalive")
	}
	if h.Renew(at(9), "i", ep(1), 5*time.Second) || h.Left(ep(1), at(10)) != v {
		t.Fatal("a late answer of an earlier keepalive moved the deadline back")
	}
	if h.Renew(at(50), "other", ep(1), 5*time.Second) {
		t.Fatal("accepted the answer for another sentinel")
	}
	if h.Left(ep(2), at(10)) > 0 || h.Left(ep(0), at(10)) > 0 {
		t.Fatal("another epoch is held")
	}
	if !h.Renew(at(10), "i", ep(2), 4*time.Second) || h.Left(ep(1), at(10)) > 0 {
		t.Fatal("a new epoch did not replace the old one")
	}
	if h.Renew(at(60), "i", ep(1), 5*time.Second) {
		t.Fatal("an answer for an old epoch counted")
	}
	now := at(12)
	now.Boot += 3 * time.Second // The host was suspended.
	if got, want := h.Left(ep(2), now), UsableDuration(4*time.Second)-5*time.Second; got != want {
		t.Fatalf("left %s, want %s: the earlier clock counts", got, want)
	}
	r := NewHolder("i")
	r.Restore(ep(3), at(20))
	if r.Left(ep(3), at(19)) != time.Second || r.Left(ep(3), at(21)) > 0 {
		t.Fatal("the deadline from the sentinel was not restored")
	}
}

func TestFailsafePledges(t *testing.T) {
	v := UsableDuration(5 * time.Second)
	h := NewHolder("i")
	if h.Extend(at(10), at(10), ep(1), 5*time.Second) {
		t.Fatal("promises created a lease")
	}
	h.Renew(at(10), "i", ep(1), 5*time.Second)
	if !h.ConfirmedByLeader(ep(1)) || h.ConfirmedByLeader(ep(2)) {
		t.Fatal("an answered keepalive does not confirm exactly its own epoch")
	}
	if h.Extend(at(12), at(12.5), ep(2), 5*time.Second) || h.Extend(at(14), at(15), ep(1), 5*time.Second) {
		t.Fatal("extended another epoch, or an expired lease")
	}
	require.True(t, h.Extend(at(12), at(12.5), ep(1), 5*time.Second),
		"the promises do not count from the time of the request")
	require.Equal(t, v, h.Left(ep(1), at(12)))
	require.False(t, h.ConfirmedByLeader(ep(1)))
	h.Renew(at(11), "i", ep(1), 5*time.Second)
	if h.ConfirmedByLeader(ep(1)) || h.Left(ep(1), at(12)) != v {
		t.Fatal("an answer with an earlier deadline replaced the failsafe deadline")
	}
	h.Renew(at(13), "i", ep(1), 5*time.Second)
	if !h.ConfirmedByLeader(ep(1)) || h.Left(ep(1), at(13)) != v {
		t.Fatal("an answer with a later deadline did not replace the failsafe deadline")
	}
	h.Restore(ep(1), at(20))
	h.Renew(at(13), "i", ep(1), 5*time.Second)
	if h.ConfirmedByLeader(ep(1)) {
		t.Fatal("a restored deadline counts as confirmed, although it may result from failsafe mode")
	}

	var w Pledge
	if w.Left(at(1)) > 0 {
		t.Fatal("the zero Pledge is in force")
	}
	w.Give(at(10), 5*time.Second)
	w.Give(at(8), 5*time.Second)
	late := at(15.1)
	late.Raw = at(14).Raw
	require.Equal(t, time.Second, w.Left(at(14)), "the promise was shortened, or does not end by the later clock")
	require.Equal(t, time.Second, w.Left(late))
	require.True(t, w.Left(at(15)) <= 0)
}

func TestRenewalCountsBeforeLeaseIsTracked(t *testing.T) {
	s := stateWithLease("a", 1, 5*time.Second)
	l := NewLessor(at(100), &fsm.State{})
	require.True(t, l.Renew(at(104), s.Groups[0], Keepalive{Node: "a", Instance: "i", Epoch: ep(1)}))
	l.SyncWithState(at(101), s) // The leader was paused after it had read its clock.
	require.Empty(t, l.Expired(at(108.9)))
	require.Len(t, l.Expired(at(109.1)), 1)
}

func TestLessor(t *testing.T) {
	s := stateWithLease("a", 1, 5*time.Second)
	l := NewLessor(at(100), s)
	if n := len(l.Expired(at(105))); n != 0 {
		t.Fatal("a new leader expires before a full ttl")
	}
	if got := l.Expired(at(105.1)); len(got) != 1 || got[0].Epoch != ep(1) {
		t.Fatalf("expired %v", got)
	}
	slow := at(105.1)
	slow.Raw = at(103).Raw
	if len(l.Expired(slow)) != 0 {
		t.Fatal("the later of the two clocks must count")
	}
	k := Keepalive{Node: "a", Instance: "i", Epoch: ep(1)}
	require.True(t, l.Renew(at(104), s.Groups[0], k))
	if len(l.Expired(at(108.9))) != 0 || len(l.Expired(at(109.1))) != 1 {
		t.Fatal("the deadline is not receipt + ttl")
	}
	l.Renew(at(101), s.Groups[0], k)
	if len(l.Expired(at(108.9))) != 0 {
		t.Fatal("an older keepalive moved the deadline back")
	}
	for name, change := range map[string]func(*fsm.Group, *Keepalive){
		"another node":     func(_ *fsm.Group, k *Keepalive) { k.Node = "b" },
		"another epoch":    func(_ *fsm.Group, k *Keepalive) { k.Epoch = ep(2) },
		"no epoch":         func(_ *fsm.Group, k *Keepalive) { k.Epoch = fsm.Epoch{} },
		"another instance": func(_ *fsm.Group, k *Keepalive) { k.Instance = "j" },
		"a revoked lease":  func(g *fsm.Group, _ *Keepalive) { g.Lease.Revoked = true },
		"an unknown group": func(g *fsm.Group, _ *Keepalive) { *g = fsm.Group{} },
	} {
		g, k := s.Groups[0], k
		change(&g, &k)
		require.False(t, l.Renew(at(108), g, k), name)
		if len(l.Expired(at(109.1))) != 1 {
			t.Errorf("%s moved the deadline", name)
		}
	}
	// Each lease has the TTL with which it was granted.
	next := stateWithLease("b", 2, 10*time.Second)
	l.SyncWithState(at(110), next)
	if len(l.Expired(at(119.9))) != 0 || len(l.Expired(at(120.1))) != 1 {
		t.Fatal("a new lease's deadline is not the time of its grant + ttl")
	}
	w, ok := l.Next(at(119))
	require.True(t, ok)
	require.GreaterOrEqual(t, w, time.Second)
	require.LessOrEqual(t, w, 1100*time.Millisecond)
	l.SyncWithState(at(121), fsm.NewState())
	if _, ok := l.Next(at(130)); ok || len(l.Expired(at(999))) != 0 {
		t.Fatal("a free lease has a deadline")
	}
}

// TestIntervalIsShortUnderLongLeases checks that the keepalive interval stays far below 2 s, after which a node counts
// as unreachable. A node without a lease sends only half as often.
func TestIntervalIsShortUnderLongLeases(t *testing.T) {
	for ttl, want := range map[time.Duration]time.Duration{
		4 * time.Second:  400 * time.Millisecond,
		20 * time.Second: 500 * time.Millisecond, time.Minute: 500 * time.Millisecond,
	} {
		if got := Interval(ttl); got != want {
			t.Errorf("%s: every %s, want %s", ttl, got, want)
		}
	}
}

// TestNeverTwoValidLeases simulates Holders and Lessors under drifting clocks, pauses, lost, delayed and reordered
// messages, and changes of the leader and the TTL. At every step, at most one holder may consider its lease valid.
//
// The Raft log is modelled as a list of pending entries, each of which is applied when it commits. A new leader has
// every committed entry, and may or may not have the uncommitted ones.
func TestNeverTwoValidLeases(t *testing.T) {
	seeds := uint64(400)
	if testing.Short() {
		seeds = 50
	}
	grants := 0
	for seed := range seeds {
		m := newModel(seed)
		for range 4000 {
			m.step()
			if valid := m.validHolders(); len(valid) > 1 {
				t.Fatalf("seed %d: at %s %v are valid at the same time", seed, m.now, valid)
			}
		}
		grants += m.grants
	}
	if grants < int(seeds)*3 {
		t.Fatalf("only %d grants in %d seeds: the simulation proves nothing", grants, seeds)
	}
}

// TestModelDetectsBrokenRules checks the simulation: if a safety rule is broken, some seed must show two valid holders.
func TestModelDetectsBrokenRules(t *testing.T) {
	for name, breaks := range map[string]func(*model){
		"a lease is renewed while it is expiring": func(m *model) { m.renewsExpiring = true },
		"a new leader expires leases immediately": func(m *model) { m.noFullTTL = true },
		"answers are counted from their arrival":  func(m *model) { m.countFromArrival = true },
		"a former leader answers unconfirmed":     func(m *model) { m.skipsConfirmation = true },
	} {
		found := false
		for seed := range uint64(3000) {
			m := newModel(seed)
			breaks(m)
			for i := 0; i < 4000 && !found; i++ {
				m.step()
				found = len(m.validHolders()) > 1
			}
			if found {
				break
			}
		}
		if !found {
			t.Errorf("%s: the simulation found no violation", name)
		}
	}
}

const (
	modelStep  = 20 * time.Millisecond
	modelNodes = 3
)

type modelClock struct {
	rate      float64
	raw, boot time.Duration
}

type keepalive struct {
	node    int
	sent    Stamp
	epoch   fsm.Epoch
	lease   fsm.Lease
	term    int // of the leader that has renewed the lease
	deliver time.Duration
}

type logEntry struct {
	cmd    any // fsm.GrantLease or fsm.Expire
	commit time.Duration
}

type model struct {
	rng    *rand.Rand
	now    time.Duration
	clocks [modelNodes]modelClock
	paused [modelNodes]time.Duration // the end of each node's pause

	holders  [modelNodes]*Holder
	requests []keepalive // in transit to the leader
	renewals []keepalive // waiting for a majority of the voters to confirm the leader
	answers  []keepalive // answers in transit to the holders

	term     int
	leader   int // the index of the leader's node
	ready    bool
	readyAt  time.Duration
	lessor   *Lessor
	pending  []logEntry // proposed in this term, not committed
	state    *fsm.State
	ttl      time.Duration
	grants   int
	isolated fsm.Epoch // the epoch whose holder is permanently isolated

	formerLease fsm.Lease // what the previous leader knows; it may not have learned that it was replaced

	renewsExpiring, noFullTTL, countFromArrival, skipsConfirmation bool
}

func newModel(seed uint64) *model {
	m := &model{
		rng: rand.New(rand.NewPCG(seed, 1)), state: fsm.NewState(), ttl: 2 * time.Second, term: 1,
		readyAt: time.Second,
	}
	for i := range m.clocks {
		m.clocks[i] = modelClock{
			rate: 1 + (m.rng.Float64()*2-1)*Drift/1000, raw: time.Duration(m.rng.Int64N(1e12)),
			boot: time.Duration(m.rng.Int64N(1e12)),
		}
		m.holders[i] = NewHolder(fmt.Sprint("i", i))
	}
	m.state.Groups[0] = fsm.Group{SystemID: "x"}
	return m
}

func (m *model) chance(p float64) bool { return m.rng.Float64() < p }

func (m *model) delay() time.Duration {
	if m.chance(0.1) {
		return time.Duration(m.rng.Int64N(int64(6 * time.Second)))
	}
	return time.Duration(m.rng.Int64N(int64(50 * time.Millisecond)))
}

func (m *model) stamp(i int) Stamp { return Stamp{m.clocks[i].raw, m.clocks[i].boot} }

func (m *model) validHolders() []int {
	var out []int
	for i, h := range m.holders {
		e, _, ok := h.Until()
		if ok && h.Left(e, m.stamp(i)) > 0 {
			out = append(out, i)
		}
	}
	return out
}

func (m *model) step() {
	m.now += modelStep
	for i := range m.clocks {
		d := time.Duration(float64(modelStep) * m.clocks[i].rate)
		m.clocks[i].raw += d
		m.clocks[i].boot += d
		if m.chance(0.004) {
			m.paused[i] = m.now + time.Duration(m.rng.Int64N(int64(4*time.Second)))
		}
	}
	m.sendKeepalives()
	m.runLeader()
	m.commit()
	m.confirmRenewals()
	m.answers = slices.DeleteFunc(m.answers, func(k keepalive) bool {
		if k.deliver > m.now || m.paused[k.node] > m.now {
			return false
		}
		sent := k.sent
		if m.countFromArrival {
			sent = m.stamp(k.node)
		}
		m.holders[k.node].Renew(sent, k.lease.Instance, k.lease.Epoch, k.lease.TTL)
		return true
	})
}

// sendKeepalives lets the lease holder send a keepalive at random. Some keepalives are lost, and sometimes a holder
// stops sending.
func (m *model) sendKeepalives() {
	l := m.state.Groups[0].Lease
	if m.chance(0.01) {
		m.isolated = l.Epoch
	}
	for i := range m.holders {
		if l.Epoch != m.isolated && l.Holder == fsm.NodeID(fmt.Sprint(i)) && m.paused[i] <= m.now && m.chance(0.2) &&
			!m.chance(0.3) {
			m.requests = append(m.requests,
				keepalive{node: i, sent: m.stamp(i), epoch: l.Epoch, deliver: m.now + m.delay()})
		}
		if former := m.formerLease; former.Holder == fsm.NodeID(fmt.Sprint(i)) && m.chance(0.02) {
			m.renewals = append(m.renewals, keepalive{node: i, sent: m.stamp(i), lease: former, term: m.term - 1})
		}
	}
}

// runLeader simulates the leader. It renews leases, expires overdue ones and grants free ones.
func (m *model) runLeader() {
	if m.chance(0.003) { // A new leader is elected, and may keep some pending entries.
		m.term++
		keep := m.rng.IntN(len(m.pending) + 1)
		m.pending = m.pending[:keep]
		m.formerLease = m.state.Groups[0].Lease
		m.leader, m.ready = m.rng.IntN(modelNodes), false
		m.readyAt = m.now + time.Duration(m.rng.Int64N(int64(2*time.Second)))
	}
	if m.paused[m.leader] > m.now {
		return
	}
	now := m.stamp(m.leader)
	if !m.ready {
		if m.now >= m.readyAt && len(m.pending) == 0 {
			m.ready, m.lessor = true, NewLessor(now, m.state)
			if m.noFullTTL {
				m.lessor = NewLessor(now.Add(-m.ttl), m.state)
			}
		}
		return
	}
	m.lessor.SyncWithState(now, m.state)
	g := m.state.Groups[0]
	isExpiring := !m.renewsExpiring && slices.ContainsFunc(m.pending, func(e logEntry) bool {
		_, isExpire := e.cmd.(fsm.Expire)
		return isExpire
	})
	m.requests = slices.DeleteFunc(m.requests, func(k keepalive) bool {
		if k.deliver > m.now {
			return false
		}
		sent := Keepalive{Node: fsm.NodeID(fmt.Sprint(k.node)), Instance: fmt.Sprint("i", k.node), Epoch: k.epoch}
		if !isExpiring && m.lessor.Renew(now, g, sent) {
			k.lease, k.term = g.Lease, m.term
			k.deliver = m.now + m.delay()
			m.renewals = append(m.renewals, k)
		}
		return true
	})
	for _, e := range m.lessor.Expired(now) {
		m.propose(e)
	}
	if !g.HasHolder() && m.chance(0.05) {
		w := m.rng.IntN(modelNodes)
		if m.chance(0.1) {
			m.ttl = time.Duration(1500+m.rng.IntN(2000)) * time.Millisecond
		}
		m.propose(fsm.GrantLease{
			Prev: g.Epoch, Holder: fsm.NodeID(fmt.Sprint(w)), Instance: fmt.Sprint("i", w),
			TTL: m.ttl,
		})
	}
}

func (m *model) propose(cmd any) {
	at := m.now + m.delay()
	if n := len(m.pending); n > 0 {
		at = max(at, m.pending[n-1].commit)
	}
	m.pending = append(m.pending, logEntry{cmd, at})
}

// commit applies entries in order.
func (m *model) commit() {
	for len(m.pending) > 0 && m.pending[0].commit <= m.now {
		e := m.pending[0]
		m.pending = m.pending[1:]
		g := m.state.Groups[0]
		switch c := e.cmd.(type) {
		case fsm.GrantLease:
			if !g.HasHolder() && g.Epoch == c.Prev {
				g.Epoch.N++
				g.Lease = fsm.Lease{Holder: c.Holder, Instance: c.Instance, Epoch: g.Epoch, TTL: c.TTL}
				m.grants++
			}
		case fsm.Expire:
			if g.HasHolder() && g.Epoch == c.Epoch {
				g.Lease = fsm.Lease{}
			}
		}
		s := *m.state
		s.Groups = map[fsm.GroupID]fsm.Group{0: g}
		m.state = &s
	}
}

// confirmRenewals answers the renewals whose leader has not been replaced when its message reaches the voters. Some
// answers are lost.
func (m *model) confirmRenewals() {
	m.renewals = slices.DeleteFunc(m.renewals, func(k keepalive) bool {
		if k.deliver > m.now {
			return false
		}
		if (k.term == m.term || m.skipsConfirmation) && !m.chance(0.2) {
			k.deliver = m.now + m.delay()
			m.answers = append(m.answers, k)
		}
		return true
	})
}
