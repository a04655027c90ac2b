package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/serverconfig"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// forceWait is how long a change may take to reach every server that runs.
const forceWait = 10 * time.Second

// texts is a flag that may be repeated. Commas belong to its values.
type texts []string

// Set implements cli.Generic.
func (t *texts) Set(v string) error { *t = append(*t, v); return nil }

// String implements cli.Generic.
func (t *texts) String() string { return strings.Join(*t, " ") }

func given(c *cli.Context, flag string) []string {
	if t, ok := c.Generic(flag).(*texts); ok {
		return *t
	}
	return nil
}

// scopeFlags say for which servers parameters are set.
func scopeFlags() []cli.Flag {
	return []cli.Flag{
		cmdutil.GroupFlag("only the servers of group"),
		&cli.BoolFlag{Name: "workers", Usage: "only those of all workers"},
		&cli.StringFlag{Name: "node", Usage: "only that of this `NODE`"},
	}
}

func scopeOf(c *cli.Context, f *cmdutil.Factory, s *fsm.State) (fsm.Scope, error) {
	var out []fsm.Scope
	if c.IsSet("group") {
		out = append(out, fsm.OfGroup(fsm.GroupID(c.Int("group"))))
	}
	if c.Bool("workers") {
		out = append(out, fsm.AllWorkers)
	}
	if name := c.String("node"); name != "" {
		n, ok := s.NodeByName(name)
		if !ok {
			return "", fmt.Errorf("%s: there is no node %s: 'matriarch list' shows them", f.Command, name)
		}
		out = append(out, fsm.OfNode(n.ID))
	}
	switch len(out) {
	case 0:
		return fsm.EveryServer, nil
	case 1:
		return out[0], nil
	}
	return "", cmdutil.Usagef("choose one of --group, --workers and --node")
}

// edit makes the next parameters of a scope from the present ones.
type edit func(fsm.Parameters) (fsm.Parameters, error)

// how a change is made; the zero value replaces the whole, so that another's change in between refuses it.
type how struct {
	merges bool   // on top of another's change
	undoes uint64 // the first revision that it takes back: a server that cannot be asked keeps nobody from that

	confirm func(question string) error // asks before the default lines of pg_hba.conf go; nil: nobody is asked
}

// changeParameters has every server judge a change, then commits it and waits until all go by it.
func changeParameters(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, st view.Status, scope fsm.Scope, by how, e edit) error {
	for tries := 0; ; tries++ {
		t := st.State.Cluster.Tuning
		next, err := e(t.Scopes[scope])
		if err != nil {
			return err
		}
		if next.Equal(t.Scopes[scope]) {
			return f.Done("nothing to change for %s", st.State.ScopeName(scope))
		}
		was := t.Scopes[scope]
		if err := cmp.Or(next.Validate(), errors.Join(
			pgconf.ValidateHBALines("hba", without(next.HBA, was.HBA)),
			pgconf.ValidateIdentLines("ident", without(next.Ident, was.Ident)),
		)); err != nil {
			return fmt.Errorf("%s: nothing was changed: %w", f.Command, err)
		}
		request := fsm.ParametersPut{
			Scope: scope, Base: t.Revision, Undoes: by.undoes, Parameters: next, By: cmdutil.Operator(),
		}
		if err := admin.CheckMaySubmit(c.Context, cl, request); err != nil {
			return fmt.Errorf("%s: %w", f.Command, err)
		}
		v, err := judge(c, f, cl, st, scope, next, by)
		if err != nil {
			return err
		}
		exposure := newExposure(st.State, scope, next)
		if v.Weak = pgconf.WarnOfWeakHBALines(without(next.HBA, was.HBA)); exposure != "" {
			v.Weak = append(v.Weak, exposure)
		}
		if c.Bool("dry-run") {
			return f.Print(v, func(w io.Writer) { renderJudged(w, v); fmt.Fprintln(w, "nothing was changed") })
		}
		if by.confirm != nil && standard(was.HBA) && !standard(next.HBA) {
			if err := by.confirm(fmt.Sprintf("The current lines of pg_hba.conf for %s are replaced. Clients that match no new line are locked out; a line 'default' among them keeps the others.", v.Scope)); err != nil {
				return err
			}
		}
		if by.confirm != nil && exposure != "" {
			if err := by.confirm("After this change, " + exposure + "."); err != nil {
				return fmt.Errorf("%w: after this change, %s", err, exposure)
			}
		}
		res, err := cl.Submit(c.Context, request)
		if err != nil {
			return fmt.Errorf("%s: %w", f.Command, err)
		}
		if res.OK {
			return inForce(c.Context, f, cl, scope, t.Revision, v)
		}
		if st, err = cl.Cluster(c.Context); err != nil {
			return err
		}
		if !by.merges || !res.Conflict || tries == admin.MaxConflictRetries {
			return fmt.Errorf("%s refused: %s", f.Command, res.Reason)
		}
	}
}

// newExposure returns a sentence if a change lets a line of pg_hba.conf admit the clients of a proxy without a
// credential, and "" otherwise.
func newExposure(s *fsm.State, scope fsm.Scope, next fsm.Parameters) string {
	changed := s.With(scope, next)
	for _, n := range reached(s, scope) {
		text := view.Describe(serverconfig.FindClusterExposure(changed, n))
		if text != "" && text != view.Describe(serverconfig.FindClusterExposure(s, n)) {
			return text
		}
	}
	return ""
}

// judged is what the servers say of a change.
type judged struct {
	Scope    string        `json:"scope"`
	Revision uint64        `json:"revision,omitempty"` // once it is committed
	Trial    string        `json:"trial,omitempty"`    // the node that has one
	Until    time.Time     `json:"until,omitzero"`     // the end of the trial; zero: it has ended
	Changes  []judgedGroup `json:"changes"`
	Lines    []string      `json:"lines,omitempty"`   // of the access files, that come and go
	Weak     []string      `json:"weak,omitempty"`    // what new lines of pg_hba.conf open
	Above    []string      `json:"above,omitempty"`   // narrower scopes that set the same, and count there
	Silent   []string      `json:"silent,omitempty"`  // nodes that could not be asked
	Waiting  []string      `json:"waiting,omitempty"` // nodes that have not read it yet
}

// judgedGroup is one change that is the same on some nodes.
type judgedGroup struct {
	settings.Change
	Nodes []string `json:"nodes"`
}

// restarts reports whether the change needs one to take effect.
func (g judgedGroup) restarts() bool {
	return g.When == settings.AtRestart && g.Own == "" && g.System == ""
}

// then is the value that it would have.
func (g judgedGroup) then() string {
	if g.Default {
		return "the default"
	}
	return cmp.Or(g.Then, "''")
}

// reached lists the nodes of a scope.
func reached(s *fsm.State, scope fsm.Scope) []fsm.Node {
	var out []fsm.Node
	for _, id := range s.NodeIDs() {
		if s.With(scope, fsm.Parameters{}).RevisionOf(id) > s.Cluster.Tuning.Revision {
			out = append(out, s.Nodes[id])
		}
	}
	return out
}

// judge asks every server in the scope what it would make of its parameters. One that lives and cannot judge counts as a refusal, unless --force says
// otherwise; one that is known to be away does not.
func judge(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, st view.Status, scope fsm.Scope, next fsm.Parameters, by how) (judged, error) {
	s := st.State
	old := s.Cluster.Tuning.Scopes[scope]
	v := judged{Scope: s.ScopeName(scope), Until: next.Until, Changes: []judgedGroup{}, Above: above(s, scope, old, next)}
	v.Lines = append(hbaDifferences(old.HBA, next.HBA), lineDifferences("pg_ident.conf", old.Ident, next.Ident)...)
	then := s.With(scope, next)
	nodes := reached(s, scope)
	if scope.Trial() {
		v.Trial = nodes[0].Name
	}
	answers, errs := make([][]settings.Change, len(nodes)), make([]error, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() {
			p := then.ParametersOf(n.ID, then.RevisionOf(n.ID))
			hidden := unhide(&p, old, next)
			answers[i], errs[i] = admin.ValidateParameters.Send(c.Context, cl, n, p)
			answers[i] = slices.DeleteFunc(answers[i], func(ch settings.Change) bool { return ch.Refused == "" && hidden[ch.Name] })
		})
	}
	all.Wait()
	var refused, silent []string
	for i, n := range nodes {
		if errs[i] != nil {
			v.Silent = append(v.Silent, n.Name)
			if _, away := st.Silence(n.ID); !away && by.undoes == 0 && next.AddsTo(old) {
				silent = append(silent, errs[i].Error())
			}
		}
		for _, ch := range answers[i] {
			at := slices.IndexFunc(v.Changes, func(g judgedGroup) bool { return g.Change == ch })
			if at < 0 {
				v.Changes = append(v.Changes, judgedGroup{Change: ch})
				at = len(v.Changes) - 1
			}
			v.Changes[at].Nodes = append(v.Changes[at].Nodes, n.Name)
		}
	}
	slices.SortStableFunc(v.Changes, func(a, b judgedGroup) int { return strings.Compare(a.Name, b.Name) })
	for _, g := range v.Changes {
		slices.Sort(g.Nodes)
		if g.Refused != "" {
			refused = append(refused, fmt.Sprintf("%s = %s: %s (%s)", g.Name, g.Then, g.Refused, strings.Join(g.Nodes, ", ")))
		}
	}
	switch {
	case len(refused) > 0:
		return v, fmt.Errorf("%s: nothing was changed: %s", f.Command, strings.Join(refused, "; "))
	case len(silent) > 0 && !c.Bool("force"):
		return v, fmt.Errorf("%s: nothing was changed, as not every server could validate it; --force goes on without them: %s", f.Command, strings.Join(silent, "; "))
	}
	return v, nil
}

// inForce waits until every server that runs has read the new revision.
func inForce(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, scope fsm.Scope, before uint64, v judged) error {
	ctx, cancel := context.WithTimeout(ctx, forceWait)
	defer cancel()
	err := admin.Poll(ctx, admin.Often, func() (bool, error) {
		st, err := cl.Cluster(ctx)
		if err != nil || st.State.Cluster.Tuning.Scopes[scope].Revision <= before {
			return false, nil //nolint:nilerr // the next one may answer
		}
		v.Revision, v.Waiting = st.State.Cluster.Tuning.Scopes[scope].Revision, nil
		cmdutil.RefreshReports(ctx, cl, st.State)
		for _, n := range reached(st.State, scope) {
			if n = st.State.Nodes[n.ID]; n.Report.Parameters < v.Revision && !slices.Contains(v.Silent, n.Name) {
				v.Waiting = append(v.Waiting, n.Name)
			}
		}
		return len(v.Waiting) == 0, nil
	})
	if err != nil && v.Revision == 0 {
		return errors.New("the change is committed, and no node has reported yet whether it is in force: see 'matriarch config history'")
	}
	return f.Print(v, func(w io.Writer) { renderJudged(w, v) })
}

func renderJudged(w io.Writer, v judged) {
	everywhere := len(namesOf(v.Changes)) == len(v.Changes)
	head := []string{"Parameter", "Now", "Then", "Takes effect"}
	if !everywhere {
		head = append(head, "On")
	}
	rows := make([][]string, 0, len(v.Changes))
	restart := false
	for _, g := range v.Changes {
		when := g.When
		switch {
		case g.System != "" && g.System != g.Then:
			when = "not here: ALTER SYSTEM has set " + clipped(g.System)
		case g.Own == "" || g.System != "":
		case g.Own == g.Then:
			when = "as the node's own file has it"
		default:
			when = "not here: the node's own file says " + clipped(g.Own)
		}
		restart = restart || g.restarts()
		r := []string{g.Name, clipped(g.Now), clipped(g.then()), when}
		if !everywhere {
			r = append(r, strings.Join(g.Nodes, ", "))
		}
		rows = append(rows, r)
	}
	if len(rows) > 0 {
		render.Grid(w, "", head, rows, -1)
	}
	for _, l := range v.Lines {
		fmt.Fprintln(w, l)
	}
	for _, l := range v.Weak {
		fmt.Fprintln(w, "note: "+l)
	}
	for _, x := range v.Above {
		fmt.Fprintf(w, "overridden by a more specific setting: %s\n", x)
	}
	over := v.Trial != "" && v.Until.IsZero()
	switch {
	case v.Revision == 0:
	case over:
		fmt.Fprintf(w, "%s has ended, revision %d\n", v.Scope, v.Revision)
	default:
		fmt.Fprintf(w, "set for %s, revision %d\n", v.Scope, v.Revision)
	}
	if len(v.Waiting)+len(v.Silent) > 0 {
		fmt.Fprintf(w, "not in force yet on %s: they read it as soon as they can\n", strings.Join(slices.Concat(v.Waiting, v.Silent), ", "))
	}
	switch {
	case v.Revision == 0:
	case restart && over:
		fmt.Fprintln(w, "PostgreSQL restarts there to restore the former values")
	case v.Trial != "" && !over:
		fmt.Fprintf(w, "it ends at %s, or with 'matriarch config try --end --node %s'\n", render.Time(v.Until), v.Trial)
	case restart:
		fmt.Fprintln(w, "parameters that need a restart wait for 'matriarch restart --all --pending'")
	}
}

// renderParameters lists what is set, the widest scope first.
func renderParameters(w io.Writer, s *fsm.State) {
	var rows [][]string
	for _, scope := range slices.Sorted(maps.Keys(s.Cluster.Tuning.Scopes)) {
		p := s.Cluster.Tuning.Scopes[scope]
		for _, name := range slices.Sorted(maps.Keys(p.Values)) {
			rows = append(rows, []string{s.ScopeName(scope), name, p.Values[name]})
		}
		for _, l := range p.HBA {
			rows = append(rows, []string{s.ScopeName(scope), "pg_hba.conf", l})
		}
		for _, l := range p.Ident {
			rows = append(rows, []string{s.ScopeName(scope), "pg_ident.conf", l})
		}
	}
	if len(rows) > 0 {
		fmt.Fprintln(w, "\nPostgreSQL's parameters:")
		render.Grid(w, "", []string{"For", "Parameter", "Value"}, rows, 0)
	}
}

func namesOf(all []judgedGroup) map[string]bool {
	out := map[string]bool{}
	for _, g := range all {
		out[g.Name] = true
	}
	return out
}

// clipped keeps a table narrow.
func clipped(s string) string {
	const most = 32
	if r := []rune(s); len(r) > most {
		return string(r[:most-1]) + "…"
	}
	return s
}

// revision reads an argument; the default is that many before the last.
func revision(c *cli.Context, f *cmdutil.Factory, t fsm.Tuning, arg int, before uint64) (uint64, error) {
	if t.Revision == 0 {
		return 0, fmt.Errorf("%s: PostgreSQL's parameters were never changed: 'matriarch config set -p NAME=VALUE' does", f.Command)
	}
	n := t.Revision - min(before, t.Revision)
	if text := c.Args().Get(arg); text != "" {
		v, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return 0, cmdutil.Usagef("%q is not a revision", text)
		}
		n = v
	}
	if _, ok := t.At(n); !ok {
		return 0, fmt.Errorf("%s: revision %d is not known any more, or not yet: 'matriarch config history' lists them", f.Command, n)
	}
	return n, nil
}
