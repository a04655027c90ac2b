package node

import (
	"context"
	"errors"
	"runtime/debug"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/node/migration"
	"matriarch/internal/util/dnscache"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/fence"
	"matriarch/transport"
)

// run runs the daemon's components until ctx ends, a component fails, or the node is removed from the cluster.
func (n *node) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	n.startCommonParts(ctx, g)
	if n.arbiter != nil {
		g.Go(func() error { return n.member.WatchForRemoval(ctx, n.arbiter.MarkRemoved) })
		g.Go(func() error {
			defer n.closeServers()
			return n.Env.Consensus.Run(ctx)
		})
		startLoops(ctx, g, n.arbiter.Run)
		return ignoreError(g.Wait(), context.Canceled)
	}
	idleAgent := &agent.Arbiter{
		Self: n.Env.Self.NodeID, Report: fsm.Report{State: fsm.StateStandingBy}, Log: n.Env.Log,
		Control: control{n.Env.Consensus, n.Env, n.site}, OnRound: n.systemd.ResetWatchdog,
	}
	markRemoved := func() { n.agent.MarkRemoved(); idleAgent.MarkRemoved() }
	g.Go(func() error { return n.member.WatchForRemoval(ctx, markRemoved) })
	g.Go(func() error { return n.Env.Management.RunWhileInactive(ctx, idleAgent.Run) })
	startLoops(ctx, g, n.admin.TrackProblems, n.watchSentinelTakeover, n.takeover.BindPortAfterPatroni)
	for _, loop := range []func(context.Context) error{
		n.disconnector.Run, n.admin.Citus.RebalanceAfterJoin, n.postgres.Access.Run, n.backups.Archiver.Run,
		n.backups.WatchArchive, n.backups.RunBackups, n.backups.RunRestores, n.versions.Run, n.upgrade.Run,
		n.site.SpoolWAL, n.site.MaintainSites, n.hosts.Run, n.postgres.Subscriptions.Run, n.postgres.Host.Run,
		n.postgres.Indexes.Run,
	} {
		g.Go(func() error { return n.Env.Management.RunWhileActive(ctx, loop) })
	}
	go n.logRotator.Run(ctx) // The group does not wait for it, because a slow disk must not delay the agent's exit.
	if n.proxy != nil {
		n.proxy.Start(ctx, g)
	}
	raftCtx, endRaft := context.WithCancel(context.WithoutCancel(ctx))
	g.Go(func() error {
		defer n.closeServers()
		return n.Env.Consensus.Run(raftCtx)
	})
	g.Go(func() error {
		defer endRaft() // Raft outlives the agent, so that the agent's last commands are still committed.
		err := n.Env.Management.RunWhileActive(ctx, n.agent.Run)
		if s, ok := errors.AsType[signalError](context.Cause(ctx)); ok && s.Signal == syscall.SIGINT {
			err = errors.Join(ignoreError(err, context.Canceled), n.stopPostgres())
		}
		return err
	})
	return ignoreError(g.Wait(), context.Canceled)
}

// watchSentinelTakeover waits until another agent process takes over this node's sentinel, and then returns an error so
// that this agent exits.
func (n *node) watchSentinelTakeover(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-n.sentinel.Superseded():
		return message.Errorf("another matriarch process on this host has taken over the sentinel (PostgreSQL's " +
			"supervisor process):" +
			"\nDETAIL: this process is exiting")
	}
}

// startLoops runs each of the given functions in its own goroutine of g.
func startLoops(ctx context.Context, g *errgroup.Group, loops ...func(context.Context) error) {
	for _, loop := range loops {
		g.Go(func() error { return loop(ctx) })
	}
}

// startCommonParts starts the goroutines that database nodes and arbiters share.
func (n *node) startCommonParts(ctx context.Context, g *errgroup.Group) {
	g.Go(func() error { return n.rpc.Serve(n.Env.Mux.Listener(transport.KindRPC)) })
	g.Go(func() error { return n.join.Serve(n.Env.Mux.Listener(transport.KindJoin)) })
	g.Go(func() error { return n.users.Serve(n.Env.Mux.Listener(transport.KindUser)) })
	n.http.Start(ctx, g)
	startLoops(ctx, g, n.member.MaintainRecords, n.member.AnnounceStart, n.member.WatchForDuplicate,
		n.member.RetireWhenSuperseded, n.releaseStartupMemory, n.credentials.Keeper.Run, n.restartForIncarnation,
		n.prefetchAddresses, migration.New(n.Env).Run)
}

// prefetchAddresses keeps the addresses of the Raft voters and of the group's members known. A node first connects to
// most of them when it has lost the leader or its primary, and that failover must not depend on DNS.
func (n *node) prefetchAddresses(ctx context.Context) error {
	return n.Env.Changes.Run(ctx, func() time.Duration {
		hasAll := true
		raft := n.Env.Consensus.Status()
		for id, address := range raft.Peers {
			if raft.Suffrage[id] == fsm.Voter || !n.Env.State().IsLarge() { // New voters are no change of the state.
				hasAll = n.names.Prefetch(ctx, address) && hasAll
			}
		}
		for _, member := range n.Env.State().Members(n.Env.Group()) {
			hasAll = n.names.Prefetch(ctx, member.Postgres) && hasAll
		}
		if !hasAll || raft.Leader == "" {
			return poll.UntilMultiple(time.Second)
		}
		return poll.UntilMultiple(dnscache.PrefetchInterval / 4)
	})
}

// restartForIncarnation ends the daemon with site.ErrRestart once the node has to enter a newer incarnation. The call
// that has caused this is answered first.
func (n *node) restartForIncarnation(ctx context.Context) error {
	err := n.site.AwaitRestart(ctx)
	if err != nil {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		n.rpc.Drain(ctx)
	}
	return err
}

// releaseStartupMemory waits until startup is over, and then returns unused memory to the operating system.
func (n *node) releaseStartupMemory(ctx context.Context) error {
	if poll.Sleep(ctx, releaseMemoryAfter) {
		if _, err := fence.ReleaseStartupPages(); err != nil {
			n.Env.Log.Debug("could not release start-up memory", "error", err)
		}
		debug.FreeOSMemory()
	}
	return nil
}

const releaseMemoryAfter = 15 * time.Second
