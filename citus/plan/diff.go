package plan

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// Diff returns the steps that turn the observed Citus metadata into the wanted metadata, in execution order. The map
// actual has an observation for each group whose primary answered. Other groups are left for a later call.
func Diff(want Wanted, actual map[fsm.GroupID]Actual) []Step {
	d := differ{want: want, actual: actual}
	// Citus connects to other nodes as the extension's owner, and only managed servers admit Matriarch's role.
	areAllManaged := len(want.Origin.Awaited) == 0 && len(actual) == len(want.Primaries)
	for _, g := range want.Groups() {
		a, ok := actual[g]
		step := CreateExtension{Group: g}
		if owner := chooseOwner(g, actual); areAllManaged && a.Extension != "" && owner != a.Ownership.Owner {
			step.NewOwner = &owner
		}
		isIncomplete := a.Missing || a.Extension == "" || !a.Ready
		wasDropped := a.Dropped || a.ExtensionDropped
		if ok && !a.InRecovery && !wasDropped && (isIncomplete || step.NewOwner != nil) {
			d.add(step)
		}
	}
	d.diffCoordinator()
	for _, g := range want.Groups() {
		if g != 0 {
			d.diffWorkerCopy(g)
		}
	}
	for _, g := range want.Groups() {
		d.diffPoolInfo(g)
	}
	d.diffMembers()
	if want.Recover {
		for _, g := range want.Groups() {
			d.addRecovery(g)
		}
	}
	return d.steps
}

// Problems returns the defects of the observed Citus metadata that Matriarch cannot correct, and that need an operator.
func Problems(want Wanted, actual map[fsm.GroupID]Actual) []Finding {
	var out []Finding
	for _, g := range want.Groups() {
		a, ok := actual[g]
		if p := want.Primaries[g]; ok && IsWrongServer(p, a) {
			out = append(out, WrongServer.With(g, p.Addr, a.InRecovery, a.Timeline, coded.AsExpected(p.Timeline)))
			continue
		}
		if a.Dropped {
			out = append(out, DatabaseDropped.With(g, want.Primaries[g].Addr, want.Database))
			continue
		}
		if a.ExtensionDropped {
			out = append(out, ExtensionDropped.With(g, want.Primaries[g].Addr))
		}
		if ok && a.LocalGroup != 0 && a.LocalGroup != g {
			out = append(out, WrongLocalGroup.With(g, OtherGroup(a.LocalGroup)))
		}
		row, has := actual[0].PrimaryRow(g)
		if ok && has && g != 0 && row.HasMetadata && a.LocalGroup == 0 && a.Extension != "" {
			out = append(out, MetadataLost.With(g, row.NodeID))
		}
	}
	for _, r := range actual[0].Rows {
		if problem, found := checkForeignRow(want, r); found {
			out = append(out, problem)
		}
	}
	return out
}

// CorrectsRouting reports whether the step corrects a primary's row in pg_dist_node. Until the step succeeds, queries
// through the server on which it runs cannot reach that primary.
func CorrectsRouting(step Step, actual map[fsm.GroupID]Actual) bool {
	isPrimary := func(nodeID int) bool {
		return slices.ContainsFunc(actual[step.RunsOn()].Rows, func(r Row) bool {
			return r.NodeID == nodeID && r.IsPrimary()
		})
	}
	switch s := step.(type) {
	case UpdateNode:
		return isPrimary(s.NodeID)
	case UpdateRow:
		return isPrimary(s.NodeID)
	case CopyRow:
		return s.Row.IsPrimary()
	case FixRow:
		return s.Row.IsPrimary() != s.Was.IsPrimary()
	case ActivateNode:
		return true
	}
	return false
}

// Waits returns what the reconciliation of the metadata is waiting for, such as a missing primary or Citus' metadata
// sync. It explains why the metadata is not in sync although no step is possible now.
func Waits(want Wanted, actual map[fsm.GroupID]Actual) []Finding {
	c, answers := actual[0]
	switch {
	case want.Primaries[0].Addr.IsZero():
		return []Finding{{Code: NoCoordinator}}
	case !answers || c.Missing || c.Extension == "": // The caller reports these cases.
		return nil
	}
	var away []string
	out := findAwaitedGroups(want, c)
	for _, g := range want.Groups() {
		if row, has := c.PrimaryRow(g); has && row.HasMetadata && want.Primaries[g].Addr.IsZero() {
			away = append(away, fmt.Sprint(g))
		}
	}
	for _, g := range want.Groups() {
		row, has := c.PrimaryRow(g)
		switch {
		case want.IsRetired(g) || want.Primaries[g].Addr.IsZero():
		case !has && len(away) > 0:
			out = append(out, RowAwaitsPrimaries.With(g, strings.Join(away, ", ")))
		case !has:
			out = append(out, RowAwaitsSync.With(g))
		case !row.Synced:
			out = append(out, SyncPending.With(g))
		}
	}
	return out
}

// findAwaitedGroups returns a diagnostic for each worker group that the coordinator's pg_dist_node lists, but that has
// not joined the Matriarch cluster yet. Such groups exist while an existing Citus cluster is being adopted, or restored
// from a backup, one group at a time.
func findAwaitedGroups(want Wanted, coordinator Actual) (out []Finding) {
	code := AdoptionAwaited
	if want.Origin.Source != nil {
		code = RestoreAwaited
	}
	for _, g := range want.Origin.Awaited {
		if row, has := coordinator.PrimaryRow(g); has {
			out = append(out, code.With(g, row.Addr))
		}
	}
	return out
}

// IsWrongServer reports whether the observed server is in recovery or on another timeline than the wanted primary.
func IsWrongServer(p Primary, a Actual) bool {
	return a.InRecovery || (p.Timeline != 0 && !a.Missing && a.Timeline != p.Timeline)
}

type differ struct {
	want            Wanted
	actual          map[fsm.GroupID]Actual
	steps           []Step
	coordinatorRows []Row // the coordinator's pg_dist_node after the planned steps; nil if unknown
	changed         bool  // a planned step changes the coordinator's pg_dist_node
	inactive        []Row // worker primaries that are inactive or have no metadata
}

func (d *differ) add(s Step) { d.steps = append(d.steps, s) }

// usable returns the observation of a group's primary, and whether its metadata may be changed. That requires the
// expected server, with a database that is fully set up.
func (d *differ) usable(g fsm.GroupID) (Actual, bool) {
	a, ok := d.actual[g]
	p := d.want.Primaries[g]
	return a, ok && !p.Addr.IsZero() && !a.Missing && a.Extension != "" && a.Ready && !IsWrongServer(p, a)
}

// primaryTargets returns, by nodeid, the wanted address for the pg_dist_node row of each group's primary. If two groups
// want the same address, the group with the lower number gets it. The rows of a group without a primary are parked if
// their addresses have passed to another group, whose server must not get their queries.
func (d *differ) primaryTargets(rows []Row) map[int]Addr {
	t := map[int]Addr{}
	given := map[Addr]bool{}
	for _, g := range d.want.Groups() {
		p := d.want.Primaries[g]
		r, ok := Actual{Rows: rows}.PrimaryRow(g)
		if ok && !p.Addr.IsZero() && !given[p.Addr] {
			t[r.NodeID], given[p.Addr] = p.Addr, true
		}
	}
	for _, r := range rows {
		p, isManaged := d.want.Primaries[r.Group]
		owner, isOwned := d.want.Owners[r.Addr]
		if isManaged && p.Addr.IsZero() && isOwned && owner != r.Group && !r.Clone {
			t[r.NodeID] = Addr{Host: fmt.Sprint(parkedPrefix, r.NodeID), Port: r.Addr.Port}
		}
	}
	return t
}

// diffWorkerCopy plans the steps that make pg_dist_node on worker group g equal to the coordinator's. If the
// coordinator is unavailable, it corrects only the addresses of primaries.
func (d *differ) diffWorkerCopy(g fsm.GroupID) {
	w, ok := d.usable(g)
	if !ok || w.LocalGroup != g || len(w.Rows) == 0 {
		return
	}
	if d.coordinatorRows == nil {
		for _, m := range orderMoves(w.Rows, d.primaryTargets(w.Rows)) {
			d.add(UpdateRow{Node: g, NodeID: m.id, From: m.from, To: m.to})
		}
		return
	}
	own := slices.ContainsFunc(d.coordinatorRows, func(r Row) bool {
		return r.Group == g && r.IsPrimary() && r.HasMetadata
	})
	if !own {
		return
	}
	target := map[int]Addr{}
	var kept []Row
	for _, r := range w.Rows {
		i := slices.IndexFunc(d.coordinatorRows, func(f Row) bool { return d.isSameRow(f, r) })
		if i < 0 {
			d.add(DropRow{Node: g, Row: r})
			continue
		}
		kept = append(kept, r)
		target[r.NodeID] = d.coordinatorRows[i].Addr
	}
	for _, m := range orderMoves(kept, target) {
		d.add(UpdateRow{Node: g, NodeID: m.id, From: m.from, To: m.to})
	}
	for _, f := range d.coordinatorRows {
		if _, has := target[f.NodeID]; !has && !f.Clone {
			d.add(CopyRow{Node: g, Row: f})
		}
	}
}

// isSameRow reports whether a row in a worker's pg_dist_node matches the corresponding row on the coordinator. It
// ignores the address, which is corrected separately, and metadatasynced, which matters only on the coordinator. It
// also ignores shouldhaveshards, which the operator controls, and noderack, which Citus does not use. For a node that
// awaits activation it ignores isactive and hasmetadata too, because the activation will set them on all nodes.
func (d *differ) isSameRow(coordinatorRow, workerRow Row) bool {
	workerRow.Addr, workerRow.Synced = coordinatorRow.Addr, coordinatorRow.Synced
	workerRow.TakesShards, workerRow.Rack = coordinatorRow.TakesShards, coordinatorRow.Rack
	if d.isInactive(coordinatorRow) {
		workerRow.Active, workerRow.HasMetadata = coordinatorRow.Active, coordinatorRow.HasMetadata
	}
	return coordinatorRow == workerRow || coordinatorRow.Clone && coordinatorRow.NodeID == workerRow.NodeID
}

func (d *differ) isInactive(r Row) bool {
	return slices.ContainsFunc(d.inactive, func(i Row) bool { return i.NodeID == r.NodeID })
}

// diffPoolInfo plans the corrections of pg_dist_poolinfo on a group's primary; Citus does not replicate that table. An
// entry names only the pooler's port, so it stays valid when a node's address changes.
func (d *differ) diffPoolInfo(g fsm.GroupID) {
	a, ok := d.usable(g)
	if !ok || a.LocalGroup != g || len(a.Rows) == 0 {
		return
	}
	rows := a.Rows
	if d.coordinatorRows != nil {
		rows = d.coordinatorRows
	}
	wanted := map[int]string{}
	if d.want.PoolPort != 0 {
		for _, r := range rows {
			wanted[r.NodeID] = PoolInfo(d.want.PoolPort)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(a.Pool)) {
		if _, keep := wanted[id]; !keep && managedPoolInfo.MatchString(a.Pool[id]) {
			d.add(DropPool{Node: g, NodeID: id})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(wanted)) {
		if a.Pool[id] != wanted[id] {
			d.add(SetPool{Node: g, NodeID: id, Info: wanted[id]})
		}
	}
}

// PoolInfo returns Matriarch's entry for pg_dist_poolinfo. The unusual quotes around the port distinguish it from
// users' entries.
func PoolInfo(port int) string { return fmt.Sprintf("port='%d'", port) }

var managedPoolInfo = regexp.MustCompile(`^port='\d+'$`)

// diffMembers plans to add nodes to Citus and to remove nodes. It plans nothing unless every node with metadata is
// reachable and in sync, as Citus requires. Additions come before removals, so that replacing a standby never leaves
// its group without a standby for reads.
func (d *differ) diffMembers() {
	if d.coordinatorRows == nil || d.changed || !d.allCopiesInSync() {
		return
	}
	c := Actual{Rows: d.coordinatorRows}
	if _, ok := c.PrimaryRow(0); !ok && d.isFree(d.want.Primaries[0].Addr) {
		d.add(SetCoordinatorHost{Addr: d.want.Primaries[0].Addr})
	}
	if next, highest := d.actual[0].NextGroup, slices.Max(d.want.Groups()); next != 0 && next <= highest {
		d.add(AdvanceGroupSequence{Highest: highest})
	}
	for _, r := range d.inactive {
		if _, ok := d.usable(r.Group); ok {
			d.add(ActivateNode{Row: r})
		}
	}
	for _, g := range d.want.Groups() {
		if _, has := c.PrimaryRow(g); has || g == 0 || d.want.IsRetired(g) {
			continue
		}
		if a, ok := d.usable(g); ok && (a.LocalGroup == 0 || a.LocalGroup == g) && d.isFree(d.want.Primaries[g].Addr) {
			d.addWorker(g)
		}
	}
	d.allowShards()
	d.addSecondaries()
	for _, r := range slices.Backward(d.coordinatorRows) {
		if !r.IsPrimary() && (d.want.IsRetired(r.Group) || d.isSurplus(r)) {
			d.add(RemoveNode{Row: r})
		}
	}
	for _, r := range slices.Backward(d.coordinatorRows) {
		if r.IsPrimary() && d.want.IsRetired(r.Group) {
			d.add(RemoveNode{Row: r})
		}
	}
}

// isFree reports whether the address is not zero, and no row of the coordinator's pg_dist_node will have it after the
// planned steps.
func (d *differ) isFree(a Addr) bool {
	_, taken := Actual{Rows: d.coordinatorRows}.RowAt(a)
	return !taken && !a.IsZero()
}

// allCopiesInSync reports whether every worker with metadata has answered and has the same pg_dist_node as the
// coordinator.
func (d *differ) allCopiesInSync() bool {
	for _, r := range d.coordinatorRows {
		if r.Group == 0 || !r.IsPrimary() || !r.HasMetadata || d.isInactive(r) {
			continue
		}
		if d.want.IsRetired(r.Group) && r.Synced && !slices.Contains(d.want.Lost, r.Group) {
			continue
		}
		if _, ok := d.usable(r.Group); !ok || !r.Synced {
			return false
		}
	}
	return !slices.ContainsFunc(d.steps, func(s Step) bool {
		switch s.(type) {
		case UpdateRow, CopyRow, DropRow:
			return true
		}
		return false
	})
}

// addRecovery plans the recovery of prepared transactions on a group's primary. It does so only if the server is a
// primary on the expected timeline and its pg_dist_node needs no change.
func (d *differ) addRecovery(g fsm.GroupID) {
	a, ok := d.usable(g)
	if !ok || a.LocalGroup != g || !slices.Contains(VerifiedGroups(d.want, a.Rows, d.actual), g) {
		return
	}
	for _, s := range d.steps {
		switch s.(type) {
		case CreateExtension, UpdateNode, UpdateRow, FixRow, CopyRow, DropRow:
			if s.RunsOn() == g {
				return
			}
		}
	}
	d.add(RecoverPrepared{Node: g})
}

// VerifiedGroups lists the groups whose primary row in pg_dist_node certainly leads to the current primary. The row
// must have the wanted address, and the server observed there must be out of recovery and on the expected timeline.
func VerifiedGroups(want Wanted, rows []Row, actual map[fsm.GroupID]Actual) []fsm.GroupID {
	return slices.DeleteFunc(want.Groups(), func(g fsm.GroupID) bool {
		r, has := Actual{Rows: rows}.PrimaryRow(g)
		return !has || r.Addr != want.Primaries[g].Addr || !want.IsVerifiedPrimary(g, actual[g])
	})
}

// DiffAddresses returns the steps that correct the addresses in pg_dist_node on the primary of group g. It needs only
// the observation of that one server.
func DiffAddresses(want Wanted, g fsm.GroupID, a Actual) []Step {
	return addressSteps(Diff(want, map[fsm.GroupID]Actual{g: a}))
}

func addressSteps(steps []Step) []Step {
	return slices.DeleteFunc(steps, func(s Step) bool {
		switch s.(type) {
		case UpdateNode, UpdateRow:
			return false
		}
		return true
	})
}
