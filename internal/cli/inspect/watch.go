package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

// watch holds the display state of "matriarch list --watch". That command only reads, and never changes the cluster.
type watch struct {
	now      func() time.Time
	interval time.Duration
	columns  []string

	status     view.Status // the last answer; its State is nil before the first
	answeredAt time.Time
	err        error       // the error of the last request, if it failed
	group      fsm.GroupID // fsm.NoGroup shows all groups.
	page       string      // the key that opened the current page; empty for the list
	isFrozen   bool
}

// answerGracePeriod is how long a status request may be overdue before the display is marked as stale. The display does
// not wait for the request's error, because a request to a hung node takes longer than this to fail.
const answerGracePeriod = 3 * time.Second

const groupKeys = `0-9      show only this group
Tab      show the next group
a        show all groups
`

// watchKeys is the help for the keys that work in every cluster.
const watchKeys = `Enter    explain: what happens if the primary fails, and the rule in force
h        history: the changes of primary, newest first
Esc      back to the list
j k      scroll; also the arrows, PgUp and PgDn
Space    freeze or unfreeze the display
q        quit, and print the last status

No key changes anything in the cluster.`

func watchCluster(ctx context.Context, f *cmdutil.Factory, group *fsm.GroupID, interval time.Duration) error {
	if err := f.Connect(); err != nil {
		return err
	}
	ctx = f.CancelOnInterrupt(ctx)
	w := &watch{now: f.Now, interval: interval, columns: f.Columns, group: fsm.NoGroup}
	if group != nil {
		w.group = *group
	}
	screen := tty.NewScreen(f.In, f.Stdout())
	if screen == nil || !f.IsTable() {
		return w.printChanges(ctx, f, group)
	}
	updates := make(chan func())
	send := func(update func()) {
		select {
		case updates <- update:
		case <-ctx.Done():
		}
	}
	go repeatUntilDone(ctx, time.Second, func() { send(func() {}) }) // This redraws the age while no answer comes.
	go func() {
		defer screen.Restore()
		repeatUntilDone(ctx, interval, func() {
			if st, err := f.Client.Cluster(ctx); ctx.Err() == nil {
				send(func() { w.onAnswer(st, err) })
			}
		})
	}()
	if err := screen.Run(ctx, w, updates); err != nil {
		return err
	}
	if w.page == "?" {
		w.page = ""
	}
	w.Draw(f.Stdout(), f.Stdout())
	return nil
}

// repeatUntilDone calls do immediately and then at each interval, until ctx is done.
func repeatUntilDone(ctx context.Context, every time.Duration, do func()) {
	_ = poll.Until(ctx, every, func() (bool, error) { do(); return false, nil })
}

func (w *watch) onAnswer(st view.Status, err error) {
	if w.isFrozen {
		return
	}
	if w.err = err; err == nil {
		w.status, w.answeredAt = st, w.now()
	}
}

// Key implements tty.Page.
func (w *watch) Key(key string) bool {
	switch key {
	case " ":
		w.isFrozen = !w.isFrozen && w.status.State != nil
		return false
	case w.page, "\x1b":
		w.page = ""
	case "\r", "h", "?":
		w.page = key
	case "a":
		w.group = fsm.NoGroup
	case "\t":
		if w.status.State != nil {
			ids := append(w.status.State.GroupIDs(), fsm.NoGroup)
			w.group = ids[(slices.Index(ids, w.group)+1)%len(ids)]
		}
	default:
		n, err := strconv.Atoi(key)
		if err != nil || w.status.State != nil && !w.status.State.ShowsGroups() {
			return false
		}
		w.group = fsm.GroupID(n)
	}
	return true
}

// Draw implements tty.Page.
func (w *watch) Draw(head, body tty.Stream) string {
	if w.status.State == nil {
		head.Item(tty.Yellow, "? ", "No node has answered yet")
		w.drawError(head)
		return "q quit"
	}
	cluster := view.NewCluster(w.status)
	switch age := w.now().Sub(w.answeredAt); {
	case w.isFrozen:
		head.Item(tty.Yellow, "? ", "Frozen: this status is "+view.Span(age)+" old")
		render.Summary(head, cluster)
	case w.err != nil || age > w.interval+answerGracePeriod:
		why := "No node answers"
		if w.err == nil {
			why = "Waiting for an answer"
		}
		head.Item(tty.Yellow, "? ", why+": this status is "+view.Span(age)+" old")
		head.PlainItem("  Seen  ", render.Time(cluster.At)+" by "+cluster.AnsweredBy)
		head.PlainItem("  Then  ", cluster.Summary.Headline)
		w.drawError(head)
		cluster.Summary = view.Summary{Stale: true}
	default:
		render.Summary(head, cluster)
	}
	w.drawPage(body, cluster)
	if !cluster.ShowsGroups {
		return "q quit  ? keys  Enter explain  h history  Space freeze"
	}
	return "q quit  ? keys  0-9/a group  Enter explain  h history  Space freeze"
}

func (w *watch) drawError(head tty.Stream) {
	if w.err != nil {
		head.PlainItem("  Why   ", w.err.Error())
	}
}

func (w *watch) drawPage(body tty.Stream, cluster view.Cluster) {
	if w.group != fsm.NoGroup && w.page != "?" {
		var err error
		if cluster, err = cmdutil.KeepGroup(cluster, w.group); err != nil {
			body.Linef("\n%v", err)
			return
		}
	}
	switch w.page {
	case "?":
		keys := watchKeys
		if cluster.ShowsGroups {
			keys = groupKeys + keys
		}
		body.Linef("\n%s", keys)
	case "h":
		changes := listChanges(w.status.State, cluster.Groups)
		slices.Reverse(changes)
		fmt.Fprintln(body)
		body.Columns = nil
		body.Table(render.ColumnsFor(body, changeColumns, cluster.ShowsGroups).Table(changes...))
	case "\r":
		for _, g := range cluster.Groups {
			fmt.Fprintln(body)
			buildGroupExplanation(w.status, cluster, g).render(body)
		}
	default:
		body.Columns = w.columns
		render.Members(body, cluster)
	}
}

// printChanges implements "list --watch" when the output is not a terminal. It prints the member list once, and then a
// line for each change. If the format is JSON or YAML, it prints the whole list after every poll.
func (w *watch) printChanges(ctx context.Context, f *cmdutil.Factory, group *fsm.GroupID) error {
	var before []fact
	err := poll.Until(ctx, w.interval, func() (bool, error) {
		st, err := f.Client.Cluster(ctx)
		if ctx.Err() != nil {
			return true, ctx.Err()
		}
		out, table := f.Stdout(), f.IsTable()
		if !table {
			out = tty.Of(f.Err)
		}
		printLine := func(text string) { out.PlainItem(render.Time(w.now())+"  ", text) }
		if err != nil && w.err == nil {
			printLine("? " + err.Error())
		} else if err == nil && w.err != nil {
			printLine(st.Name + " answers")
		}
		if w.err = err; err != nil {
			return false, nil //nolint:nilerr // The watch has to outlast an outage.
		}
		cluster, err := cmdutil.ViewGroup(st, group)
		if err != nil {
			return false, err
		}
		was := before
		if before = updateFacts(was, cluster); was == nil || !table {
			return false, f.Print(cluster, func(out tty.Stream) { render.List(out, cluster) })
		}
		for _, text := range describeFactChanges(was, before) {
			printLine(text)
		}
		return false, nil
	})
	if errors.Is(err, ctx.Err()) {
		return nil
	}
	return err
}

// fact is one statement about the cluster that "list --watch" tracks, such as a member's role or a problem. The line
// onStart is printed when the statement becomes true, and onEnd when it stops being true.
type fact struct {
	key, onStart, onEnd string
	needsLeader         bool // A status without a Raft leader cannot show that the fact has ended.
}

// updateFacts returns the statements about the cluster that are true now. If the status is stale because there is no
// Raft leader, the problems from the previous list are kept, because they may still exist.
func updateFacts(previous []fact, cluster view.Cluster) []fact {
	now := listFacts(cluster)
	for _, x := range previous {
		if cluster.Summary.Stale && x.needsLeader && isFactMissing(now, x) {
			now = append(now, x)
		}
	}
	return now
}

func isFactMissing(in []fact, x fact) bool {
	return !slices.ContainsFunc(in, func(y fact) bool { return y.key == x.key })
}

// listFacts returns the statements about the cluster, such as a member's role, whose changes "list --watch" prints. The
// key that identifies a statement never contains an elapsed time, because the statement would then seem to change at
// every poll.
func listFacts(cluster view.Cluster) []fact {
	s := cluster.Summary
	leader := "Raft leader: " + cmp.Or(cluster.Raft.Leader, "none")
	out := []fact{
		{key: s.Sign + s.Key, onStart: strings.TrimSpace(s.Sign + " " + s.Headline)},
		{key: leader, onStart: leader},
	}
	for _, g := range cluster.Groups {
		for _, op := range []*view.OperationView{g.Operation, g.Planned} {
			if op != nil {
				text := cluster.Label(g.ID).Sprintf("{group: }%s", render.OperationText(*op, cluster.At))
				out = append(out, fact{key: fmt.Sprint(g.ID, *op), onStart: text})
			}
		}
	}
	for _, m := range cluster.Members {
		text := m.Name + ": " + m.Role + ", " + render.StateText(m)
		if m.Silent && cluster.Raft.Leader != "" {
			m.State = "" // The state contains how long the node has been unreachable, which changes constantly.
		}
		out = append(out, fact{key: m.Name + m.Role + render.StateText(m), onStart: text})
		out = append(out, fact{key: string(m.ID), onEnd: m.Name + " has left the cluster"})
		if p := m.Progress; p.Activity != "" {
			key := fmt.Sprint(m.ID, p.Activity, p.Percent()/10)
			out = append(out, fact{key: key, onStart: m.Name + ": " + p.String()})
		}
	}
	for _, t := range cluster.Problems {
		out = append(out, fact{
			fmt.Sprint(t.Code, t.Grade, t.Group, t.Node), t.Grade.Sign() + " " + t.Text, "resolved: " + t.Text,
			t.Code != view.ProblemNoLeader,
		})
	}
	return out
}

func describeFactChanges(before, now []fact) (out []string) {
	for _, x := range now {
		if x.onStart != "" && isFactMissing(before, x) {
			out = append(out, x.onStart)
		}
	}
	for _, x := range before {
		if x.onEnd != "" && isFactMissing(now, x) {
			out = append(out, x.onEnd)
		}
	}
	return out
}
