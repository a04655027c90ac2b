// Package shardguard refuses every step that would discard a server with shards that Citus still needs (decision 90).
package shardguard

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/transport/rpc"
)

const (
	maxMetadataServers = 3 // The number of primaries that are tried for one check.
	resolveTimeout     = 2 * time.Second
)

// Guard checks that a server holds no shards of another group.
type Guard struct {
	Self     fsm.NodeID
	State    func() *fsm.State
	Log      *slog.Logger
	Citus    *citus.Pool // nil without Citus
	Postgres agent.LocalReader
}

// Rebuilder calls Guard.CheckLocalData before every rewind and clone.
type Rebuilder struct {
	agent.Rebuilder
	Guard *Guard
}

// Rewind implements agent.Rebuilder.
func (g Rebuilder) Rewind(ctx context.Context, from agent.RebuildSource, fork fsm.LSN) error {
	if err := g.Guard.CheckLocalData(ctx); err != nil {
		return err
	}
	return g.Rebuilder.Rewind(ctx, from, fork)
}

// Clone implements agent.Rebuilder.
func (g Rebuilder) Clone(ctx context.Context, from agent.RebuildSource, opts agent.CloneOptions) error {
	if err := g.Guard.CheckLocalData(ctx); err != nil {
		return err
	}
	return g.Rebuilder.Clone(ctx, from, opts)
}

// CheckLocalData returns an error if this node's data directory has the shards of another group, or if
// no primary answers. The agent then tries again.
func (n *Guard) CheckLocalData(ctx context.Context) error {
	if local, err := n.Postgres.Local(); err == nil && !local.HasData {
		return nil
	}
	s := n.State()
	return n.checkMemberMayBeDiscarded(ctx, s, s.Nodes[n.Self])
}

// checkMemberMayBeDiscarded returns an error if the member has the shards of another group, or if no primary answers.
// The only exception is a strict group that is not open yet, because its primary may be waiting for this very member.
func (n *Guard) checkMemberMayBeDiscarded(ctx context.Context, s *fsm.State, member fsm.Node) error {
	holders, err := n.queryShardHolders(ctx, s, member.Group)
	if err != nil {
		if g := s.Groups[member.Group]; g.IsOpen() || !g.IsStrict() {
			return fmt.Errorf("could not check whether this server has the only copy of shards: %w", err)
		}
		n.Log.Warn("could not check where shards are placed", "group", member.Group, "error", err)
	}
	return citus.CheckNoForeignShards(s, []fsm.Node{member}, holders, hostResolver(ctx))
}

// CheckCommand refuses an operator's command that would discard a server with the shards of another group.
func (n *Guard) CheckCommand(ctx context.Context, cmd fsm.Command) error {
	s := n.State()
	members := nodesAtRisk(s, cmd)
	if len(members) == 0 {
		return nil
	}
	holders := n.shardHoldersOrWarn(ctx, s, members[0].Group)
	if err := citus.CheckNoForeignShards(s, members, holders, hostResolver(ctx)); err != nil {
		return rpc.Refusef("nothing was changed: %v", err)
	}
	return nil
}

// nodesAtRisk lists the nodes whose data a command may give up. After a maintenance that is any member of the group:
// whichever member becomes the primary, the others are rewound to it.
func nodesAtRisk(s *fsm.State, cmd fsm.Command) []fsm.Node {
	switch c := cmd.(type) {
	case fsm.MaintenanceSet:
		if !c.On {
			return s.Members(c.Group)
		}
	case fsm.NodeRemove:
		if n, ok := s.Nodes[c.Node]; ok && !n.IsArbiter() {
			return []fsm.Node{n}
		}
	}
	return nil
}

// hostResolver returns a function that looks up the IP addresses of a host.
func hostResolver(ctx context.Context) func(host string) []string {
	return func(host string) []string {
		ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
		defer cancel()
		ips, _ := net.DefaultResolver.LookupHost(ctx, host) // A name without an address matches no member.
		return ips
	}
}

// CheckGroupNumberFree refuses the first node of a new group if Citus keeps shards under the group's number.
func (n *Guard) CheckGroupNumberFree(ctx context.Context, s *fsm.State, g fsm.GroupID) error {
	if _, exists := s.Groups[g]; exists || g == fsm.NoGroup || s.Cluster.Origin.AwaitsGroup(g) {
		return nil
	}
	if err := citus.CheckGroupNumberFree(g, n.shardHoldersOrWarn(ctx, s, g)); err != nil {
		return rpc.Refusef("%v", err)
	}
	return nil
}

// shardHoldersOrWarn returns nil if no primary answers, so that a cluster whose servers are all stopped can leave
// maintenance. A rewind or clone needs a running primary, and checks again.
func (n *Guard) shardHoldersOrWarn(ctx context.Context, s *fsm.State, g fsm.GroupID) []citus.ShardHolder {
	holders, err := n.queryShardHolders(ctx, s, g)
	if err != nil {
		n.Log.Warn("could not check where shards are placed", "group", g, "error", err)
	}
	return holders
}

// queryShardHolders returns an error if the cluster uses Citus and no primary answers, or there is none to ask.
func (n *Guard) queryShardHolders(ctx context.Context, s *fsm.State, g fsm.GroupID) ([]citus.ShardHolder, error) {
	if n.Citus == nil || !s.Cluster.Settings.Citus {
		return nil, nil
	}
	return n.Citus.Admin.ShardHolders(ctx, metadataServers(s, g), s.Cluster.Settings.Databases)
}

// metadataServers lists the primaries to ask about group g: the coordinator's, the group's own, and then others.
// A promoted server admits the cluster's nodes before it opens to clients, so it can be asked during a cold start.
func metadataServers(s *fsm.State, g fsm.GroupID) []plan.Addr {
	var servers []plan.Addr
	for _, id := range append([]fsm.GroupID{0, g}, s.GroupIDs()...) {
		primary, promoted := s.PromotedPrimary(id)
		addr, err := plan.ParseAddr(primary.Postgres)
		if !promoted || err != nil || s.Groups[id].Retired || slices.Contains(servers, addr) {
			continue
		}
		if servers = append(servers, addr); len(servers) == maxMetadataServers {
			break
		}
	}
	return servers
}
