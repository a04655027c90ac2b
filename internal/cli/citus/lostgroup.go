package citus

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/message"
)

// removeLostGroups implements "citus remove-group --accept-data-loss".
func removeLostGroups(c *cli.Context, f *cmdutil.Factory, groups []fsm.GroupID) error {
	if err := f.Connect(); err != nil {
		return err
	}
	plan, err := citusops.PlanRemoveLostGroups(c.Context, f.Ops, groups)
	if err != nil {
		return wrapCitusError(f, err)
	}
	var names []string
	for _, g := range groups {
		names = append(names, fmt.Sprint("group ", g))
	}
	subject := strings.Join(names, " and ")
	unmanaged := "Citus databases that are not in the setting databases lose their shards too, but are neither " +
		"checked nor repaired"
	if len(plan.UnmanagedDatabases) > 0 {
		unmanaged += ": " + message.ListAll(plan.UnmanagedDatabases)
	}
	question := fmt.Sprintf("The data of %s will be abandoned permanently, even if a host returns. A running "+
		"rebalance is cancelled. To keep the data, restore a backup instead: see 'matriarch restore --help'.\n%s.\n%s",
		subject, unmanaged, describeLoss(plan.Losses))
	if err := f.Confirm("lose data", question); err != nil {
		return err
	}
	losses, err := plan.Run(c.Context)
	if err != nil {
		f.Warn(strings.Split(describeLoss(plan.Losses), "\n")...) // A repetition lists only the remaining shards.
		return wrapCitusError(f, err)
	}
	return f.Done("removed %s from the Citus metadata\n%s\nreload any lost rows, and remove the nodes with "+
		"'matriarch remove NODE'", subject, describeLoss(losses))
}

// describeLoss returns a line for each table that loses shards or replicas, and for each database's prepared
// transactions.
func describeLoss(answers citusops.Answers) string {
	var lines []string
	for _, a := range answers {
		if a.Loss == nil {
			continue
		}
		describe := func(tables []citus.TableShards, loss string) {
			for _, t := range tables {
				ids := strings.Trim(fmt.Sprint(t.Shards), "[]")
				lines = append(lines, fmt.Sprintf("database %s: table %s loses %s: %s", a.Database, t.Table, loss, ids))
			}
		}
		describe(a.Loss.Shards, "all rows of these shards, which start again empty")
		describe(a.Loss.Replicas, "no rows, but one copy of these shards")
		if n := a.Loss.Prepared; n > 0 {
			lines = append(lines, fmt.Sprintf("database %s: prepared transactions to roll back, which other groups "+
				"may have committed: %d", a.Database, n))
		}
	}
	if len(lines) == 0 {
		return "no table of a managed database loses rows"
	}
	return strings.Join(lines, "\n")
}
