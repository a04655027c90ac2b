package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

var revisionHeader = []string{"Revision", "Time", "By", "Scope", "Change"}

func showHistory(_ *cli.Context, f *cmdutil.Factory, st view.Status) error {
	t := st.State.Cluster.Parameters
	var rows [][]string
	for _, x := range slices.Backward(t.Changes) {
		rows = append(rows, []string{
			strconv.FormatUint(x.Revision, 10), render.Time(x.At), x.By.String(),
			wording.ScopeName(st.State, x.Scope), strings.Join(diffRevisions(t, x.Revision-1, x.Revision), "\n"),
		})
	}
	return f.PrintGrid(t.Changes, revisionHeader, rows, "Revision")
}

// diffRevisions returns one line for each difference between two revisions of the PostgreSQL parameters.
func diffRevisions(t fsm.ClusterParameters, from, to uint64) (out []string) {
	a, _ := t.ScopesAt(from)
	b, _ := t.ScopesAt(to)
	for _, scope := range slices.Sorted(maps.Keys(b)) {
		was, is := a[scope], b[scope]
		names := map[string]string{}
		maps.Copy(names, was.Values)
		maps.Copy(names, is.Values)
		for _, name := range slices.Sorted(maps.Keys(names)) {
			if a, b := formatValue(was, name), formatValue(is, name); a != b {
				out = append(out, fmt.Sprintf("%s: %s -> %s", name, truncateValue(a), truncateValue(b)))
			}
		}
		out = append(out, ops.DiffAccessRules(was, is)...)
	}
	return out
}

func showDiff(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	t := st.State.Cluster.Parameters
	from, fromErr := parseRevision(c, t, 0, 1)
	to, toErr := parseRevision(c, t, 1, 0)
	if err := errlist.Join(fromErr, toErr); err != nil {
		return err
	}
	diff := diffRevisions(t, from, to)
	return f.Print(diff, func(w tty.Stream) {
		fmt.Fprintf(w, "revision %d -> %d\n", from, to)
		for _, l := range diff {
			fmt.Fprintln(w, "  "+l)
		}
	})
}

func formatValue(p fsm.Parameters, name string) string {
	if v, set := p.Values[name]; set {
		return cmp.Or(v, "''")
	}
	return "not set"
}

// parseRevision parses the command's positional argument at argIndex as a revision number of the PostgreSQL parameters.
// If that argument is missing, it returns the newest revision minus stepsBack.
func parseRevision(c *cli.Context, t fsm.ClusterParameters, argIndex int, stepsBack uint64) (uint64, error) {
	if t.Revision == 0 {
		return 0, fmt.Errorf("there is no history, because no PostgreSQL parameter has been set with 'matriarch " +
			"config set -p NAME=VALUE' yet")
	}
	n := t.Revision - min(stepsBack, t.Revision)
	if text := c.Args().Get(argIndex); text != "" {
		v, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return 0, cmdutil.Usagef("%q is not a revision number", text)
		}
		n = v
	}
	if _, ok := t.ScopesAt(n); !ok {
		return 0, message.Errorf("revision %d is not in the history:\nHINT: see 'matriarch config history'", n)
	}
	return n, nil
}

func rollBack(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	t := st.State.Cluster.Parameters
	to, err := parseRevision(c, t, 0, t.Revision-t.UndoTarget())
	if err != nil {
		return err
	}
	plan := f.Ops.PlanRollback(st, to)
	if plan == nil {
		return f.Done("nothing to change: revision %d is identical to the current parameters", to)
	}
	if len(plan.Restored) > 0 {
		fmt.Fprintf(f.Err, "The rollback restores items that can grant access or run code:%s\n",
			ops.FormatItems("", plan.Restored))
		if !c.Bool("dry-run") {
			err = f.Ops.Confirm("Do not continue if you do not recognize one of these items.")
		}
	}
	if err != nil {
		return err
	}
	return plan.Run(c.Context, readParameterOptions(c, f))
}
