package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"matriarch/internal/cli/demo"
	"matriarch/internal/cli/demo/process"
	"matriarch/internal/util/poll"
)

const (
	// idleSettleTime outlasts the work that follows the setup: the Raft leader moves, autovacuum analyzes the new
	// tables and catalogs, and the managers react to that WAL. The sample still ends before the first checkpoint.
	idleSettleTime = 150 * time.Second
	// idleSampleTime includes the periodic jobs of a node. The kernel reports CPU time in units of 10 ms.
	idleSampleTime = time.Minute
)

// cpuUsage is the CPU time of one node's processes, with all their threads and the children that they have reaped.
type cpuUsage struct{ agent, sentinel, postgres time.Duration }

// idleNode is one node's CPU time during the sample.
type idleNode struct {
	name, role, raftRole string
	cpuUsage
}

// benchIdle measures the CPU time of clusters without clients: that of each of Matriarch's nodes, and the totals of
// Matriarch, of the same servers without their agents, and of each peer.
func benchIdle(ctx context.Context, o options) error {
	var text strings.Builder
	out := io.MultiWriter(&text, os.Stdout)
	for _, name := range append([]string{"matriarch"}, o.peers...) {
		s, err := newSystem(name, o)
		if err != nil {
			return err
		}
		if err := errors.Join(reportIdle(ctx, o, name, s, out), s.down(context.WithoutCancel(ctx))); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return os.WriteFile(filepath.Join(o.out, "idle.txt"), []byte(text.String()), 0o644)
}

func reportIdle(ctx context.Context, o options, name string, s system, out io.Writer) error {
	cluster, err := newTestCluster(ctx, o, name, s)
	if err == nil {
		err = enlargeCluster(ctx, o, s)
	}
	if err != nil || !poll.Sleep(ctx, idleSettleTime) {
		return cmp.Or(err, ctx.Err())
	}
	sleep := func() error { poll.Sleep(ctx, idleSampleTime); return ctx.Err() }
	m, isMatriarch := s.(*matriarch)
	if !isMatriarch {
		return reportTotalCPU(out, &contender{name: name + " with one database", cluster: s}, sleep)
	}
	managed := &contender{name: name, cluster: m}
	unmanaged := &contender{name: "no manager", cluster: m, isUnmanaged: true}
	err = reportTotalCPU(out, managed, func() error {
		nodes, took, err := measureIdle(ctx, m)
		if err == nil {
			fmt.Fprintf(out, "CPU time of idle nodes in ms per second, over %.0f s (load average %.1f)\n%s\n\n",
				took.Seconds(), readLoad().Load1, cluster.citus)
			writeIdleTable(out, nodes, took)
		}
		return err
	})
	if err := errors.Join(err, unmanaged.runAlone([]*contender{managed})); err != nil {
		return err
	}
	return reportTotalCPU(out, unmanaged, sleep)
}

// reportTotalCPU prints the CPU time that all processes of a contender use while wait runs.
func reportTotalCPU(out io.Writer, c *contender, wait func() error) error {
	began := time.Now()
	before, err1 := sumCPU(c.runs)
	err2 := wait()
	after, err3 := sumCPU(c.runs)
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	fmt.Fprintf(out, "%s, all processes: %.1f ms per second\n", c.name, ms(after-before)/time.Since(began).Seconds())
	return nil
}

// enlargeCluster adds the shards and databases that the options ask for. Patroni manages only one database.
func enlargeCluster(ctx context.Context, o options, s system) error {
	const shardsPerTable = 500
	for done := 0; done < o.shards; done += shardsPerTable {
		// By default, Citus would open one connection for each shard.
		sql := fmt.Sprintf("SET citus.multi_shard_modify_mode = sequential; CREATE TABLE t%d (id int PRIMARY KEY); "+
			"SELECT create_distributed_table('t%[1]d', 'id', shard_count => %d)", done, min(shardsPerTable,
			o.shards-done))
		if err := o.runSQL(ctx, s, sql); err != nil {
			return err
		}
	}
	m, isMatriarch := s.(*matriarch)
	if !isMatriarch || o.databases < 2 {
		return nil
	}
	names := []string{database}
	for i := 2; i <= o.databases; i++ {
		names = append(names, fmt.Sprint(database, i))
	}
	return m.setAndRestart(ctx, "databases="+strings.Join(names, ","))
}

// measureIdle returns each node's CPU time during one sample, and the sample's duration. It fails unless the cluster is
// healthy and has the same Raft leader and processes afterward.
func measureIdle(ctx context.Context, m *matriarch) (out []idleNode, took time.Duration, err error) {
	cluster, err := m.list(ctx)
	if err != nil {
		return nil, 0, err
	}
	nodes, err := m.Status(ctx)
	if err != nil {
		return nil, 0, err
	}
	all := func(process.Process) bool { return true }
	before, err := process.List(all)
	if err != nil {
		return nil, 0, err
	}
	began := time.Now()
	if !poll.Sleep(ctx, idleSampleTime) {
		return nil, 0, ctx.Err()
	}
	after, err := process.List(all)
	if err != nil {
		return nil, 0, err
	}
	took = time.Since(began)
	clusterAfter, err1 := m.list(ctx)
	nodesAfter, err2 := m.Status(ctx)
	if err := errors.Join(err1, err2); err != nil {
		return nil, 0, err
	}
	if !clusterAfter.Healthy || clusterAfter.Raft.Leader != cluster.Raft.Leader || !slices.Equal(nodes, nodesAfter) {
		return nil, 0, errors.New("the cluster was not idle: it became unhealthy, or a role or process changed")
	}
	for _, n := range nodes {
		raftRole := "non-voter"
		if n.Name == cluster.Raft.Leader {
			raftRole = "leader"
		} else if slices.Contains(cluster.Raft.Voters, n.Name) {
			raftRole = "voter"
		}
		a, b := sumUsage(after, n.Pids), sumUsage(before, n.Pids)
		used := cpuUsage{a.agent - b.agent, a.sentinel - b.sentinel, a.postgres - b.postgres}
		out = append(out, idleNode{n.Name, n.Role, raftRole, used})
	}
	return out, took, nil
}

// sumUsage returns the CPU time that a node's processes have used since they started.
func sumUsage(all []process.Process, pids demo.Pids) (u cpuUsage) {
	for _, p := range all {
		switch used := p.CPU + p.ReapedCPU; {
		case p.PID == pids.Postmaster || p.Parent == pids.Postmaster:
			u.postgres += used
		case p.PID == pids.Sentinel:
			u.sentinel += used
		case p.PID == pids.Agent || p.Parent == pids.Agent:
			u.agent += used
		}
	}
	return u
}

func writeIdleTable(w io.Writer, nodes []idleNode, took time.Duration) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "node\trole\tRaft\tagent\tsentinel\ttogether\tPostgreSQL")
	row := func(n idleNode, seconds float64) {
		fmt.Fprintf(table, "%s\t%s\t%s\t%.1f\t%.1f\t%.1f\t%.1f\n", n.name, n.role, n.raftRole, ms(n.agent)/seconds,
			ms(n.sentinel)/seconds, ms(n.agent+n.sentinel)/seconds, ms(n.postgres)/seconds)
	}
	var sum cpuUsage
	for _, n := range nodes {
		row(n, took.Seconds())
		sum = cpuUsage{sum.agent + n.agent, sum.sentinel + n.sentinel, sum.postgres + n.postgres}
	}
	row(idleNode{name: "average", cpuUsage: sum}, took.Seconds()*float64(len(nodes)))
	_ = table.Flush()
}
