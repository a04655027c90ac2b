package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

// watch is the state of list --watch. Nothing in it changes the cluster.
type watch struct {
	now     func() time.Time
	every   time.Duration
	columns []string

	st     view.Status // the last answer; its State is nil before the first
	at     time.Time   // when it came
	err    error       // of the last question
	group  fsm.GroupID // fsm.NoGroup: all
	page   string      // the key that opened it; empty: the list
	frozen bool
}

// overdue is how late an answer may be before the picture counts as old. A node that hangs returns no error for longer.
const overdue = 3 * time.Second

const watchKeys = `0-9      only this group
Tab      the next group
a        all groups
Enter    explain: what happens if the primary fails, and the rule in force
h        history: the changes of primary, newest first
Esc      back to the list
j k      scroll; also the arrows, PgUp and PgDn
Space    freeze the picture, or let it go on
q        quit, and print the last picture

No key changes anything in the cluster.`

func watchCluster(ctx context.Context, f *cmdutil.Factory, group *fsm.GroupID, interval time.Duration) error {
	cl, err := f.Client()
	if err != nil {
		return err
	}
	ctx, stop := cmdutil.CancelOnInterrupt(ctx)
	defer stop()
	w := &watch{now: f.Now, every: interval, columns: f.Columns, group: fsm.NoGroup}
	if group != nil {
		w.group = *group
	}
	screen := tty.NewScreen(f.In, f.Stdout())
	if screen == nil || !f.IsTable() {
		return w.lines(ctx, f, cl, group)
	}
	updates := make(chan func())
	send := func(update func()) {
		select {
		case updates <- update:
		case <-ctx.Done():
		}
	}
	go repeat(ctx, time.Second, func() { send(func() {}) }) // the picture ages while no answer comes
	go func() {
		defer screen.Restore()
		repeat(ctx, interval, func() {
			if st, err := cl.Cluster(ctx); ctx.Err() == nil {
				send(func() { w.answer(st, err) })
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

// repeat calls do now and every so often until ctx ends.
func repeat(ctx context.Context, every time.Duration, do func()) {
	_ = admin.Poll(ctx, every, func() (bool, error) { do(); return false, nil })
}

func (w *watch) answer(st view.Status, err error) {
	if w.frozen {
		return
	}
	if w.err = err; err == nil {
		w.st, w.at = st, w.now()
	}
}

// Key implements tty.Page.
func (w *watch) Key(key string) bool {
	switch key {
	case " ":
		w.frozen = !w.frozen && w.st.State != nil
		return false
	case w.page, "\x1b":
		w.page = ""
	case "\r", "h", "?":
		w.page = key
	case "a":
		w.group = fsm.NoGroup
	case "\t":
		if w.st.State != nil {
			ids := append(w.st.State.GroupIDs(), fsm.NoGroup)
			w.group = ids[(slices.Index(ids, w.group)+1)%len(ids)]
		}
	default:
		n, err := strconv.Atoi(key)
		if err != nil {
			return false
		}
		w.group = fsm.GroupID(n)
	}
	return true
}

// Draw implements tty.Page.
func (w *watch) Draw(head, body tty.Stream) string {
	const foot = "q quit  ? keys  0-9/a group  Enter explain  h history  Space freeze"
	if w.st.State == nil {
		head.Item(tty.Yellow, "? ", "No node has answered yet")
		w.drawError(head)
		return "q quit"
	}
	f := view.NewCluster(w.st)
	switch age := w.now().Sub(w.at); {
	case w.frozen:
		head.Item(tty.Yellow, "? ", "Frozen: this picture is "+view.Span(age)+" old")
		render.Summary(head, f)
	case w.err != nil || age > w.every+overdue:
		why := "No node answers"
		if w.err == nil {
			why = "Waiting for an answer"
		}
		head.Item(tty.Yellow, "? ", why+": this picture is "+view.Span(age)+" old")
		head.Item(tty.Plain, "  Seen  ", render.Time(f.At)+" by "+f.AnsweredBy)
		head.Item(tty.Plain, "  Then  ", f.Summary.Headline)
		w.drawError(head)
		f.Summary = view.Summary{Old: true}
	default:
		render.Summary(head, f)
	}
	w.drawPage(body, f)
	return foot
}

func (w *watch) drawError(head tty.Stream) {
	if w.err != nil {
		head.Item(tty.Plain, "  Why   ", w.err.Error())
	}
}

func (w *watch) drawPage(body tty.Stream, f view.Cluster) {
	if w.group != fsm.NoGroup && w.page != "?" {
		if err := cmdutil.KeepGroup(&f, w.group); err != nil {
			body.Linef("\n%v", err)
			return
		}
	}
	switch w.page {
	case "?":
		body.Linef("\n%s", watchKeys)
	case "h":
		changes := changesOf(w.st.State, f.Groups)
		slices.Reverse(changes)
		fmt.Fprintln(body)
		body.Table(changeColumns.Pick(nil, body.Width).Table(changes...))
	case "\r":
		for _, g := range f.Groups {
			fmt.Fprintln(body)
			renderExplanation(body, groupExplanation(w.st, f, g))
		}
	default:
		render.Members(body, f, w.columns)
	}
}

// lines is the watch without a screen: the list once, and then a line for each change. JSON and YAML get every answer.
func (w *watch) lines(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, group *fsm.GroupID) error {
	var before []fact
	err := admin.Poll(ctx, w.every, func() (bool, error) {
		st, err := cl.Cluster(ctx)
		if ctx.Err() != nil {
			return true, ctx.Err()
		}
		out, table := f.Stdout(), f.IsTable()
		if !table {
			out = tty.Of(f.Err)
		}
		printLine := func(text string) { out.Item(tty.Plain, render.Time(w.now())+"  ", render.LocalTimes(text)) }
		if err != nil && w.err == nil {
			printLine("? " + err.Error())
		} else if err == nil && w.err != nil {
			printLine(st.Name + " answers")
		}
		if w.err = err; err != nil {
			return false, nil //nolint:nilerr // an outage is what people watch
		}
		cluster, err := cmdutil.ViewGroup(st, group)
		if err != nil {
			return false, err
		}
		was := before
		if before = factsAfter(was, cluster); was == nil || !table {
			return false, f.Print(cluster, func(out io.Writer) { render.List(out, cluster, w.columns...) })
		}
		for _, text := range news(was, before) {
			printLine(text)
		}
		return false, nil
	})
	if errors.Is(err, ctx.Err()) {
		return nil
	}
	return err
}

// fact is one statement about the cluster, with what is said when it begins and when it ends.
type fact struct {
	key, begins, ends string
	needsLeader       bool // an old picture cannot tell that it has ended
}

// factsAfter keeps the troubles that an old picture merely does not see.
func factsAfter(before []fact, f view.Cluster) []fact {
	now := factsOf(f)
	for _, x := range before {
		if f.Summary.Old && x.needsLeader && lacksFact(now, x) {
			now = append(now, x)
		}
	}
	return now
}

func lacksFact(in []fact, x fact) bool {
	return !slices.ContainsFunc(in, func(y fact) bool { return y.key == x.key })
}

// ticking are ages, which change though nothing happens.
var ticking = regexp.MustCompile(`(?: for)? (?:[\d.]+ ?(?:ms|s|min|m|h|days))+\b`)

func factsOf(f view.Cluster) (out []fact) {
	state := func(text string) { out = append(out, fact{key: ticking.ReplaceAllString(text, ""), begins: text}) }
	state(strings.TrimSpace(f.Summary.Sign + " " + f.Summary.Headline))
	state("Raft leader: " + cmp.Or(f.Raft.Leader, "none"))
	for _, g := range f.Groups {
		for _, text := range render.DescribeOperations(f, g) {
			state(fmt.Sprintf("group %d: %s", g.ID, text))
		}
	}
	for _, m := range f.Members {
		state(m.Name + ": " + m.Role + ", " + render.StateText(m))
		out = append(out, fact{key: string(m.ID), ends: m.Name + " has left the cluster"})
		if p := m.Progress; p.What != "" {
			out = append(out, fact{key: fmt.Sprint(m.ID, p.What, p.Percent()/10), begins: m.Name + ": " + p.String()})
		}
	}
	for _, t := range f.Findings {
		out = append(out, fact{fmt.Sprint(t.Code, t.Grade, t.Group, t.Node), t.Grade.Sign() + " " + t.Text, "over: " + t.Text, t.Code != "no-leader"})
	}
	return out
}

func news(before, now []fact) (out []string) {
	for _, x := range now {
		if x.begins != "" && lacksFact(before, x) {
			out = append(out, x.begins)
		}
	}
	for _, x := range before {
		if x.ends != "" && lacksFact(now, x) {
			out = append(out, x.ends)
		}
	}
	return out
}
