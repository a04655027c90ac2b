package citus

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/internal/citusops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// showStatus implements "citus status". It compares the Citus metadata of all nodes with the metadata that follows from
// the cluster state, and prints the result. With --check, it fails if the metadata differs anywhere.
func showStatus(c *cli.Context, f *cmdutil.Factory) error {
	if err := f.Connect(); err != nil {
		return err
	}
	request := citusops.Request{Database: c.String("database")}
	answers, err := citusops.ReadStatus.Send(c.Context, f.Client, rpc.Nearest, request)
	if err != nil {
		return fmt.Errorf("citus status: %w", err)
	}
	inSync := true
	var all []view.CitusStatus
	var prepared []plan.Prepared
	for _, a := range answers {
		all = append(all, view.NewCitusStatus(*a.Status))
		inSync = inSync && a.Status.InSync()
		prepared = plan.MergePrepared(prepared, a.Status.Prepared)
	}
	if !inSync {
		if st, err := f.Client.Cluster(c.Context); err == nil { // The findings are useful without the leader too.
			view.AddRepairErrors(all, st)
		}
	}
	err = f.Print(all, func(w tty.Stream) {
		for _, d := range all {
			if d.InSync() {
				w.Linef("Database %s: the Citus metadata is in sync on every primary", d.Database)
			} else {
				w.Item(tty.Yellow, "! ", fmt.Sprintf("Database %s: the Citus metadata is not in sync", d.Database))
			}
			renderDifferences(w, d)
		}
		for _, x := range prepared {
			w.PlainItem("- ", plan.DescribePrepared(x))
		}
		for _, d := range all {
			renderDatabase(w, d)
		}
		if len(all) == 0 {
			w.Linef("Matriarch manages the Citus metadata of no database: add one with 'matriarch config set " +
				"databases=...'.")
		}
	})
	return cmp.Or(err, cmdutil.FailIf(!inSync && c.Bool("check")))
}

// metadataColumns defines the columns of the pg_dist_node table of "citus status". Their order must match the cells
// that metadataCells returns.
var metadataColumns = tty.Columns[[]string]{
	{Header: "Group", Right: true, Cell: cellAt(0)},
	{Header: "Role", Cell: cellAt(1)},
	{Header: "Wanted", Cell: cellAt(2)},
	{Header: "Node ID", MinWidth: 120, Right: true, Cell: cellAt(3)},
	{Header: "On coordinator", Cell: cellAt(4)},
	{Header: "Other copies", Cell: cellAt(5)},
	{Header: "Synced", MinWidth: 120, Cell: cellAt(6)},
	{Header: "Shards", MinWidth: 120, Cell: cellAt(7)},
	{Header: "Pool", MinWidth: 200, Cell: cellAt(8)},
}

func cellAt(i int) func([]string) string { return func(cells []string) string { return cells[i] } }

// renderDatabase prints one database's pg_dist_node as a table. The table has a line for each row that should exist,
// and for each row that exists on the coordinator.
func renderDatabase(w tty.Stream, d view.CitusStatus) {
	var onCoordinator []citus.NodeRow
	for _, n := range d.Nodes {
		if n.Group == 0 {
			onCoordinator = n.Rows
		}
	}
	seen := map[int]bool{}
	var rows [][]string
	for _, want := range d.Wanted {
		have, ok := findRow(onCoordinator, want)
		seen[have.NodeID] = ok
		rows = append(rows, metadataCells(d, want, have, ok))
	}
	for _, have := range onCoordinator {
		if !seen[have.NodeID] {
			rows = append(rows, metadataCells(d, citus.WantedRow{Group: have.Group, Role: have.Role, Addr: "none"},
				have, true))
		}
	}
	slices.SortStableFunc(rows, func(a, b []string) int {
		x, _ := strconv.Atoi(a[0])
		y, _ := strconv.Atoi(b[0])
		return x - y
	})
	w.Linef("\npg_dist_node in %s:", d.Database)
	if t := metadataColumns.For(w).Table(rows...); w.Width > 0 {
		w.Table(t)
	} else {
		w.Grid("", t, "Group")
	}
}

func renderDifferences(w tty.Stream, d view.CitusStatus) {
	for _, n := range d.Nodes {
		if n.NodeStatus.Error.Is(plan.NoPrimary) { // There is no address, and the message names the group.
			w.Item(tty.Yellow, "  ! ", n.Error)
		} else if n.Error != "" {
			w.Item(tty.Yellow, "  ! ", fmt.Sprintf("group %d at %s: %s", n.Group, n.Addr, n.Error))
		}
		for _, r := range n.Rows {
			pending := plan.SyncPending.With(r.Group).String()
			if n.Group == 0 && r.HasMetadata && !r.Synced && !slices.Contains(d.Waits, pending) {
				w.PlainItem("  - ", pending)
			}
		}
	}
	for _, x := range d.Problems {
		w.Item(tty.Yellow, "  ! ", x)
	}
	for _, x := range slices.Concat(d.Waits, d.AwaitingStandbys) {
		w.PlainItem("  - ", x)
	}
	for _, x := range d.Differences {
		w.PlainItem("  - ", "to be repaired: "+x)
	}
	if d.RepairError != "" {
		w.Item(tty.Yellow, "  ! ", "the last repair failed: "+d.RepairError+"; see 'matriarch runbook citus-metadata'")
	}
}

// findRow returns the existing pg_dist_node row that corresponds to the wanted row. A primary's row is matched by its
// group, and a standby's row also by its address.
func findRow(rows []citus.NodeRow, want citus.WantedRow) (citus.NodeRow, bool) {
	for _, r := range rows {
		if r.Group == want.Group && r.Role == want.Role && (want.Role == plan.RolePrimary || r.Addr == want.Addr) {
			return r, true
		}
	}
	return citus.NodeRow{}, false
}

func metadataCells(d view.CitusStatus, want citus.WantedRow, have citus.NodeRow, ok bool) []string {
	role := want.Role
	if have.Cluster != "" && have.Cluster != "default" {
		role += " in " + have.Cluster
	}
	out := []string{strconv.Itoa(int(want.Group)), role, want.Addr, "", "no row", "", "", "", ""}
	if !ok {
		if want.Keep {
			out[2], out[4] = "none (down or lagging)", ""
		}
		return out
	}
	at := have.Addr
	if !have.Active {
		at += ", inactive"
	}
	synced := ""
	if have.HasMetadata {
		synced = render.YesNo(have.Synced)
	}
	return append(out[:3], strconv.Itoa(have.NodeID), at, compareWithWorkers(d, have), synced,
		render.YesNo(have.TakesShards), have.Pool)
}

// compareWithWorkers compares a pg_dist_node row of the coordinator with the same row on every worker that has
// metadata, and describes the differences.
func compareWithWorkers(d view.CitusStatus, row citus.NodeRow) string {
	same := 0
	var others []string
	for _, n := range d.Nodes {
		if n.Group == 0 || n.Error != "" || len(n.Rows) == 0 {
			continue
		}
		i := slices.IndexFunc(n.Rows, func(r citus.NodeRow) bool { return r.NodeID == row.NodeID })
		switch {
		case i < 0:
			others = append(others, fmt.Sprintf("group %d: no row", n.Group))
		case n.Rows[i].Addr != row.Addr:
			others = append(others, fmt.Sprintf("group %d: %s", n.Group, n.Rows[i].Addr))
		case n.Rows[i].Pool != row.Pool:
			others = append(others, fmt.Sprintf("group %d: pool %q", n.Group, n.Rows[i].Pool))
		default:
			same++
		}
	}
	switch {
	case len(others) == 0 && same == 0:
		return "none"
	case len(others) == 0:
		return fmt.Sprintf("%d identical", same)
	}
	return message.List(others)
}
