package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/statedir"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// siteLab is a cluster with the sites main and b, which are 60 ms apart. The names of the nodes begin with a and b.
type siteLab struct {
	*cluster.Cluster
	link  *cluster.SiteLink
	nodes map[string][]*cluster.Node // by site
}

// newSiteLab returns nil if it has run the test in other namespaces, and the caller must return.
func newSiteLab(t *testing.T) *siteLab {
	needsPgBackRest(t)
	t.Parallel()
	if !cluster.InNamespaces(t) {
		return nil
	}
	link := cluster.NewSiteLink(t, 60*time.Millisecond)
	return &siteLab{cluster.New(t), link, map[string][]*cluster.Node{}}
}

// add starts nodes of a group, or arbiters for fsm.NoGroup.
func (l *siteLab) add(group fsm.GroupID, names ...string) {
	for _, name := range names {
		l.addAt(map[byte]string{'a': "main", 'b': "b"}[name[0]], group, name)
	}
}

// addAt is add for nodes whose names do not show their site.
func (l *siteLab) addAt(site string, group fsm.GroupID, names ...string) {
	flags := l.Flags
	defer func() { l.Flags = flags }()
	for _, name := range names {
		l.Hosts = append(l.Hosts, l.link.NewHost(map[string]int{"main": 1, "b": 2}[site]))
		l.Flags = append(slices.Clone(flags), "--site", site)
		switch {
		case len(l.Nodes) == 0:
			l.Bootstrap(name, "--ttl=10s")
		case group == fsm.NoGroup:
			l.JoinArbiter(name, "--site", site)
		default:
			l.Join(int(group), name)
		}
		l.nodes[site] = append(l.nodes[site], l.Named(name))
	}
}

func (l *siteLab) start(site string) {
	for _, n := range l.nodes[site] {
		n.Start()
	}
}

func (l *siteLab) powerOff(site string) { cluster.PowerOff(l.T, l.nodes[site]...) }

// waitReady waits until the cluster is healthy at a site, and the other site could take over with every earlier commit.
func (l *siteLab) waitReady(active string) {
	l.T.Helper()
	since := time.Now()
	l.WaitState("site "+active+" is active, and the other site is ready", func(st view.Status) error {
		c := view.NewCluster(st)
		isForeign := func(name string) bool { return !slices.Contains(c.Sites.ActiveNodes, name) }
		if !c.Healthy || c.Sites.Active != active || len(c.Sites.ListFaults()) > 0 || len(c.Raft.Voters) < 3 ||
			slices.ContainsFunc(c.Raft.Voters, isForeign) || c.Sites.NeedsPoint && c.Sites.Point.Before(since) {
			return fmt.Errorf("%+v", *c.Sites)
		}
		return nil
	})
}

// waitOutput waits until a command prints a text.
func (l *siteLab) waitOutput(n *cluster.Node, text string, args ...string) (r cluster.Result) {
	l.T.Helper()
	l.Eventually(fmt.Sprintf("%v on %s says %q", args, n.Name, text), func() error {
		r = n.CLI(args...)
		if !strings.Contains(r.Out+r.Err, text) {
			return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
		}
		return nil
	})
	return r
}

func (l *siteLab) switchOver(to string) {
	l.T.Helper()
	r := runCommand(l.Cluster, l.nodes[to][0], "site", "switchover", "--to", to, "--yes", "--wait", "2m")
	l.T.Log(r.Err + r.Out)
	for _, id := range l.State().GroupIDs() {
		if p := l.WaitPrimary(int(id)); !slices.Contains(l.nodes[to], p) {
			l.T.Fatalf("%s is a primary after the move to %s", p.Name, to)
		}
	}
	l.waitReady(to)
}

func (l *siteLab) failOver(to string, flags ...string) cluster.Result {
	l.T.Helper()
	began := time.Now()
	r := l.nodes[to][0].CLI(append([]string{"site", "failover", "--yes", "--wait", "2m"}, flags...)...)
	if r.Code != 0 {
		l.T.Fatalf("site failover: exit %d\n%s%s", r.Code, r.Out, r.Err)
	}
	logDuration(l.T, r.Out+"the site failover", time.Since(began))
	return r
}

// rejoin waits until the nodes know that they were replaced, and joins them to the cluster of the node via.
func (l *siteLab) rejoin(via *cluster.Node, nodes ...*cluster.Node) {
	for _, n := range nodes {
		l.waitOutput(n, "matriarch join", "status")
	}
	cluster.PowerOff(l.T, nodes...)
	for _, n := range nodes {
		runCommand(l.Cluster, n, "join", via.Peer(), "--token", via.NewToken())
		n.Start()
	}
}

// loseOneHost powers the primary of a group off, and starts it again after a failover within its site.
func (l *siteLab) loseOneHost(group int) {
	old := l.WaitPrimary(group)
	old.PowerOff()
	if p := l.WaitPrimary(group, old); p.Name[0] != old.Name[0] {
		l.T.Fatalf("%s has replaced %s", p.Name, old.Name)
	}
	old.Start()
	l.WaitState(old.Name+" is synchronous again", func(st view.Status) error {
		if s := st.State.Groups[fsm.GroupID(group)].Sync; s.IsJoint() || !s.Has(old.ID()) {
			return errors.New("not yet")
		}
		return nil
	})
}

// rebuilds counts how often the nodes have been rewound or cloned since they joined.
type rebuilds struct{ rewinds, clones int }

func countRebuilds(nodes ...*cluster.Node) (r rebuilds) {
	for _, n := range nodes {
		r.rewinds += strings.Count(n.Log(), "data directory rewound")
		r.clones += strings.Count(n.Log(), "selected the source for cloning")
	}
	return r
}

func (l *siteLab) wantRebuilds(want rebuilds, nodes ...*cluster.Node) {
	l.T.Helper()
	if got := countRebuilds(nodes...); got != want {
		l.T.Errorf("got %+v, want %+v", got, want)
	}
}

// startPlainSites starts two hosts and an arbiter at each site.
func (l *siteLab) startPlainSites() (a1, b1 *cluster.Node) {
	l.UsesDefaultProxy = true
	l.add(0, "a1", "a2")
	l.add(fsm.NoGroup, "a3", "b3")
	l.WaitPrimary(0)
	runCommand(l.Cluster, l.Nodes[0], "config", "set", "backup=pgbackrest")
	l.add(0, "b1", "b2")
	slices.SortFunc(l.nodes["b"], func(x, y *cluster.Node) int { return strings.Compare(x.Name, y.Name) })
	l.waitReady("main")
	return l.Named("a1"), l.Named("b1")
}

func TestSiteSwitchover(t *testing.T) {
	l := newSiteLab(t)
	if l == nil {
		return
	}
	a1, b1 := l.startPlainSites()
	w := l.WriteVia(0, l.State().Nodes[a1.ID()].Proxy.Address)
	wantNumber(t, l.WaitPrimary(0), "SELECT count(*) FROM pg_replication_slots WHERE active", 1)
	wantRefusal(t, b1.CLI("failover", "--candidate", "b1", "--accept-data-loss", "--yes"), "standby site")
	wantRefusal(t, b1.CLI("site", "failover", "--yes"), "site main still answers")
	wantRefusal(t, a1.CLI("site", "failover", "--yes"), "at the active site")
	if dsn := b1.CLI("dsn").Out; !strings.Contains(dsn, a1.IP) || strings.Contains(dsn, b1.IP) {
		t.Errorf("the connection string must list only the active site: %s", dsn)
	}
	l.link.Throttle(500 << 10)
	wantRefusal(t, b1.CLI("site", "switchover", "--to", "b", "--yes"), "the link to site b is too slow")
	l.link.Throttle(0)
	if l.State().Cluster.Sites.Moving {
		t.Error("the refused site switchover has begun")
	}
	before := countRebuilds(l.Nodes...)
	for _, to := range []string{"b", "main"} {
		l.switchOver(to)
		w.WaitAck()
	}
	l.wantRebuilds(before, l.Nodes...)
	if full.Enabled() {
		l.interruptSwitchovers()
		w.WaitAck()
	}
	w.Check()
}

// interruptSwitchovers injects a fault in each step of a site switchover, and finishes at either site.
func (l *siteLab) interruptSwitchovers() {
	reboot := func(n *cluster.Node) { n.PowerOff(); n.Start() }
	for _, c := range []struct {
		to, finishAt string
		isDue        func(*fsm.State) bool
		inject       func()
	}{
		{"b", "main", func(s *fsm.State) bool { return s.Cluster.Sites.Moving }, func() {
			l.link.Cut(cluster.AllPorts)
			l.waitOutput(l.Nodes[0], "no majority", "site", "status")
			l.link.Cut(cluster.NoPort)
		}},
		{"b", "b", func(s *fsm.State) bool { return s.Groups[0].Sync.Has(l.Named("b2").ID()) }, func() {
			reboot(l.Leader())
		}},
		{"main", "b", func(s *fsm.State) bool { return s.Nodes[s.Groups[0].LastHolder].Site == "" }, func() {
			reboot(l.Named(l.State().Name(l.GroupState(0).LastHolder)))
		}},
	} {
		l.abandonSwitchover(c.to, c.isDue)
		c.inject()
		l.WaitPrimary(0)
		l.waitOutput(l.nodes[c.finishAt][0], "becomes the active site", "site", "switchover", "--to", c.finishAt,
			"--dry-run")
		l.switchOver(c.finishAt)
	}
	l.loseOneHost(0)
}

// abandonSwitchover starts a site switchover, and kills the command as soon as isDue is true.
func (l *siteLab) abandonSwitchover(to string, isDue func(*fsm.State) bool) {
	var output strings.Builder
	command := l.nodes[to][0].Command("site", "switchover", "--to", to, "--yes")
	command.Stderr = &output
	require.NoError(l.T, command.Start())
	var hasFailed atomic.Bool
	var exit sync.WaitGroup
	exit.Go(func() { hasFailed.Store(command.Wait() != nil) })
	isReached := false
	l.Catch("the step is reached", func() bool {
		s := l.State()
		isReached = isDue(s) || s.Cluster.Sites.Active.String() == to
		return isReached || hasFailed.Load()
	})
	_ = command.Process.Kill()
	exit.Wait()
	if !isReached {
		l.T.Fatalf("site switchover --to %s: %s", to, &output)
	}
}

func TestSiteFailover(t *testing.T) {
	full.Only(t)
	l := newSiteLab(t)
	if l == nil {
		followedRunbooks.Store("site-lost", true)
		followedRunbooks.Store("site-not-ready", true)
		return
	}
	a1, b1 := l.startPlainSites()
	mustRun(t, a1, "config", "set", "-p", "wal_keep_size=0", "--yes")
	l.WaitPrimary(0).Exec("app", "CREATE TABLE marks AS SELECT 1 AS n")
	const sum = "SELECT sum(n) FROM marks"

	followRunbook(l.Cluster, "site-not-ready", func(t *testing.T, o *operator) {
		before := countRebuilds(l.nodes["b"]...)
		l.link.Cut(cluster.PeerPort)
		o.waitProblem("site-not-ready")
		o.runNext(a1, "no majority")
		wantRefusal(t, b1.CLI("site", "failover", "--yes"), "still answers")
		l.link.Cut(cluster.AllPorts)
		l.waitOutput(b1, "cannot reach the active site", "status")
		l.WaitPrimary(0).Exec("app", "INSERT INTO marks VALUES (2)")
		l.loseOneHost(0)
		l.recycleWAL(0)
		l.link.Cut(cluster.NoPort)
		l.waitReady("main")
		o.runNext(a1, "would promote")
		waitNumber(l.Cluster, b1, sum, 3)
		l.wantRebuilds(before, l.nodes["b"]...)
	})
	followRunbook(l.Cluster, "site-lost", func(t *testing.T, o *operator) {
		before, old := countRebuilds(l.Nodes...), l.WaitPrimary(0)
		l.link.Cut(cluster.AllPorts)
		o.runNext(b1, "would promote", "only cut off", b1.IP)
		old.Exec("app", "INSERT INTO marks VALUES (100)") // A cut link cannot prevent this.
		l.recycleWAL(0)
		l.waitOutput(b1, "matriarch runbook site-lost", "status")
		l.link.Cut(cluster.NoPort)
		l.Eventually("the old primary stops", func() error { return checkAbove(1, float64(old.PostgresProcesses())) })
		wantRefusal(t, old.CLI("dsn"), "has been replaced")
		l.rejoin(b1, others(l.nodes["main"], old)...)
		o.with("ADDRESS", b1.Peer()).with("TOKEN", b1.NewToken()).runNext(old)
		l.waitReady("b")
		wantNumber(t, old, sum, 3)
		l.wantRebuilds(rebuilds{before.rewinds + 2, before.clones}, l.Nodes...)
		l.loseOneHost(0)
		l.waitReady("b")
	})
	l.Run("two failovers, and a cold start behind a cut link", func(t *testing.T) {
		l.powerOff("b")
		l.link.Cut(cluster.AllPorts)
		l.interruptFailovers(t)
		l.WaitPrimary(0).Exec("app", "INSERT INTO marks VALUES (4)")
		l.start("b")
		l.waitOutput(b1, "matriarch site resume", "status")
		mustRun(t, b1, "site", "resume", "--yes", "--wait", "2m")
		l.link.Cut(cluster.NoPort)
		l.rejoin(a1, l.nodes["b"]...)
		l.waitReady("main")
		waitNumber(l.Cluster, b1, sum, 7)
	})
	l.Run("a cold start with the link up needs no operator", func(*testing.T) {
		l.powerOff("main")
		l.start("main")
		l.waitReady("main")
	})
}

// interruptFailovers interrupts a failover to the site main after its promises, and withdraws it. It then starts two
// failovers at once, and restarts the whole site as soon as one of them is final.
func (l *siteLab) interruptFailovers(t *testing.T) {
	a1, a2, a3 := l.Named("a1"), l.Named("a2"), l.Named("a3")
	l.powerOff("main")
	wantRefusal(t, a1.CLI("recover", "--confirm", "a1"), "site failover")
	const promised = 1 + 2*fsm.SiteIncarnationStep
	for _, n := range []*cluster.Node{a2, a3} {
		record := statedir.SiteRecord{Promise: decide.SitePromise{Incarnation: promised, Founder: a2.ID()}}
		require.NoError(t, statedir.Dir(n.Dir).SaveSiteRecord(record))
	}
	a1.Start()
	a3.Start()
	l.waitOutput(a1, "takes part in another site failover", "site", "failover", "--yes")
	wantRefusal(t, a1.CLI("site", "failover", "--abort", "--yes"), "may have made the failover final")
	a2.Start()
	l.waitOutput(a1, "the site failover is withdrawn", "site", "failover", "--abort", "--yes")
	countFounders := func() (count float64) {
		for _, n := range l.nodes["main"] {
			if r, _ := statedir.Dir(n.Dir).LoadSiteRecord(); r.Failover.Incarnation > promised {
				count++
			}
		}
		return count
	}
	for _, n := range []*cluster.Node{a1, a2} {
		command := n.Command("site", "failover", "--yes", "--wait", "1s")
		command.Stderr = os.Stderr // If no failover becomes final, the test's output has the reasons.
		go func() { _ = command.Run() }()
	}
	l.Catch("a failover is final", func() bool { return countFounders() > 0 })
	l.powerOff("main")
	l.start("main")
	l.WaitPrimary(0)
	if count := countFounders(); count != 1 {
		t.Errorf("%v nodes have founded an incarnation", count)
	}
}

// recycleWAL makes the primary of a group remove its current WAL segment.
func (l *siteLab) recycleWAL(group int) {
	p := l.WaitPrimary(group)
	segment := query[string](l.T, p, "SELECT pg_walfile_name(pg_switch_wal())")
	l.Eventually(segment+" is recycled", func() error {
		p.Exec("app", "CHECKPOINT")
		return checkNumber(p, "SELECT count(*) FROM pg_ls_waldir() WHERE name <= '"+segment+"' AND size > 1e6 AND "+
			"length(name) = 24", 0)
	})
}

// startCitusSites starts three groups, of which only group 1 has a standby at the site main.
func (l *siteLab) startCitusSites(pointEvery string) {
	l.Flags = []string{"--pg-bin", pgtest.Bin()}
	l.add(0, "a0")
	l.add(1, "a1", "a1x")
	l.add(2, "a2")
	l.WaitHealthy()
	waitMetadataInSync(l.Cluster, l.Nodes[0])
	runCommand(l.Cluster, l.Nodes[0], "citus", "drain", "2", "--undo") // The group has no standby.
	runCommand(l.Cluster, l.Nodes[0], "config", "set", "backup=pgbackrest", "restore_point_every="+pointEvery)
	createBankTables(l.Cluster)
}

// startTransfers moves money through the given nodes, until the returned function is called.
func (l *siteLab) startTransfers(nodes ...*cluster.Node) (stop func()) {
	ctx, cancel := context.WithCancel(l.T.Context())
	var clients sync.WaitGroup
	var done atomic.Int64
	for _, n := range nodes {
		clients.Go(func() { runTransfers(ctx, n, &done) })
	}
	l.Eventually("transfers succeed", func() error { return checkAbove(float64(done.Load()), 10) })
	return func() { cancel(); clients.Wait() }
}

// checkBank returns an error if a distributed transaction is torn, or is left prepared.
func (l *siteLab) checkBank() error {
	errs := []error{checkNumber(l.WaitPrimary(0), "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance)}
	for group := range 3 {
		errs = append(errs, checkNumber(l.WaitPrimary(group), "SELECT count(*) FROM pg_prepared_xacts", 0))
	}
	return errors.Join(errs...)
}

func TestSitesWithCitus(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	l := newSiteLab(t)
	if l == nil {
		return
	}
	l.startCitusSites("5s")
	l.add(0, "b0")
	l.add(1, "b1")
	a0, b0 := l.Named("a0"), l.Named("b0")
	l.waitOutput(a0, "group 2 has no member at site b", "site", "status")
	l.waitOutput(b0, "group 2 has no member at site b", "site", "failover", "--yes")
	l.add(2, "b2")
	l.waitReady("main")
	if code := httpStatus(t, b0, "/readiness"); code != 200 {
		t.Errorf("/readiness of a held standby: %d", code)
	}
	clones := countRebuilds(l.Nodes...).clones
	l.Run("failover with one group stalled", func(t *testing.T) { l.failOverWithStalledGroup(t) })
	l.Run("the old site returns by a rewind", func(t *testing.T) {
		l.start("main")
		l.rejoin(b0, l.nodes["main"]...)
		l.waitReady("b")
		if got := countRebuilds(l.Nodes...).clones; got != clones {
			t.Errorf("%d nodes were cloned", got-clones)
		}
	})
	l.Run("switchover", func(t *testing.T) {
		before := countRebuilds(l.Nodes...)
		stop := l.startTransfers(a0, b0, b0, b0, b0) // Some transaction is always crossing the link.
		l.switchOver("main")
		stop()
		l.Eventually("the sum is right", l.checkBank)
		l.wantRebuilds(before, l.Nodes...)
	})
	l.Run("without holding, the sum is wrong", func(t *testing.T) {
		mustRun(t, a0, "config", "set", "restore_point_every=off")
		for group := range 3 {
			l.waitReplayed(group)
		}
		l.Named("b2").PowerOff()
		const accountIn = `(SELECT min(id) FROM generate_series(1, 100) id, pg_dist_placement
			WHERE shardid = get_shard_id_for_distribution_column('accounts', id) AND groupid = %d)`
		update := "UPDATE accounts SET balance = balance + %d WHERE id = %d"
		from, to := query[int](t, a0, fmt.Sprintf(accountIn, 1)), query[int](t, a0, fmt.Sprintf(accountIn, 2))
		a0.Exec("app", "BEGIN", fmt.Sprintf(update, -428, from), fmt.Sprintf(update, 428, to), "COMMIT")
		l.waitReplayed(1)
		l.powerOff("main")
		l.Named("b2").Start()
		l.waitOutput(b0, "there is no restore point", "site", "failover", "--yes")
		l.failOver("b", "--accept-inconsistency")
		wantNumber(t, b0, "SELECT sum(balance) FROM accounts", bankAccounts*bankBalance-428)
	})
}

// waitReplayed waits until a group's standby at the site b has replayed the primary's current WAL.
func (l *siteLab) waitReplayed(group int) {
	end := query[string](l.T, l.WaitPrimary(group), "SELECT pg_current_wal_lsn()::text")
	waitNumber(l.Cluster, l.nodes["b"][group], "SELECT (pg_last_wal_replay_lsn() >= '"+end+"')::int", 1)
}

// failOverWithStalledGroup loses the active site and the repository during transfers and a shard move, just after a
// failover within that site. One group of the standby site has stopped fetching, and the whole site restarts.
func (l *siteLab) failOverWithStalledGroup(t *testing.T) {
	a0, b0 := l.Named("a0"), l.Named("b0")
	before := countRebuilds(l.nodes["b"]...)
	a0.Exec("app", "CREATE TABLE marks AS SELECT 1 AS n")
	stop := l.startTransfers(a0, l.Named("a2"))
	l.loseOneHost(1)
	startBlockedShardMove(l.Cluster, 2)
	l.waitReady("main")
	l.Named("b2").PowerOff()
	a0.Exec("app", "INSERT INTO marks VALUES (100)")
	stalledAt := time.Now()
	l.loseOneHost(1)
	waitRestorePoint(l.Cluster, stalledAt)
	cluster.PowerOff(t, l.Nodes...)
	stop()
	repository := os.Getenv("PGBACKREST_REPO1_PATH")
	runShell(t, "chmod 0 "+repository+"/*/matriarch-*")
	defer runShell(t, "chmod 750 "+repository+"/*/matriarch-*")
	l.start("b")
	l.waitOutput(b0, "would promote", "site", "status")
	if r := l.failOver("b"); !strings.Contains(r.Out+r.Err, "repository is unavailable") {
		t.Errorf("the command does not mention the lost repository: %s", r.Out+r.Err)
	}
	if err := l.checkBank(); err != nil {
		t.Error(err)
	}
	wantNumber(t, b0, "SELECT sum(n) FROM marks", 1)
	wantNumber(t, b0, "SELECT count(*) FROM pg_dist_background_job WHERE state = 'cancelled'", 1)
	if point := l.State().Cluster.Sites.Failover.Point.At; point.IsZero() || point.After(stalledAt) {
		t.Errorf("the announced point is %s, but a group stalled at %s", point, stalledAt)
	}
	l.wantRebuilds(before, l.nodes["b"]...)
}
