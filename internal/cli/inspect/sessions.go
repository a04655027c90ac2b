package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/proxy"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

func sessionsCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "sessions", Usage: "list the clients of the proxies, with their addresses and backends",
		Description: "PostgreSQL sees only the proxy's address. PID and Port are the columns pid and client_port of " +
			"pg_stat_activity on that server.\nA session that passes through has a port instead of a PID.\n" +
			"Example:\n   matriarch sessions",
		Action: f.ClusterAction(listSessions),
	}
}

// sessionRow is a row of "matriarch sessions".
type sessionRow struct {
	Proxy string `json:"proxy"` // the node's name
	proxy.SessionInfo
}

var sessionColumns = tty.Columns[sessionRow]{
	{Header: "Client", Cell: func(s sessionRow) string { return s.Client }},
	{Header: "Proxy", Cell: func(s sessionRow) string { return s.Proxy }},
	{Header: "Server", Cell: func(s sessionRow) string { return s.Server }},
	{Header: "PID", Right: true, Cell: func(s sessionRow) string { return render.UnlessZero(s.PID) }},
	{Header: "Port", Right: true, Cell: func(s sessionRow) string { return render.UnlessZero(s.Port) }},
	{Header: "User", Cell: func(s sessionRow) string { return strings.ReplaceAll(s.User, "\n", `\n`) }},
	{Header: "Database", Cell: func(s sessionRow) string { return strings.ReplaceAll(s.Database, "\n", `\n`) }},
}

// listSessions prints the sessions of the proxies that answer, and fails if the list is incomplete.
func listSessions(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	rows := []sessionRow{}
	var errs []error
	for _, n := range st.State.Servers() {
		list, err := proxy.ListSessions.Send(c.Context, f.Client, n, rpc.None{})
		if err != nil {
			errs = append(errs, fmt.Errorf("could not list the sessions through %s: %w", n.Name, err))
		} else if list.Unlisted > 0 {
			errs = append(errs, fmt.Errorf("%d further sessions through %s are not listed", list.Unlisted, n.Name))
		}
		for _, s := range list.Sessions {
			rows = append(rows, sessionRow{n.Name, s})
		}
	}
	slices.SortFunc(rows, func(a, b sessionRow) int { return cmp.Compare(a.Client, b.Client) })
	errs = append(errs, f.Print(rows, func(w tty.Stream) { w.Table(sessionColumns.Table(rows...)) }))
	return errlist.Join(errs...)
}
