package citus

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// A foreign row is a row of pg_dist_node that Matriarch did not write. Citus' clone functions make such a row for a
// standby, promote the standby, and move shards to it under a new group number (decision 90).

// Member names a node of the cluster.
type Member struct {
	Name  string
	Group fsm.GroupID
}

// standbysByAddr returns the nodes with a PostgreSQL server that hold no lease, or nil if there are none.
func standbysByAddr(s *fsm.State) map[Addr]Member {
	holders := map[fsm.NodeID]bool{}
	for _, g := range s.Groups {
		holders[g.Lease.Holder] = true
	}
	var out map[Addr]Member
	for id, n := range s.Nodes {
		addr, err := ParseAddr(n.Postgres)
		if err != nil || holders[id] { // An arbiter has no address.
			continue
		}
		if out == nil {
			out = map[Addr]Member{}
		}
		out[addr] = Member{Name: n.Name, Group: n.Group}
	}
	return out
}

// describeForeignRow returns the problem that a row of the coordinator poses, or "" if Matriarch manages the row.
func describeForeignRow(want Wanted, r Row) string {
	_, managed := want.Primaries[r.Group]
	managed = managed || want.gone(r.Group) || want.Origin.Awaits(r.Group)
	member, isMember := want.Standbys[r.Addr]
	args := fmt.Sprintf("('%s', %d)", r.Addr.Host, r.Addr.Port)
	switch {
	case r.Clone && isMember:
		return fmt.Sprintf("row %d registers %s, a member of group %d, as a Citus clone: do not promote it; "+
			"run SELECT citus_remove_clone_node%s on the coordinator", r.NodeID, member.Name, member.Group, args)
	case managed:
		return ""
	case isMember && r.primary():
		return fmt.Sprintf("row %d registers %s, a member of group %d, as the primary of group %d, so %[2]s may have "+
			"the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'",
			r.NodeID, member.Name, member.Group, r.Group)
	}
	hint := "remove it with citus_remove_node" + args
	if r.Clone {
		hint = "it is a Citus clone; remove it with citus_remove_clone_node" + args
	} else if r.primary() {
		hint = "move its shards away with citus_drain_node" + args + ", then " + hint
	}
	return fmt.Sprintf("row %d at %s belongs to group %d, which the cluster does not have: %s",
		r.NodeID, r.Addr, r.Group, hint)
}

// ShardHolder is a primary row of pg_dist_node whose group has rows in pg_dist_placement.
type ShardHolder struct {
	Database string
	Group    fsm.GroupID
	Addr     Addr
	Shards   int // The number of placements, including those of reference tables.
}

// ShardHolders lists the holders of all databases, according to the first of the servers that answers. Every primary
// has a copy of the metadata. The error joins the failures of all servers. ShardHolders needs no term.
func (p *Pool) ShardHolders(ctx context.Context, servers []Addr, databases []string) ([]ShardHolder, error) {
	errs := []error{errors.New("no primary could be asked for pg_dist_placement")}
	for _, server := range servers {
		var all []ShardHolder
		var err error
		for _, database := range databases {
			var holders []ShardHolder
			if holders, err = p.readShardHolders(ctx, server, database); err != nil {
				break
			}
			all = append(all, holders...)
		}
		if err == nil {
			return all, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

// readShardHolders returns no holders for a database that does not exist yet, or has no Citus yet.
func (p *Pool) readShardHolders(ctx context.Context, server Addr, database string) ([]ShardHolder, error) {
	const sql = `SELECT current_database()::text, groupid, nodename, nodeport, count(*)
		FROM pg_dist_node JOIN pg_dist_placement USING (groupid) WHERE noderole = 'primary'
		GROUP BY groupid, nodename, nodeport ORDER BY groupid`
	const undefinedDatabase, undefinedTable = "3D000", "42P01"
	ctx, cancel := context.WithTimeout(ctx, p.times(connectTimeout+observeTimeout))
	defer cancel()
	var holders []ShardHolder
	c, err := p.dialFor(ctx, 0, server, database, closeTimeout)
	if err == nil {
		defer closeConn(c)
		rows, _ := c.Query(ctx, sql)
		holders, err = pgx.CollectRows(rows, func(r pgx.CollectableRow) (h ShardHolder, err error) {
			err = r.Scan(&h.Database, &h.Group, &h.Addr.Host, &h.Addr.Port, &h.Shards)
			return h, err
		})
	}
	if code := sqlState(err); code == undefinedDatabase || code == undefinedTable {
		return nil, nil
	}
	return holders, err
}

// CheckNoForeignShards returns an error if Citus keeps shards on one of the nodes under a group other than the node's
// own. Rewinding, cloning or removing that node could discard the only copy of these shards. resolve returns the IP
// addresses of a host, and is called only for rows of groups that the cluster does not have.
func CheckNoForeignShards(s *fsm.State, nodes []fsm.Node, holders []ShardHolder, resolve func(string) []string) error {
	for _, n := range nodes {
		addr, err := ParseAddr(n.Postgres)
		if err != nil { // An arbiter has no address.
			continue
		}
		for _, h := range holders {
			if h.Group == n.Group || h.Addr.Port != addr.Port {
				continue
			}
			_, managed := s.Groups[h.Group]
			if h.Addr == addr || !managed && overlap(resolve(h.Addr.Host), resolve(addr.Host)) {
				return fmt.Errorf("%s is a member of group %d, but Citus keeps %d shards of database %s on it as "+
					"group %d, possibly their only copy: move them away first, see 'matriarch runbook citus-metadata'",
					n.Name, n.Group, h.Shards, h.Database, h.Group)
			}
		}
	}
	return nil
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool { return slices.Contains(b, x) })
}

// CheckGroupNumberFree returns an error if Citus keeps shards under the number of a group that is about to be created.
// The leader would point the group's row at the new, empty server.
func CheckGroupNumberFree(g fsm.GroupID, holders []ShardHolder) error {
	for _, h := range holders {
		if h.Group == g {
			return fmt.Errorf("group number %d is in use: Citus keeps %d shards of database %s under it, on the "+
				"unmanaged server %s; choose another number with --group", g, h.Shards, h.Database, h.Addr)
		}
	}
	return nil
}
