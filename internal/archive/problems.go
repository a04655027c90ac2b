package archive

import (
	"fmt"

	"matriarch/fsm"
)

// Problems returns what the state knows to be wrong with a group's repositories, as sentences for backup verify.
func Problems(g fsm.Group) (problems []string) {
	add := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	for _, h := range g.Backups.Holes {
		add("%s: no restore gets past that; put the WAL back, or run 'matriarch backup create --full'",
			g.Backups.DescribeHole(h))
	}
	for _, b := range g.Backups.Kept {
		if g.CheckBackup(b) == fsm.BackupChecksumErrors {
			add("backup %s cannot be used: %s; see 'matriarch runbook no-backup'", b.Label, b.Failed)
		}
	}
	if !g.Backups.HasInventory() {
		add("there is no backup: 'matriarch backup create' makes one")
	}
	for _, r := range g.Backups.Repositories {
		switch _, canBeTested := g.BackupToTest(r.ID); {
		case r.Problem() != "":
			add("%s; see 'matriarch runbook archive-behind'", r.Problem())
		case len(g.UsableIn(r.ID)) == 0 && canBeTested:
			add("there is no usable backup in %s since a restore test failed: remove the cause and run "+
				"'matriarch backup test', or run 'matriarch backup create --full'", r.Name())
		case len(g.UsableIn(r.ID)) == 0:
			add("there is no usable backup in %s: 'matriarch backup create --full' makes one", r.Name())
		}
	}
	return problems
}
