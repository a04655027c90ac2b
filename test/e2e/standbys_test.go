package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestKindsOfStandbys runs a cascading, an archive-only and a delayed standby through the loss of the upstream
// standby, a failover, a switchover and restarts. None of them may be cloned, and the delayed standby must not apply
// changes early.
func TestKindsOfStandbys(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	more := c.Join(0, "n4", "n5")
	p, relay, leaf, archiveOnly, delayed := nodes[0], nodes[1], nodes[2], more[0], more[1]
	c.WaitHealthy()
	newArchiveDir(c)
	waitTrue := func(n *cluster.Node, sql string, args ...any) {
		t.Helper()
		c.Eventually(fmt.Sprint(n.Name, ": ", sql, args), func() error {
			yes, err := cluster.Query[bool](n, "postgres", sql, args...)
			if err == nil && !yes {
				err = errors.New("false")
			}
			return err
		})
	}
	waitListed := func(text string) {
		t.Helper()
		c.Eventually("list shows "+text, func() error { return checkListOutput(t, leaf, text, true) })
	}
	const from = "SELECT sender_host = $1 AND status = 'streaming' FROM pg_stat_wal_receiver"
	round := 0
	waitSettled := func(upstream, syncStandby *cluster.Node) {
		t.Helper()
		waitTrue(leaf, from, upstream.IP)
		c.WaitState("the cluster is healthy", func(st view.Status) error {
			sync := st.State.Groups[0].Sync
			problems := view.NewCluster(st).HealthProblems
			if len(problems) > 0 || !sync.Has(syncStandby.ID()) || sync.Has(archiveOnly.ID()) ||
				sync.Has(delayed.ID()) {
				return fmt.Errorf("%v, %+v", problems, sync)
			}
			return nil
		})
		round++
		now := c.WaitPrimary(0)
		now.Exec("postgres", fmt.Sprint("UPDATE public.t SET n = ", round), "SELECT pg_switch_wal()")
		waitTrue(leaf, "SELECT n = $1 FROM public.t", round)
		waitTrue(archiveOnly, "SELECT n = $1 AND NOT EXISTS (SELECT FROM pg_stat_wal_receiver) FROM public.t", round)
		waitTrue(delayed, "SELECT n = 0 FROM public.t")
		waitTrue(now, "SELECT count(*) = 0 FROM pg_replication_slots WHERE slot_name = $1",
			pgformat.SlotName(archiveOnly.Member()))
	}
	p.Exec("postgres", "CREATE TABLE public.t AS SELECT 0 AS n")
	waitTrue(delayed, "SELECT n = 0 FROM public.t")
	updateTags(t, leaf, func(tags *config.Tags) { tags.ReplicateFrom = relay.Name })
	updateTags(t, archiveOnly, func(tags *config.Tags) { tags.NoStream = true })
	updateTags(t, delayed, func(tags *config.Tags) { tags.NoFailover = true })
	mustRun(t, p, "config", "set", "--node", delayed.Name, "-p", "recovery_min_apply_delay=1h")
	for _, text := range []string{"streaming from n2", string(fsm.StateArchiveRecovery), "delayed by 1h"} {
		waitListed(text)
	}
	waitSettled(relay, relay)
	waitTrue(p, "SELECT NOT active AND restart_lsn >= $2::pg_lsn FROM pg_replication_slots WHERE slot_name = $1",
		pgformat.SlotName(leaf.Member()), currentLSN(t, p).String())
	for url, want := range map[string]int{
		leaf.API() + "/replica":    200,
		leaf.API() + "/quorum":     503,
		delayed.API() + "/replica": 503,
		archiveOnly.API() + "/replica?replication_state=in+archive+recovery": 200,
		archiveOnly.API() + "/replica?replication_state=streaming":           503,
	} {
		c.Eventually(url, func() error { return checkHTTPStatus(url, want) })
	}
	if out := p.CLI("topology").Out; !strings.Contains(out, "|   `-- n3") {
		t.Errorf("n3 is not below n2:\n%s", out)
	}
	r := p.CLI("switchover", "--group", "0", "--candidate", leaf.Name, "--yes")
	if r.Code == 0 || !strings.Contains(r.Out+r.Err, "replicatefrom") {
		t.Errorf("a switchover to a cascading standby: exit %d %s%s", r.Code, r.Out, r.Err)
	}

	t.Log("the upstream standby fails and returns")
	relay.PowerOff()
	waitTrue(leaf, from, p.IP)
	waitListed("n3 streams from the primary, not from n2")
	relay.Start()
	waitSettled(relay, relay)

	t.Log("the primary is lost, and only the delayed standby has its last WAL")
	w := c.Write(0)
	w.WaitAck()
	sender, err := cluster.Query[int](p, "postgres", "SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1",
		pgformat.SlotName(relay.Member()))
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(sender, syscall.SIGSTOP))
	p.Exec("postgres", "SET synchronous_commit = local", "CREATE TABLE public.lost ()")
	waitTrue(delayed, "SELECT pg_last_wal_receive_lsn() >= $1::pg_lsn", currentLSN(t, p).String())
	p.PowerOff()
	next := c.WaitPrimary(0, p)
	w.WaitAck()
	p.Start()
	waitListed("n5 has set aside 1 copy")
	waitListed("replaying, delayed by 1h")
	c.WaitState("the former primary is a synchronous standby", func(st view.Status) error {
		if sync := st.State.Groups[0].Sync; !sync.Target().Has(p.ID()) || sync.IsJoint() {
			return fmt.Errorf("%+v", sync)
		}
		return nil
	})
	waitTrue(next, "SELECT count(*) = 0 FROM pg_replication_slots WHERE starts_with(slot_name, $1)",
		pgformat.RelayPrefix)

	t.Log("a switchover, and restarts")
	mustRun(t, p, "switchover", "--group", "0", "--candidate", p.Name, "--yes")
	waitSettled(relay, relay)
	mustRun(t, p, "restart", "--role", "standby", "--yes")
	waitSettled(relay, relay)

	t.Log("all become ordinary standbys")
	updateTags(t, leaf, func(tags *config.Tags) { tags.ReplicateFrom = "" })
	updateTags(t, archiveOnly, func(tags *config.Tags) { tags.NoStream = false })
	mustRun(t, p, "config", "set", "--node", delayed.Name, "-p", "recovery_min_apply_delay=0")
	c.WaitHealthy()
	w.Check()
	waitTrue(delayed, "SELECT n = $1 AND to_regclass('public.lost') IS NULL FROM public.t", round)
	waitTrue(relay, "SELECT count(*) = 0 FROM pg_replication_slots WHERE slot_name <> $1", pgformat.RetentionSlot)
	for _, n := range []*cluster.Node{leaf, archiveOnly, delayed} {
		log := n.Log()
		require.NotContains(t, log, "R310", n.Name)
		require.NotContains(t, log, "R312", n.Name)
		require.NotContains(t, log, "R320", n.Name)
	}
}

func updateTags(t *testing.T, n *cluster.Node, change func(*config.Tags)) {
	t.Helper()
	cfg, err := config.Load(n.Config())
	require.NoError(t, err)
	change(&cfg.Node.Tags)
	require.NoError(t, cfg.Save(n.Config()))
	mustRun(t, n, "reload", n.Name)
}

func checkHTTPStatus(url string, want int) error {
	resp, err := http.Get("http://" + url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != want {
		return fmt.Errorf("status %d, want %d", resp.StatusCode, want)
	}
	return nil
}
