package node

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/postgres"
)

// The checks in this file keep every step that discards a server away from shards that Citus needs (decision 90).

const (
	maxMetadataServers = 3 // The number of primaries that are tried for one check.
	resolveTimeout     = 2 * time.Second
)

// shardGuard refuses to rewind or clone a server on which Citus keeps the shards of another group.
type shardGuard struct {
	*postgres.Postgres
	node *node
}

// Rewind implements agent.Postgres.
func (g shardGuard) Rewind(
	ctx context.Context, from fsm.Node, epoch fsm.Epoch, lineage map[fsm.Timeline]fsm.Epoch, fork fsm.LSN,
) error {
	if err := g.node.checkLocalDataUnneeded(ctx); err != nil {
		return err
	}
	return g.Postgres.Rewind(ctx, from, epoch, lineage, fork)
}

// Clone implements agent.Postgres.
func (g shardGuard) Clone(
	ctx context.Context, from fsm.Node, epoch fsm.Epoch, lineage map[fsm.Timeline]fsm.Epoch, how agent.CloneOptions,
) error {
	if err := g.node.checkLocalDataUnneeded(ctx); err != nil {
		return err
	}
	return g.Postgres.Clone(ctx, from, epoch, lineage, how)
}

// checkLocalDataUnneeded returns an error if this node's data directory has the shards of another group, or if
// the primaries that could tell do not answer. The agent then tries again.
func (n *node) checkLocalDataUnneeded(ctx context.Context) error {
	if local, err := n.postgres.Local(); err == nil && !local.HasData {
		return nil
	}
	s := n.consensus.State()
	holders, err := n.queryShardHolders(ctx, s, n.group())
	if err != nil {
		// A primary that is not open cannot be asked, and in a strict group it waits for this very standby.
		if _, open := s.Primary(n.group()); open {
			return fmt.Errorf("could not check whether this server has the only copy of shards: %w", err)
		}
		n.log.Warn("could not check where shards are placed", "group", n.group(), "error", err)
	}
	return citus.CheckNoForeignShards(s, []fsm.Node{s.Nodes[n.id.NodeID]}, holders, hostResolver(ctx))
}

// checkCommandKeepsShards refuses an operator's command that would discard a server with the shards of another group.
func (n *node) checkCommandKeepsShards(ctx context.Context, cmd fsm.Command) error {
	s := n.consensus.State()
	if err := n.checkNoForeignShards(ctx, s, nodesAtRisk(s, cmd)); err != nil {
		return refusal("nothing was changed: %v", err)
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
		if n, ok := s.Nodes[c.Node]; ok && !n.Arbiter() {
			return []fsm.Node{n}
		}
	}
	return nil
}

// checkNoForeignShards applies citus.CheckNoForeignShards to members of one group.
func (n *node) checkNoForeignShards(ctx context.Context, s *fsm.State, members []fsm.Node) error {
	if len(members) == 0 {
		return nil
	}
	return citus.CheckNoForeignShards(s, members, n.shardHolders(ctx, s, members[0].Group), hostResolver(ctx))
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

// checkGroupNumberFree refuses the first node of a new group if Citus keeps shards under the group's number.
func (n *node) checkGroupNumberFree(ctx context.Context, s *fsm.State, g fsm.GroupID) error {
	if _, exists := s.Groups[g]; exists || g == fsm.NoGroup || s.Cluster.Origin.Awaits(g) {
		return nil
	}
	if err := citus.CheckGroupNumberFree(g, n.shardHolders(ctx, s, g)); err != nil {
		return refusal("%v", err)
	}
	return nil
}

// shardHolders returns nil if no primary answers, so that a cluster whose servers are all stopped can leave
// maintenance. A rewind or clone needs a running primary, and checks again.
func (n *node) shardHolders(ctx context.Context, s *fsm.State, g fsm.GroupID) []citus.ShardHolder {
	holders, err := n.queryShardHolders(ctx, s, g)
	if err != nil {
		n.log.Warn("could not check where shards are placed", "group", g, "error", err)
	}
	return holders
}

// queryShardHolders returns an error only if there are open primaries to ask, and the query fails on all of them.
func (n *node) queryShardHolders(ctx context.Context, s *fsm.State, g fsm.GroupID) ([]citus.ShardHolder, error) {
	servers := metadataServers(s, g)
	if n.citus == nil || !s.Cluster.Settings.Citus || len(servers) == 0 {
		return nil, nil
	}
	return n.citus.ShardHolders(ctx, servers, s.Cluster.Settings.Databases)
}

// metadataServers lists the primaries to ask about group g: the coordinator's, the group's own, and then others.
func metadataServers(s *fsm.State, g fsm.GroupID) []citus.Addr {
	var servers []citus.Addr
	for _, id := range append([]fsm.GroupID{0, g}, s.GroupIDs()...) {
		primary, open := s.Primary(id)
		addr, err := citus.ParseAddr(primary.Postgres)
		if !open || err != nil || s.Groups[id].Retired || slices.Contains(servers, addr) {
			continue
		}
		if servers = append(servers, addr); len(servers) == maxMetadataServers {
			break
		}
	}
	return servers
}
