package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/test/harness/fsmtest"
	"matriarch/test/harness/seeded"
)

// This file simulates two sites with transactions across groups. It is coarser than World: the state machine and the
// decisions about sites are the real code, but Raft, the agents and the spools are models. An LSN counts segments.

// These are the safeguards of the sites.
const (
	ruleHold        rule = "hold"          // A standby replays only up to the hold point.
	ruleStored      rule = "stored"        // The hold point advances only when every group has stored it.
	ruleCommonPoint rule = "common point"  // A site failover uses a point.
	ruleInHistory   rule = "in history"    // Spooled WAL of an abandoned timeline does not count.
	ruleFreeze      rule = "freeze"        // A promise stops the release of WAL.
	rulePosition    rule = "position"      // The first lease after a site failover requires the point's position.
	rulePassive     rule = "passive"       // No lease is granted at the standby site.
	ruleOneFounder  rule = "one founder"   // A node has a promise to at most one founder.
	ruleMajority    rule = "site majority" // A founder needs a majority.
	ruleUnconfirmed rule = "unconfirmed"   // A site that starts cold waits for the standby site.
	ruleBound       rule = "bound"         // A node with a promise does not confirm the active site.
	ruleSiteVoters  rule = "site voters"   // The standby site has no voter.
	ruleRejoin      rule = "rejoin"        // A host never joins an older incarnation.
)

const siteGroups = 3

type segment struct {
	timeline fsm.Timeline
	sum      int // the change of the group's balance
}

type siteNode struct {
	fsm.Node
	state    *fsm.State // the node's copy, which lags while the node is cut off
	wal      []*segment
	released int
	promise  decide.SitePromise
	isCut    bool // The node reaches neither the active site nor the archive.
}

type siteWorld struct {
	rng       *rand.Rand
	without   rule
	now       time.Time
	state     *fsm.State
	wal       [siteGroups][]*segment // the WAL of the primaries, whose last segments are incomplete
	nodes     []*siteNode
	wasReady  bool // The standby site has had a point, which nothing has invalidated.
	failovers int
	violation error
}

func (w *siteWorld) failf(format string, args ...any) {
	w.violation = cmp.Or(w.violation, fmt.Errorf(format, args...))
}

func (w *siteWorld) try(c fsm.Command) fsm.Result {
	data, err := fsm.Encode(c, "", w.now)
	next, res := fsm.Apply(w.state, w.state.Index+1, data)
	w.violation = cmp.Or(w.violation, err, fsmtest.CheckInvariants(w.state, next))
	w.state = next
	return res
}

func (w *siteWorld) must(c fsm.Command) {
	if res := w.try(c); !res.OK {
		w.failf("%+v: %s", c, res.Reason)
	}
}

func newSiteWorld(seed uint64, without rule) *siteWorld {
	w := &siteWorld{rng: rand.New(rand.NewPCG(seed, 3)), without: without, state: fsm.NewState()}
	w.now = time.Unix(1e9, 0)
	settings := fsm.DefaultSettings()
	settings.Citus = true
	settings.Backups.Tool = fsm.PgBackRest
	for i := range 4 * siteGroups {
		name := fmt.Sprint("n", i)
		n := fsm.Node{
			ID: fsm.NodeID(name), Name: name, Peer: name + ":1", Postgres: name + ":2", Protocol: fsm.Protocol,
			Group: fsm.GroupID(i % siteGroups), Site: []fsm.Site{"", "b"}[i/(2*siteGroups)],
		}
		if i == 0 {
			w.must(fsm.Bootstrap{ClusterID: clusterID, Incarnation: 1, Settings: settings, Node: n})
			w.must(fsm.TokenPut{Token: fsm.Token{ID: "t", Hash: "h", Uses: 99, Expires: w.now.Add(time.Hour)}})
		} else {
			w.must(fsm.Join{Node: n, Token: "t"})
		}
		w.nodes = append(w.nodes, &siteNode{Node: n})
		if i < siteGroups {
			w.must(fsm.Claim{Group: n.Group, Node: n.ID})
			w.must(fsm.Initialised{Group: n.Group, Node: n.ID, SystemID: name, Timeline: 1})
			w.promote(n, []*segment{{timeline: 1}})
		}
	}
	w.rebuildStandbys()
	return w
}

// rebuildStandbys gives every node the current state and the complete segments of its primary.
func (w *siteWorld) rebuildStandbys() {
	reports := map[fsm.NodeID]fsm.Report{}
	for _, n := range w.nodes {
		wal := w.wal[n.Group]
		n.released = len(wal) - 1
		n.wal = slices.Clone(wal[:n.released])
		reports[n.ID] = fsm.Report{State: fsm.StateRunning}
	}
	w.must(fsm.Tick{Reports: reports})
	for _, n := range w.nodes {
		n.state = w.state
	}
	w.wasReady = false
}

// promote makes a node with the given WAL the primary, and reports whether the state machine has allowed that.
func (w *siteWorld) promote(n fsm.Node, wal []*segment) bool {
	before, g, end := w.state, w.state.Groups[n.Group], fsm.LSN(len(wal))
	if g.HasHolder() {
		w.must(fsm.Expire{Group: g.ID, Epoch: g.Epoch})
	}
	parent, _ := g.GrantOf(wal[end-1].timeline)
	res := w.try(fsm.GrantLease{
		Group: g.ID, Prev: g.Epoch, Holder: n.ID, Instance: "i", TTL: ttl, LSN: end, From: parent.Epoch,
	})
	if !res.OK {
		w.state = before
		return false
	}
	tl := g.LastPromotion().Timeline + 1
	w.must(fsm.Promoted{Group: g.ID, Epoch: res.Epoch, Timeline: tl, Parent: parent.Timeline, Fork: end})
	w.must(fsm.SyncConfirm{Group: g.ID, Epoch: res.Epoch})
	w.wal[g.ID] = append(slices.Clone(wal), &segment{timeline: tl})
	return true
}

func (w *siteWorld) standbys() []*siteNode {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(n *siteNode) bool {
		return n.Site == w.state.Cluster.Sites.Active
	})
}

func (w *siteWorld) pick(nodes []*siteNode) *siteNode { return nodes[w.rng.IntN(len(nodes))] }

func (w *siteWorld) switchSegment(g fsm.GroupID) fsm.LSN {
	w.wal[g] = append(w.wal[g], &segment{timeline: w.state.Groups[g].LastPromotion().Timeline})
	return fsm.LSN(len(w.wal[g]) - 1)
}

func (w *siteWorld) transfer() {
	amount := 1 + w.rng.IntN(1e6)
	for i, g := range w.rng.Perm(siteGroups)[:2] {
		w.wal[g][len(w.wal[g])-1].sum += amount * (2*i - 1)
		if w.rng.IntN(2) == 0 {
			w.switchSegment(fsm.GroupID(g))
		}
	}
}

func (w *siteWorld) writePoint() {
	w.now = w.now.Add(time.Minute)
	point := fsm.RestorePointCreated{At: w.now, Epochs: map[fsm.GroupID]fsm.Epoch{}, Ends: map[fsm.GroupID]fsm.LSN{}}
	for id, g := range w.state.Groups {
		point.Epochs[id] = g.Epoch
		point.Ends[id] = w.switchSegment(id)
	}
	w.must(point)
}

func (n *siteNode) stored() fsm.StoredWAL {
	end := fsm.LSN(len(n.wal))
	return fsm.StoredWAL{Released: fsm.LSN(n.released), End: end, Timeline: n.wal[end-1].timeline}
}

// spool lets a node receive the state, fetch some segments, and release them.
func (w *siteWorld) spool(n *siteNode) {
	if n.isCut {
		return
	}
	n.state = w.state
	archive, common := w.wal[n.Group], 0
	for common < min(len(n.wal), len(archive)) && n.wal[common] == archive[common] {
		common++
	}
	n.wal = slices.Clone(archive[:min(common+w.rng.IntN(8), len(archive)-1)])
	switch hold := n.state.Cluster.Sites.Hold; {
	case w.without == ruleHold:
		n.released = len(n.wal)
	case n.promise.BindsIn(n.state.Cluster.Incarnation) && w.without != ruleFreeze:
	case n.state.IsUsablePoint(hold):
		n.released = max(n.released, min(len(n.wal), int(hold.Ends[n.Group].LSN)))
	}
}

// lead lets the Raft leader decide from the keepalives that reach it.
func (w *siteWorld) lead() {
	live := map[fsm.NodeID]fsm.Report{}
	for _, n := range w.standbys() {
		r := fsm.Report{Stored: n.stored()}
		if w.without == ruleStored {
			r.Stored.End = 1 << 30
		}
		if w.without == ruleStored || w.without == ruleInHistory {
			r.Stored.Timeline = w.state.Groups[n.Group].LastPromotion().Timeline
		}
		if n.promise.BindsIn(w.state.Cluster.Incarnation) && w.without != ruleBound {
			r.Conditions.Add(fsm.SitePromised.With())
		}
		if !n.isCut {
			live[n.ID] = r
		}
	}
	for _, c := range decide.MaintainSites(w.state, live, w.now) {
		w.must(c)
	}
}

// failOverLocally tries to promote any node. The former primary may have archived WAL that no standby has received.
func (w *siteWorld) failOverLocally() {
	n := w.pick(w.nodes)
	wal := w.wal[n.Group]
	sites := w.state.Cluster.Sites
	w.state.Cluster.Sites.Moving = sites.Moving || w.without == rulePassive
	if w.promote(n.Node, wal) && !sites.Moving && n.Site != sites.Active {
		w.failf("%s was promoted at the standby site", n.Name)
	}
	w.state.Cluster.Sites.Moving = sites.Moving
	if early := w.pick(w.standbys()); early.Group == n.Group && len(w.wal[n.Group]) > len(wal) {
		unacknowledged := &segment{timeline: wal[len(wal)-1].timeline, sum: 428}
		early.wal = append(slices.Clone(wal), unacknowledged, unacknowledged, unacknowledged)
		early.state = w.state
	}
}

// switchSiteOver moves some groups to a site, and ends the move if that is all of them.
func (w *siteWorld) switchSiteOver() {
	w.must(fsm.SiteMoveBegin{})
	to := w.pick(w.nodes).Site
	for _, n := range w.nodes {
		if n.Site == to && w.rng.IntN(4) > 0 {
			w.promote(n.Node, w.wal[n.Group])
		}
	}
	w.try(fsm.SiteMoveEnd{Site: to})
	w.rebuildStandbys()
	w.checkVoters()
}

// checkVoters lets the voters converge from those of the other site.
func (w *siteWorld) checkVoters() {
	var peers []decide.RaftPeer
	for _, n := range w.nodes {
		peers = append(peers, decide.RaftPeer{
			ID: n.ID, Group: n.Group, CaughtUp: true, Voter: slices.Contains(w.standbys()[:3], n),
			NeverVoter: w.state.EffectiveTags(n.Node).NeverVoter && w.without != ruleSiteVoters,
		})
	}
	for c := decide.NextVoterChange(peers, 0); c.Op != decide.KeepVoters; c = decide.NextVoterChange(peers, 0) {
		i := slices.IndexFunc(peers, func(p decide.RaftPeer) bool { return p.ID == c.Node })
		peers[i].Voter = c.Op == decide.AddVoter
	}
	for i, p := range peers {
		if p.Voter && w.nodes[i].Site != w.state.Cluster.Sites.Active {
			w.failf("%s votes at the standby site", p.ID)
		}
	}
}

func newestState(nodes []*siteNode) *siteNode {
	return slices.MaxFunc(nodes, func(a, b *siteNode) int { return cmp.Compare(a.state.Index, b.state.Index) })
}

// checkReady checks that a standby site which once had a point always has one, whenever the active site is lost.
func (w *siteWorld) checkReady() {
	stored := map[fsm.NodeID]fsm.StoredWAL{}
	for _, n := range w.standbys() {
		stored[n.ID] = n.stored()
	}
	_, obstacles := decide.PlanSiteFailover(newestState(w.standbys()).state, stored, false)
	if w.wasReady && len(obstacles) > 0 {
		w.failf("the standby site is no longer ready: %v", obstacles)
	}
	w.wasReady = len(obstacles) == 0 && len(w.state.Cluster.Sites.Hold.Ends) > 0
}

// collectPromises lets a random part of the standby site choose a founder and a plan. The state is nil if they cannot.
func (w *siteWorld) collectPromises() (*fsm.State, fsm.SiteFailover) {
	peers := w.standbys()
	w.rng.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	peers = peers[w.rng.IntN(4):]
	founder, incarnation := newestState(peers), w.state.Cluster.Incarnation
	promise := decide.SitePromise{Founder: founder.ID}
	for _, n := range peers {
		promise.Incarnation = max(promise.Incarnation, incarnation+1, n.promise.Incarnation+1)
	}
	stored := map[fsm.NodeID]fsm.StoredWAL{}
	if w.without == ruleMajority {
		stored["unknown-node"] = fsm.StoredWAL{}
	}
	for _, n := range peers {
		// A founder that has made its failover final starts no other.
		isAllowed := n.promise.Allows(promise, incarnation) && founder.promise.Founder != founder.ID
		if isAllowed || w.without == ruleOneFounder {
			defer func() { n.promise = promise }()
			stored[n.ID] = n.stored()
		}
	}
	s := *founder.state
	if w.without == ruleCommonPoint {
		s = *s.WithActiveSite(s.Cluster.Sites.Active)
	}
	plan, obstacles := decide.PlanSiteFailover(&s, stored, w.without == ruleCommonPoint)
	plan.Incarnation = promise.Incarnation
	if len(obstacles) > 0 {
		return nil, plan
	}
	return founder.state, plan
}

// failSiteOver attempts two site failovers at once, while the old site restarts and keeps leading.
func (w *siteWorld) failSiteOver() {
	defer func() {
		for _, n := range w.nodes {
			n.promise.Founder = ""
		}
	}()
	founded, plan := w.collectPromises()
	if founded == nil {
		return
	}
	if rival, _ := w.collectPromises(); rival != nil {
		w.failf("two founders have a majority")
	}
	peers := w.standbys()
	w.writePoint()
	if w.without != ruleUnconfirmed {
		w.must(fsm.ColdStart{})
	}
	for range 20 {
		w.spool(w.pick(peers))
		w.lead()
	}
	if w.promote(w.state.Nodes[w.state.Groups[0].LastHolder], w.wal[0]) {
		w.failf("the old site has elected a primary after a cold start")
	}
	w.state = founded
	w.must(fsm.Recovered{Incarnation: plan.Incarnation, Site: peers[0].Site, Failover: plan})
	if w.without == rulePosition {
		w.state.Cluster.Sites.Failover.Point = fsm.SitePoint{}
	}
	for _, n := range peers {
		if plan.Candidates[n.Group] != n.ID {
			continue
		}
		end := max(n.released, int(cmp.Or(plan.Point.Ends[n.Group].LSN, n.stored().End)))
		isDamaged := len(plan.Point.Ends) > 0 && w.rng.IntN(4) == 0 // An operator repairs the last segment afterwards.
		if (!isDamaged || !w.promote(n.Node, n.wal[:end-1])) && !w.promote(n.Node, n.wal[:end]) {
			w.failf("%s cannot be promoted", n.Name)
		}
	}
	w.failovers++
	w.rebuildStandbys()
}

// rehearse lets the standby site fail over behind a cut link. The operator may forget to remove its nodes, and ends the
// drill by joining its hosts to the old site, or by just restoring the link. Some site must serve afterwards, and that
// must be the old one if the nodes were removed.
func (w *siteWorld) rehearse() {
	before, peers := w.state, w.standbys()
	defer func() {
		w.state = before
		for _, n := range peers {
			n.promise.Founder = ""
		}
	}()
	founded, plan := w.collectPromises()
	if founded == nil {
		return
	}
	isRemoved, joins, isDrillIntact := w.rng.IntN(2) == 0, w.rng.IntN(2) == 0, true
	for _, n := range peers {
		if isRemoved {
			w.must(fsm.NodeRemove{Node: n.ID})
		}
	}
	var known []string
	for _, id := range w.state.NodeIDs() {
		known = append(known, string(id))
	}
	production := w.state
	w.state = founded
	w.must(fsm.Recovered{Incarnation: plan.Incarnation, Site: peers[0].Site, Failover: plan})
	drill, joiner := w.state, before.Nodes[before.Groups[0].LastHolder]
	w.state = production
	announce := func(n fsm.Node) {
		w.try(fsm.Superseded{Incarnation: plan.Incarnation, Node: n.Name, Address: n.Peer, ID: n.ID})
	}
	for _, n := range peers {
		if joins && w.state.CheckRejoin(n.Name, plan.Incarnation, known) != nil && w.without != ruleRejoin {
			continue // The host stays stopped.
		}
		isDrillIntact = isDrillIntact && !joins // A join sets the Raft log aside.
		announce(n.Node)
	}
	if drill.CheckRejoin(joiner.Name, before.Cluster.Incarnation, known) == nil && w.rng.IntN(2) == 0 {
		announce(joiner) // A host of the old site has joined the drill.
	}
	serves := w.promote(w.state.Nodes[w.state.Groups[0].LastHolder], w.wal[0])
	if serves {
		w.wal[0] = w.wal[0][:len(w.wal[0])-1]
	} else if isRemoved || !isDrillIntact {
		w.failf("a drill has stopped production")
	}
}

func (w *siteWorld) run() error {
	for step := 0; step < 200 && w.violation == nil; step++ {
		switch choice := w.rng.IntN(100); {
		case choice < 15:
			w.transfer()
		case choice < 25:
			w.writePoint()
		case choice < 70:
			w.spool(w.pick(w.standbys()))
		case choice < 82:
			w.lead()
		case choice < 88:
			w.pick(w.nodes).isCut = w.rng.IntN(3) == 0
		case choice < 94:
			w.failOverLocally()
		case choice < 96 && !w.state.Cluster.Sites.Moving:
			w.rehearse()
		case choice < 99 && !w.state.Cluster.Sites.Moving:
			w.failSiteOver()
		default:
			w.switchSiteOver()
		}
		w.checkReady()
		sum := 0
		for _, s := range slices.Concat(w.wal[:]...) {
			sum += s.sum
		}
		if sum != 0 {
			w.failf("the transfers sum to %d", sum)
		}
	}
	return w.violation
}

// TestSeedsOfSites takes its seeds from MATRIARCH_SIM_SEEDS and MATRIARCH_SIM_FROM, like TestSeeds.
func TestSeedsOfSites(t *testing.T) {
	seeds, _ := strconv.ParseUint(os.Getenv("MATRIARCH_SIM_SEEDS"), 10, 64)
	first, _ := strconv.ParseUint(os.Getenv("MATRIARCH_SIM_FROM"), 10, 64)
	replayable.Run(t, func() {
		failovers := 0
		for seed := first; seed < first+max(seeds, 50); seed++ {
			seeded.Bubble(t, seed, func(t *testing.T) {
				w := newSiteWorld(seed, "")
				require.NoError(t, w.run(), "seed %d", seed)
				failovers += w.failovers
			})
		}
		t.Logf("%d site failovers", failovers)
		if failovers == 0 {
			t.Error("no seed has reached a site failover")
		}
	})
}

func TestMutationsOfSites(t *testing.T) {
	t.Parallel()
	for _, without := range []rule{
		ruleHold, ruleStored, ruleCommonPoint, ruleInHistory, ruleFreeze, rulePosition, rulePassive, ruleOneFounder,
		ruleMajority, ruleUnconfirmed, ruleBound, ruleSiteVoters, ruleRejoin,
	} {
		t.Run(string(without), func(t *testing.T) {
			for seed := range uint64(1000) {
				if err := newSiteWorld(seed, without).run(); err != nil && newSiteWorld(seed, "").run() == nil {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Error("no seed fails without the rule, and passes with it")
		})
	}
}
