package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/subscriber"
)

// These are the slots of a consumerLab.
const (
	permanentSlot = "permanent" // 'matriarch slots add' has created it.
	plainSlot     = "plain"     // The subscriber has created it.
	flaggedSlot   = "flagged"   // The subscriber has created it with the flag failover, from PostgreSQL 17 on.
)

// consumerLab is a cluster with a writer, and with one subscription for each slot.
type consumerLab struct {
	*cluster.Cluster
	*subscriber.Subscriber
	slots            []string
	hasFailoverSlots bool
	sites            *siteLab    // only for the site moves
	upgrades         *upgradeLab // only for the upgrade
}

// TestConsumersContinueOrAreReported runs subscriptions through each operation in the guide's table. Each subscription
// must end with the primary's rows, unless the operation returns its slot as one that 'status --check' must report.
// TestConsumersSurviveTakeoverAndUndo in test/takeover has the remaining rows.
func TestConsumersContinueOrAreReported(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		start   func(*testing.T) *consumerLab
		operate func(*consumerLab) (reported []string)
	}{
		{"switchover", startConsumerLab, (*consumerLab).switchOver},
		{"reboot", startConsumerLab, (*consumerLab).reboot},
		{"failover", startConsumerLab, (*consumerLab).failOver},
		{"restart", startConsumerLab, (*consumerLab).restart},
		{"restore", startConsumerLab, (*consumerLab).restore},
		{"adoption", startAdoptedConsumerLab, (*consumerLab).keepAdoptedSlot},
		{"upgrade", startOldConsumerLab, (*consumerLab).upgrade},
		{"site_switchover", startSiteConsumerLab, (*consumerLab).switchSiteOver},
		{"site_failover", startSiteConsumerLab, (*consumerLab).failSiteOver},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name != "switchover" {
				full.Only(t)
			}
			l := c.start(t)
			if l == nil { // The test has run in other namespaces.
				return
			}
			reported := c.operate(l)
			for _, slot := range l.slots {
				if !slices.Contains(reported, slot) {
					l.AwaitEqualRows(slot)
				}
			}
			l.resolveReports(reported)
		})
	}
}

func startConsumerLab(t *testing.T) *consumerLab {
	c, _ := startThreeNodes(t)
	return subscribeTo(c, c.Nodes...)
}

func subscribeTo(c *cluster.Cluster, members ...*cluster.Node) *consumerLab {
	p := c.WaitPrimary(0)
	p.Exec(cluster.Database, subscriber.Setup...)
	l := &consumerLab{
		Cluster: c, Subscriber: subscriber.Start(c, cluster.Database, members...),
		slots:            []string{permanentSlot, plainSlot},
		hasFailoverSlots: query[int](c.T, p, "SELECT current_setting('server_version_num')::int") >= 170000,
	}
	runCommand(c, p, "slots", "add", permanentSlot, "--type=logical", "--database=app", "--plugin=pgoutput")
	l.Subscribe(permanentSlot, "create_slot = false")
	l.Subscribe(plainSlot, "create_slot = true")
	if l.hasFailoverSlots {
		l.slots = append(l.slots, flaggedSlot)
		l.Subscribe(flaggedSlot, "failover = true")
	}
	return l
}

// awaitCopies waits until the cluster knows all slots, and the standbys of the active site could keep them.
// Checkpoints let PostgreSQL finish its copies sooner.
func (l *consumerLab) awaitCopies() {
	l.WaitState("the standbys have copied the slots", func(st view.Status) error {
		p, g := l.WaitPrimary(0), st.State.Groups[0]
		p.Exec("postgres", "CHECKPOINT")
		known := g.ListLogicalSlots()
		// The list may still have the slot with which a subscription has copied its table, so the names must match.
		isCurrent := slices.Equal(slices.Sorted(slices.Values(known)), slices.Sorted(slices.Values(l.slots)))
		if !isCurrent || !view.NewCluster(st).Healthy {
			return fmt.Errorf("the cluster is unhealthy, or knows only the slots %v", known)
		}
		const count = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary"
		for _, n := range st.State.Members(0) {
			if n.ID == p.ID() || st.State.IsPassive(n) {
				continue
			}
			got, err := cluster.Query[int](l.Named(n.Name), "postgres", count)
			if got < len(known) || decide.MissesSlotCopies(n) {
				return errors.Join(err, fmt.Errorf("%s has %d copies: %v", n.Name, got, n.Report.Conditions))
			}
		}
		return nil
	})
}

// resolveReports checks that exactly the given slots are reported, until the operator resets each.
func (l *consumerLab) resolveReports(reported []string) {
	p := l.WaitPrimary(0)
	for _, slot := range reported {
		l.Eventually("status --check and the alert report "+slot, func() error {
			r := p.CLI("status", "--check")
			if r.Code == 0 || !strings.Contains(r.Out, "slots reset "+slot) ||
				!strings.Contains(scrape(l.T, l.Leader()), `code="slot-unsafe"`) {
				return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		l.Exec(slot, "ALTER SUBSCRIPTION "+slot+" DISABLE")
		waitNumber(l.Cluster, p, "SELECT count(*) FROM pg_replication_slots WHERE active AND slot_name = '"+slot+"'", 0)
		runCommand(l.Cluster, p, "slots", "reset", slot)
		wantNumber(l.T, p, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+slot+"'", 1)
	}
	l.Eventually("status --check passes", func() error {
		if r := p.CLI("status", "--check"); r.Code != 0 {
			return errors.New(r.Out + r.Err)
		}
		return nil
	})
}

// wantNamed fails the test unless a command has warned of the slots.
func (l *consumerLab) wantNamed(r cluster.Result, slots ...string) {
	l.T.Helper()
	for _, slot := range slots {
		if !strings.Contains(r.Out+r.Err, slot) {
			l.T.Errorf("the command does not name the slot %s:\n%s%s", slot, r.Out, r.Err)
		}
	}
}

// switchOver moves the primary twice, at once after the slots were created. One more slot has no consumer, and needs
// WAL and catalog rows that the standbys no longer have a reason to keep.
func (l *consumerLab) switchOver() []string {
	p := l.WaitPrimary(0)
	l.createIdleSlot(p)
	const tableSync = "pg_1_sync_2_3"
	p.Exec(cluster.Database, "SELECT pg_create_logical_replication_slot('"+tableSync+"', 'pgoutput')")
	wantRefusal(l.T, p.CLI("switchover", "--dry-run"), "copying tables with these slots: "+tableSync)
	p.Exec(cluster.Database, "SELECT pg_drop_replication_slot('"+tableSync+"')")
	clone := others(l.Nodes, p)[0]
	runCommand(l.Cluster, p, "reinit", clone.Name, "--wait", "--yes")
	for _, candidate := range []*cluster.Node{clone, p} {
		l.WaitHealthy()
		runCommand(l.Cluster, p, "switchover", "--candidate", candidate.Name, "--yes")
		l.checkIdleSlot(candidate)
	}
	p.Exec(cluster.Database, "SELECT pg_drop_replication_slot('idle')")
	for _, n := range l.Nodes {
		waitNumber(l.Cluster, n, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'idle'", 0)
	}
	return nil
}

// createIdleSlot creates a slot with two unread rows, and changes the catalogs between and after them.
func (l *consumerLab) createIdleSlot(p *cluster.Node) {
	p.Exec(cluster.Database, "CREATE TABLE unread (n int)",
		"SELECT pg_create_logical_replication_slot('idle', 'test_decoding')", "INSERT INTO unread VALUES (1)",
		"ALTER TABLE unread ADD m int", "INSERT INTO unread VALUES (2)", "DROP TABLE unread",
		"VACUUM FULL pg_class", "VACUUM FULL pg_attribute", "SELECT pg_switch_wal()", "CHECKPOINT")
}

func (l *consumerLab) checkIdleSlot(p *cluster.Node) {
	const unread = "SELECT count(*) FROM pg_logical_slot_peek_changes('idle', NULL, NULL) " +
		"WHERE data LIKE 'table public.unread: INSERT%'"
	waitNumber(l.Cluster, p, unread, 2)
}

// reboot stops the primary's node at once after the slots were created.
func (l *consumerLab) reboot() []string {
	old := l.WaitPrimary(0)
	l.createIdleSlot(old)
	old.Interrupt()
	l.checkIdleSlot(l.WaitPrimary(0, old))
	old.Start()
	l.WaitHealthy()
	return nil
}

func (l *consumerLab) failOver() []string {
	old := l.WaitPrimary(0)
	l.createIdleSlot(old)
	slots := l.slots
	l.slots = append(slices.Clone(slots), "idle")
	l.awaitCopies()
	l.slots = slots
	old.PowerOff()
	next := l.WaitPrimary(0, old)
	l.checkIdleSlot(next)
	old.Start()
	l.WaitHealthy()
	if l.hasFailoverSlots {
		return nil
	}
	runCommand(l.Cluster, next, "slots", "reset", "idle", "--keep")
	return l.slots
}

// restart also drops all slots after a switchover, which must leave no copy.
func (l *consumerLab) restart() []string {
	p := l.WaitPrimary(0)
	runCommand(l.Cluster, p, "restart", "--node", p.Name, "--yes")
	for _, slot := range l.slots {
		l.AwaitEqualRows(slot)
	}
	l.resolveReports(nil)
	runCommand(l.Cluster, p, "switchover", "--yes")
	runCommand(l.Cluster, p, "slots", "drop", permanentSlot)
	for _, slot := range l.slots {
		l.Exec(slot, "ALTER SUBSCRIPTION "+slot+" DISABLE")
		if slot != permanentSlot {
			l.Exec(slot, "DROP SUBSCRIPTION "+slot)
		}
	}
	l.slots = nil
	for _, n := range l.Nodes {
		waitNumber(l.Cluster, n, "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'", 0)
	}
	l.WaitState("the slots are forgotten", func(st view.Status) error {
		if g := st.State.Groups[0]; len(g.OtherSlots) > 0 || !g.Slots[0].Gone {
			return fmt.Errorf("%+v %+v", g.Slots, g.OtherSlots)
		}
		return nil
	})
	return nil
}

func (l *consumerLab) restore() []string {
	needsPgBackRest(l.T)
	l.awaitCopies()
	p := l.WaitPrimary(0)
	runCommand(l.Cluster, p, "config", "set", "backup=pgbackrest")
	waitBackups(l.Cluster, 1)
	runCommand(l.Cluster, p, "backup", "point", "earlier")
	l.wantNamed(runCommand(l.Cluster, p, "restore", "--to", "earlier", "--yes"), l.slots...)
	return l.slots
}

func startAdoptedConsumerLab(t *testing.T) *consumerLab {
	t.Parallel()
	c := cluster.New(t)
	old := newLegacy(t, c, "n1", "wal_level = logical")
	old.editFile("pg_hba.conf", func(rules string) string { return "host all feed all scram-sha-256\n" + rules })
	old.psql("shop", append(slices.Clone(subscriber.Setup), "SELECT pg_reload_conf()")...)
	l := &consumerLab{
		Cluster: c, Subscriber: subscriber.Start(c, "shop", old.Node, c.NewNode("n2", 0)), slots: []string{plainSlot},
	}
	l.Subscribe(plainSlot, "create_slot = true")
	old.adopt(c, longLease)
	old.Start()
	return l
}

func (l *consumerLab) keepAdoptedSlot() []string {
	p, standby := l.WaitPrimary(0), l.Named("n2")
	l.AwaitEqualRows(plainSlot)
	wantExitZero(l.T, standby.JoinOnly(l.Token, p.Peer()))
	standby.Start()
	l.WaitHealthy()
	runCommand(l.Cluster, p, "switchover", "--yes")
	return nil
}

// upgrade keeps the subscriptions and an idle slot that has no unread change, but loses a stalled slot.
func (l *consumerLab) upgrade() []string {
	p, u := l.WaitPrimary(0), l.upgrades
	l.Subscribe("stalled", "create_slot = true")
	l.Exec("stalled", "ALTER SUBSCRIPTION stalled DISABLE")
	// An unread message counts, unless it is Matriarch's.
	for _, plugin := range []string{"pgoutput", "test_decoding"} {
		p.Exec("postgres", "SELECT pg_create_logical_replication_slot('outbox', '"+plugin+"')",
			"SELECT pg_logical_emit_message(true, 'orders', 'x')")
		wantRefusal(l.T, p.CLI(u.upgradeArgs()...), "logical slot outbox would be lost (it has unread changes)")
		p.Exec("postgres", "SELECT pg_drop_replication_slot('outbox')")
	}
	p.Exec("postgres", "SELECT pg_create_logical_replication_slot('idle', 'test_decoding')",
		"SELECT pg_create_logical_replication_slot('idle_too', 'pgoutput')",
		"SELECT pg_logical_emit_message(true, 'matriarch', 'probe')")
	l.AwaitEqualRows(plainSlot)
	l.slots = append(l.slots, "stalled")
	r := p.CLI(u.upgradeArgs()...)
	wantRefusal(l.T, r, "logical slot stalled would be lost")
	if strings.Count(r.Err, "would be lost") != 1 {
		l.T.Errorf("the upgrade objects to other slots too: %s", r.Err)
	}
	l.wantNamed(cluster.Result{Err: u.upgrade("--drop-slots")}, l.slots...)
	wantNumber(l.T, p, "SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'idle%'", 2)
	return []string{"stalled"}
}

func startSiteConsumerLab(t *testing.T) *consumerLab {
	sites := newSiteLab(t)
	if sites == nil {
		return nil
	}
	sites.startPlainSites()
	l := subscribeTo(sites.Cluster, sites.Named("a1"), sites.Named("a2"), sites.Named("b1"), sites.Named("b2"))
	l.sites = sites
	return l
}

func (l *consumerLab) switchSiteOver() []string {
	l.sites.switchOver("b")
	return nil
}

func (l *consumerLab) failSiteOver() []string {
	l.sites.waitReady("main")
	for _, name := range []string{"b1", "b2"} { // The cluster state crosses the link asynchronously.
		l.Eventually(name+" knows all slots", func() error {
			st, err := l.Named(name).Status()
			if err == nil && len(st.State.Groups[0].ListLogicalSlots()) < len(l.slots) {
				return errNotYet
			}
			return err
		})
	}
	l.sites.powerOff("main")
	l.wantNamed(l.sites.failOver("b"), l.slots...)
	return l.slots
}

func startOldConsumerLab(t *testing.T) *consumerLab {
	u := startOldGroup(t)
	l := subscribeTo(u.Cluster, u.Nodes...)
	l.upgrades = u
	l.awaitCopies()
	return l
}

// TestCitusMayUseItsOutputPlugin needs a minor release that has output_plugin_libraries.
func TestCitusMayUseItsOutputPlugin(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	c := withWorkers(t)
	p := c.WaitPrimary(0)
	waitMetadataInSync(c, p)
	if !query[bool](t, p, "SELECT current_setting('output_plugin_libraries', true) IS NOT NULL") {
		t.Skip("this release of PostgreSQL allows all output plugins")
	}
	p.Exec(cluster.Database, "CREATE TABLE online (n int PRIMARY KEY)", "INSERT INTO online VALUES (1), (2)",
		"SELECT create_distributed_table_concurrently('online', 'n', shard_count => 2)",
		"SELECT isolate_tenant_to_new_shard('online', 1)")
	wantNumber(t, p, "SELECT count(*) FROM online", 2)
	wantRefusal(t, p.CLI("slots", "add", "cdc", "--type=logical", "--database=app", "--plugin=plpgsql"),
		"add plpgsql to that list with 'matriarch config set -p output_plugin_libraries=LIST'")
}
