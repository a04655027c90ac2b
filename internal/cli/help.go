package cli

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
)

// helpSections lists the headings of 'matriarch --help' and the top-level commands under each, in display order.
var helpSections = []struct {
	heading  string
	commands []string
}{
	{"Inspect the cluster", []string{"status", "list", "topology", "history", "explain", "ui"}},
	{"Connect to PostgreSQL", []string{"psql", "dsn", "gateway", "sessions"}},
	{
		"Change the primary and restart",
		[]string{"switchover", "failover", "restart", "maintenance", "transfer-leader", "site"},
	},
	{"Configure", []string{"config", "reload", "slots"}},
	{"Back up and restore", []string{"backup", "restore"}},
	{"Citus", []string{"citus"}},
	{"Users and certificates", []string{"user", "login", "context", "certificates", "ca", "password"}},
	{
		"Set up and remove nodes",
		[]string{"bootstrap", "token", "join", "run", "container", "reinit", "upgrade", "remove", "leave", "uninstall"},
	},
	{"Move from Patroni", []string{"takeover"}},
	{"Troubleshoot", []string{"doctor", "logs", "runbook", "support-bundle"}},
	{"Recover from disaster", []string{"snapshot", "recover", "reset-raft"}},
	{"Other", []string{"demo", "completion", "version"}},
}

// appHelpTemplate returns the template of 'matriarch --help'. The categories of urfave/cli are not used, because it
// sorts them alphabetically.
func appHelpTemplate(app *cli.App) string {
	var list strings.Builder
	for i, section := range helpSections {
		if i > 0 {
			list.WriteString("\n")
		}
		fmt.Fprintf(&list, "\n   %s:", section.heading)
		for _, name := range section.commands {
			fmt.Fprintf(&list, "\n     %-15s  %s", name, app.Command(name).Usage)
		}
	}
	return strings.Replace(cli.AppHelpTemplate, `{{template "visibleCommandCategoryTemplate" .}}`, list.String(), 1)
}
