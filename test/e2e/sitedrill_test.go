package e2e

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// remove removes the nodes of a site from the cluster of the node via.
func (l *siteLab) remove(via *cluster.Node, site string) {
	for _, n := range l.nodes[site] {
		l.waitOutput(via, "removed node", "remove", n.Name, "--yes")
	}
}

// rebuild erases the stopped hosts of a site, and joins them as new nodes.
func (l *siteLab) rebuild(via *cluster.Node, site string) {
	for _, n := range l.nodes[site] {
		require.NoError(l.T, errors.Join(os.RemoveAll(n.Dir), os.Remove(n.Config())))
		args := []string{"join", via.Peer(), "--token", via.NewToken(), "--site", site}
		if n.Group == int(fsm.NoGroup) {
			args = append(args, "--arbiter", "--name", n.Name, "--state-dir", n.Dir, "--advertise", n.Peer())
		} else {
			args = append(args, n.HostFlags()...)
		}
		runCommand(l.Cluster, n, args...)
		n.Start()
	}
}

// writeAtStandbySite fails over behind a cut link, writes, and returns the name of the new backups.
func (l *siteLab) writeAtStandbySite() (backupName string) {
	b1 := l.Named("b1")
	l.waitOutput(b1, "would promote", "site", "status")
	l.failOver("b", "--run-hooks")
	l.Eventually("site b has archived a write", func() error {
		st, err := b1.Status()
		if err != nil || st.State.Groups[0].Archived.LSN == 0 {
			return fmt.Errorf("nothing is archived: %w", err)
		}
		backupName = st.State.RepositoryName(0)
		l.Named(st.State.Name(st.State.Groups[0].LastHolder)).Exec("app", "INSERT INTO marks VALUES (100)")
		return nil
	})
	return backupName
}

// TestSiteDrill checks that production survives a drill under writes, even if the link returns too early. It then
// undoes a mistaken failover in both of the guide's ways.
func TestSiteDrill(t *testing.T) {
	full.Only(t)
	l := newSiteLab(t)
	if l == nil {
		return
	}
	l.EditConfig = func(cfg *config.Config) { // No power switch answers, so a fenced primary would have no successor.
		cfg.Hooks.FenceCommand = []string{"/bin/false"}
		cfg.Hooks.PrePromote = []string{"/bin/true"}
	}
	a1, b1 := l.startPlainSites()
	l.WaitPrimary(0).Exec("app", "CREATE TABLE marks AS SELECT 1 AS n")
	const sum = "SELECT sum(n) FROM marks"
	idleSince := time.Now().Add(time.Second)
	l.WaitState("the possible loss of an idle cluster does not grow", func(st view.Status) error {
		return checkAbove(view.NewSites(st).KeptUntil.Sub(idleSince).Seconds(), 0)
	})
	oldBackups, w := l.State().RepositoryName(0), l.WriteVia(0, l.State().Nodes[a1.ID()].Proxy.Address)
	var backupNames []string

	l.Run("the loss is known in advance", func(t *testing.T) {
		r := l.waitOutput(b1, "This loses the commits after", "site", "failover", "--dry-run")
		if r.Code != 0 || !strings.Contains(r.Out+r.Err, oldBackups) {
			t.Errorf("exit %d, want the name of the backups in\n%s%s", r.Code, r.Out, r.Err)
		}
		require.Regexp(t, `Hooks at a promotion of b\d: hooks.pre_promote\.`, r.Out+r.Err)
		l.waitOutput(a1, "Hooks at a promotion of b1, b2: hooks.pre_promote.", "site", "switchover", "--to", "b",
			"--dry-run")
		l.waitOutput(a1, "lose the commits after", "site", "status")
		if list := a1.CLI("list").Out; !regexp.MustCompile(`(?m)\| b1 .*\| b +\|$`).MatchString(list) {
			t.Errorf("no site in\n%s", list)
		}
		metric := regexp.MustCompile(`matriarch_site_possible_loss_seconds\{.*site="b".*\} (.*)`)
		match := metric.FindStringSubmatch(scrape(t, l.Leader()))
		if seconds, _ := strconv.ParseFloat(match[1], 64); seconds > 3600 {
			t.Errorf("the metric is %s", match[1])
		}
	})
	l.Run("a drill", func(t *testing.T) {
		primary := l.WaitPrimary(0)
		l.link.Cut(cluster.AllPorts)
		primary.Exec("app", "INSERT INTO marks VALUES (2)", "SELECT pg_switch_wal()")
		waitNumber(l.Cluster, b1, sum, 3) // Only the archive has this commit.
		l.remove(a1, "b")
		l.waitOutput(b1, "would promote", "site", "status")
		l.waitOutput(l.nodes["b"][0], "would run the hooks of b1, b2", "site", "failover", "--yes")
		backupNames = append(backupNames, l.writeAtStandbySite())
		l.waitOutput(b1, "bootstrap --from-backup "+oldBackups, "backup", "list")
		l.waitOutput(b1, "bootstrap --from-backup "+oldBackups, "restore", "--to", "before-loss", "--yes")
		l.link.Cut(cluster.NoPort) // The guide stops site b first, but production must not depend on that.
		l.powerOff("b")
		l.start("b")
		l.waitOutput(b1, "mt1.", "token", "create")
		joiner := l.Named("a3")
		wantRefusal(t, joiner.CLI("join", b1.Peer(), "--token", b1.NewToken()), "as for a drill")
		w.WaitAck()
		l.powerOff("b")
		l.rebuild(a1, "b")
		l.waitReady("main")
		waitNumber(l.Cluster, b1, sum, 3)
	})
	l.Run("a mistaken failover, with the link still cut", func(t *testing.T) {
		l.link.Cut(cluster.AllPorts)
		backupNames = append(backupNames, l.writeAtStandbySite())
		l.powerOff("b")
		l.link.Cut(cluster.NoPort)
		for _, n := range l.nodes["b"] {
			wantRefusal(t, n.CLI("join", a1.Peer(), "--token", a1.NewToken()), "matriarch remove "+n.Name)
		}
		l.remove(a1, "b")
		l.rebuild(a1, "b")
		l.waitReady("main")
		w.WaitAck()
	})
	l.Run("a mistaken failover, after the link has returned", func(t *testing.T) {
		old := l.WaitPrimary(0)
		l.link.Cut(cluster.AllPorts)
		backupNames = append(backupNames, l.writeAtStandbySite())
		old.Exec("app", "INSERT INTO marks VALUES (4)")
		l.link.Cut(cluster.NoPort)
		l.waitOutput(old, "Site main is no longer active", "site", "status")
		joiner := others(l.nodes["main"][:2], old)[0] // The operator changes their mind after one host has joined b.
		l.rejoin(b1, joiner)
		waitNumber(l.Cluster, joiner, sum, 103)
		cluster.PowerOff(t, l.Nodes...)
		runCommand(l.Cluster, old, "recover", "--confirm", old.Name)
		old.Start()
		l.remove(old, "b")
		for _, n := range others(l.nodes["main"], old) {
			runCommand(l.Cluster, n, "join", old.Peer(), "--token", old.NewToken())
			n.Start()
		}
		wantNumber(t, l.WaitPrimary(0), sum, 7)
		waitNumber(l.Cluster, joiner, sum, 7)
		l.rebuild(old, "b")
		l.waitReady("main")
		w.WaitAck()
	})
	slices.Sort(backupNames)
	if len(slices.Compact(backupNames)) != 3 {
		t.Errorf("a failover has used the backups of an earlier one: %v", backupNames)
	}
	w.Check()
}

// TestCitusAfterSiteLoss grows a cluster by a group that the standby site does not have, and then loses the active
// site, which drops all packets.
func TestCitusAfterSiteLoss(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	l := newSiteLab(t)
	if l == nil {
		return
	}
	l.Flags = []string{"--pg-bin", pgtest.Bin()}
	for group := range fsm.GroupID(3) {
		l.add(group, fmt.Sprint("a", group))
	}
	l.WaitHealthy()
	a0 := l.Named("a0")
	waitMetadataInSync(l.Cluster, a0)
	runCommand(l.Cluster, a0, "config", "set", "backup=pgbackrest", "restore_point_every=5s")
	createBankTables(l.Cluster)
	for group := range fsm.GroupID(3) {
		l.add(group, fmt.Sprint("b", group))
	}
	l.waitReady("main")
	b0 := l.Named("b0")
	wantNumber(t, b0, "SELECT count(*) FROM pg_dist_shard", 9) // This session starts Citus' maintenance daemon.

	l.add(3, "a3")
	l.waitOutput(a0, "group 3 has no member at site b", "site", "status")
	waitNumber(l.Cluster, a0, "SELECT count(*) FROM pg_dist_node WHERE groupid = 3 AND metadatasynced", 1)
	l.waitOutput(a0, "Shards may move to a group that the standby site does not have", "citus", "rebalance")
	wantNumber(t, a0, "SELECT count(*) FROM pg_dist_background_job", 0)
	a0.Exec("app", "CREATE TABLE marks AS SELECT 1 AS n")
	grownAt := time.Now()
	l.WaitState("site b has a point without group 3", func(st view.Status) error {
		if sites := view.NewSites(st); sites.Point.Before(grownAt) || len(sites.Omitted) != 1 {
			return fmt.Errorf("%+v", sites)
		}
		return nil
	})

	l.link.Cut(cluster.AllPorts)
	l.waitOutput(b0, "the archive has a newer restore point", "site", "failover", "--dry-run")
	l.powerOff("main")
	l.failOver("b")
	wantNumber(t, b0, "SELECT count(*) FROM pg_dist_node", 3)
	wantNumber(t, b0, "SELECT sum(n) FROM marks", 1)
	b0.Exec("app", "CREATE INDEX ON accounts (balance)")
	l.provokeDeadlock(b0)
	runCommand(l.Cluster, b0, "citus", "drain", "2", "--yes", "--watch", "--mode", "block_writes")
	require.NoError(t, l.checkBank())

	runCommand(l.Cluster, b0, "remove", "a3", "--yes")
	l.Hosts = append(l.Hosts, l.link.NewHost(2))
	added := l.NewNode("b1x", 1)
	if r := added.JoinOnly(b0.NewToken(), b0.Peer()); r.Code != 0 || !strings.Contains(r.Err, "the active site b") {
		t.Fatalf("join: %s", r.Err)
	}
	added.Start()
	l.WaitState("the new node is a synchronous standby at site b", func(st view.Status) error {
		if !st.State.Groups[1].Sync.Has(added.ID()) {
			return fmt.Errorf("%+v", st.State.Nodes[added.ID()])
		}
		return nil
	})
}

// provokeDeadlock lets two transactions lock rows of two workers in opposite order. Citus must cancel one of them.
func (l *siteLab) provokeDeadlock(coordinator *cluster.Node) {
	const lock = `UPDATE accounts SET balance = balance WHERE id = %d`
	const accountIn = `SELECT min(id) FROM generate_series(1, 100) id, pg_dist_placement
		WHERE shardid = get_shard_id_for_distribution_column('accounts', id) AND groupid = %d`
	ctx, results := l.T.Context(), make(chan error, 2)
	var waits []func()
	for _, groups := range [][2]int{{1, 2}, {2, 1}} {
		first := query[int](l.T, coordinator, fmt.Sprintf(accountIn, groups[0]))
		second := query[int](l.T, coordinator, fmt.Sprintf(accountIn, groups[1]))
		conn, err := coordinator.Connect(ctx, "app")
		if err == nil {
			_, err = conn.Exec(ctx, "BEGIN; SET LOCAL statement_timeout = '1min'; "+fmt.Sprintf(lock, first))
		}
		require.NoError(l.T, err)
		waits = append(waits, func() {
			_, err := conn.Exec(ctx, fmt.Sprintf(lock, second))
			_ = conn.Close(ctx)
			results <- err
		})
	}
	for _, wait := range waits {
		go wait()
	}
	const deadlockDetected = "40P01"
	if err := errors.Join(<-results, <-results); pgxutil.State(err) != deadlockDetected {
		l.T.Errorf("got %v, want a deadlock", err)
	}
}
