package citus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// Topology describes a Citus cluster as one server's metadata records it. It is keyed by database name, and has an
// entry for each database with the Citus extension.
type Topology map[string]Layout

// Layout describes the Citus metadata of one database on one server: which group the server belongs to, and which
// worker groups exist.
type Layout struct {
	Group   fsm.GroupID            `json:"group"` // of this server
	Workers map[fsm.GroupID]Worker `json:"workers,omitempty"`
}

// Worker describes the primary of a worker group as the Citus metadata records it.
type Worker struct {
	NodeID int       `json:"node_id"`
	Addr   plan.Addr `json:"addr"`
	Shards string    `json:"shards"` // digest of the group's shards and their tables
}

// LayoutSQL is a query that returns the server's own group and all worker groups as JSON, in the form of a Layout. It
// works even if the Citus library is not loaded.
const LayoutSQL = `SELECT json_build_object('group', (SELECT groupid FROM pg_dist_local_group), 'workers',
	(SELECT json_object_agg(groupid, json_build_object(
		'node_id', nodeid, 'addr', json_build_object('host', nodename, 'port', nodeport), 'shards',
		(SELECT encode(sha256(convert_to(
			coalesce(string_agg(shardid || ' ' || logicalrelid::text, ' ' ORDER BY shardid), ''), 'UTF8')), 'hex')
		FROM pg_dist_placement p JOIN pg_dist_shard USING (shardid) JOIN pg_dist_partition USING (logicalrelid)
			WHERE p.groupid = n.groupid AND partmethod IN ('h', 'n'))))
	FROM pg_dist_node n WHERE noderole = 'primary' AND groupid <> 0))`

func (w Worker) isDetached() bool { return strings.HasPrefix(w.Addr.Host, DetachedHostPrefix) }

// MarkDetached gives every worker an address like those that DetachSQL will write.
func (c Topology) MarkDetached() {
	for _, l := range c {
		for g, w := range l.Workers {
			w.Addr.Host = fmt.Sprint(DetachedHostPrefix, g)
			l.Workers[g] = w
		}
	}
}

// Databases lists the databases that have workers, in order.
func (c Topology) Databases() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c)), func(db string) bool { return len(c[db].Workers) == 0 })
}

// Workers lists the worker groups of all databases.
func (c Topology) Workers() (all []fsm.GroupID) {
	for _, l := range c {
		all = slices.AppendSeq(all, maps.Keys(l.Workers))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Group returns the server's own group. Citus numbers groups separately in each database, and Group returns an error if
// the numbers differ.
func (c Topology) Group() (fsm.GroupID, error) {
	const need = "Matriarch requires a server to have the same Citus group number in every database"
	dbs := c.Databases()
	if len(dbs) == 0 {
		return 0, nil
	}
	for i, db := range dbs {
		for _, other := range dbs[:i] {
			if c[db].Group != c[other].Group {
				return 0, fmt.Errorf("this server is group %d in database %s and group %d in database %s: %s",
					c[other].Group, other, c[db].Group, db, need)
			}
			if g, h, ok := findRenumberedWorker(c[other], c[db]); ok {
				return 0, fmt.Errorf("worker %s is group %d in database %s and group %d in database %s: %s",
					c[db].Workers[h].Addr, g, other, h, db, need)
			}
		}
	}
	return c[dbs[0]].Group, nil
}

func findRenumberedWorker(a, b Layout) (inA, inB fsm.GroupID, ok bool) {
	for g, x := range a.Workers {
		for h, y := range b.Workers {
			if x.Addr == y.Addr && g != h {
				return g, h, true
			}
		}
	}
	return 0, 0, false
}

// RestrictTo returns a copy of the topology that has only the worker group g, and only the databases that contain g.
func (c Topology) RestrictTo(g fsm.GroupID) Topology {
	own := Topology{}
	for db, l := range c {
		if w, ok := l.Workers[g]; ok {
			own[db] = Layout{Group: l.Group, Workers: map[fsm.GroupID]Worker{g: w}}
		}
	}
	return own
}

// CheckWorker verifies that a worker server is group g of the same Citus cluster as a coordinator. The receiver is the
// coordinator's topology. Citus has no cluster identifier to compare, so CheckWorker returns an error unless both
// servers record the same nodeid, address and shards for the group.
func (c Topology) CheckWorker(worker Topology, g fsm.GroupID) error {
	expected, found := c.RestrictTo(g), worker.RestrictTo(g)
	if len(expected) == 0 {
		return fmt.Errorf("the coordinator has no group %d in pg_dist_node", g)
	}
	for _, db := range expected.Databases() {
		want := expected[db].Workers[g]
		have, ok := found[db].Workers[g]
		switch {
		case !ok || found[db].Group != g:
			return fmt.Errorf("this server is not Citus group %d in database %s", g, db)
		case want.isDetached() && !have.isDetached():
			return message.Errorf("the coordinator has moved, so only --promote can show that this server has the " +
				"worker's last commits;" +
				"\nHINT: if the worker has not moved, first give its address to citus_update_node")
		case have.NodeID != want.NodeID || have.Addr != want.Addr && !have.isDetached():
			return fmt.Errorf("in database %s this server is Citus node %d at %s, but the coordinator lists group %d "+
				"as node %d at %s",
				db, have.NodeID, have.Addr, g, want.NodeID, want.Addr)
		case have.Shards != want.Shards:
			return fmt.Errorf("in database %s this server's shards differ from those that the coordinator lists for "+
				"group %d", db, g)
		}
	}
	return nil
}

// Topology reads the worker groups of each database in wants from the Citus metadata on the coordinator's primary.
func (adm *Admin) Topology(ctx context.Context, wants []plan.Wanted) (Topology, error) {
	all := Topology{}
	for _, w := range wants {
		at, ok := w.PrimaryEndpoints()[0]
		if !ok {
			return nil, errors.New("the coordinator has no primary")
		}
		q, closeSession, err := adm.Dialer.DialOnce(ctx, at)
		if err != nil {
			return nil, err
		}
		var l Layout
		err = q.QueryRow(ctx, LayoutSQL).Scan(&l)
		closeSession()
		if err != nil {
			return nil, fmt.Errorf("database %s: %w", w.Database, err)
		}
		all[w.Database] = l
	}
	return all, nil
}
