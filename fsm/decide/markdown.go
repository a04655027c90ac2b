package decide

import (
	"fmt"
	"strings"
)

// Markdown renders the tables as markdown, in the order in which they are searched; docs/rules.md is its output.
func Markdown() string {
	var b strings.Builder
	b.WriteString("# Rules\n\nGenerated from fsm/decide by `go test ./fsm/decide -update`. The first row that holds decides. `matriarch explain` prints which one that is.\n")
	b.WriteString("\n## A node about its PostgreSQL\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range NodeRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## The leader about a group\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range ClusterRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## A primary without a majority, with failsafe\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range HoldRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## A member that is asked for its pledge\n\n| id | rule | why |\n|---|---|---|\n")
	for _, r := range PledgeRules {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", r.ID, r.Name, r.Why)
	}
	b.WriteString("\n## A WAL file that PostgreSQL wants to archive\n\n| id | rule | why | answer " +
		"|\n|---|---|---|---|\n")
	for _, r := range ArchiveRules {
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", r.ID, r.Name, r.Why, r.Then)
	}
	b.WriteString("\n## The source of a clone\n\n| id | rule | why | source |\n|---|---|---|---|\n")
	for _, r := range SourceRules {
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", r.ID, r.Name, r.Why, r.Then)
	}
	return b.String()
}
