package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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
	group    *fsm.GroupID // nil shows all groups

	status     view.Status // the last answer; its State is nil before the first
	answeredAt time.Time
	err        error // the error of the last request, if it failed
}

// answerGracePeriod is how long a status request may be overdue before the display is marked as stale. The display does
// not wait for the request's error, because a request to a hung node takes longer than this to fail.
const answerGracePeriod = 3 * time.Second

func watchCluster(ctx context.Context, f *cmdutil.Factory, group *fsm.GroupID, interval time.Duration) error {
	if err := f.Connect(); err != nil {
		return err
	}
	ctx = f.CancelOnInterrupt(ctx)
	w := &watch{now: f.Now, interval: interval, group: group}
	if f.Stdout().Cursor && f.IsTable() {
		w.redrawUntilDone(ctx, f)
		return nil
	}
	return w.printChanges(ctx, f)
}

// redrawUntilDone implements "list --watch" on a terminal. It redraws the list after each answer, and every second
// while no answer comes, so that the age of the status stays true.
func (w *watch) redrawUntilDone(ctx context.Context, f *cmdutil.Factory) {
	type answer struct {
		status view.Status
		err    error
	}
	answers := make(chan answer)
	go func() {
		_ = poll.Until(ctx, w.interval, func() (bool, error) {
			st, err := f.Client.Cluster(ctx)
			select {
			case answers <- answer{st, err}:
			case <-ctx.Done():
			}
			return false, nil
		})
	}()
	for ctx.Err() == nil {
		out := f.Stdout() // The window may have been resized.
		out.Columns = f.Columns
		out.Redraw(w.draw)
		select {
		case a := <-answers:
			w.err = a.err
			if a.err == nil {
				w.status, w.answeredAt = a.status, w.now()
			}
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
}

// draw prints the last status. If that is out of date, its age takes the place of the summary.
func (w *watch) draw(out tty.Stream) {
	if w.status.State == nil {
		out.Item(tty.Yellow, "? ", "No node has answered yet")
		w.drawError(out)
		return
	}
	cluster, groupErr := cmdutil.ViewGroup(w.status, w.group)
	if age := w.now().Sub(w.answeredAt); w.err != nil || age > w.interval+answerGracePeriod {
		why := "No node answers"
		if w.err == nil {
			why = "Waiting for an answer"
		}
		out.Item(tty.Yellow, "? ", why+": this status is "+view.Span(age)+" old")
		out.PlainItem("  Seen  ", render.Time(cluster.At)+" by "+cluster.AnsweredBy)
		out.PlainItem("  Then  ", cluster.Summary.Headline)
		w.drawError(out)
		cluster.Summary = view.Summary{Stale: true}
	} else {
		render.Summary(out, cluster)
	}
	if groupErr != nil {
		out.Linef("\n%v", groupErr)
		return
	}
	render.Members(out, cluster)
}

func (w *watch) drawError(out tty.Stream) {
	if w.err != nil {
		out.PlainItem("  Why   ", w.err.Error())
	}
}

// printChanges implements "list --watch" when the output is not a terminal. It prints the member list once, and then a
// line for each change. If the format is JSON or YAML, it prints the whole list after every poll.
func (w *watch) printChanges(ctx context.Context, f *cmdutil.Factory) error {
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
		w.err = err
		if err != nil {
			return false, nil //nolint:nilerr // The watch has to outlast an outage.
		}
		cluster, err := cmdutil.ViewGroup(st, w.group)
		if err != nil {
			return false, err
		}
		was := before
		before = updateFacts(was, cluster)
		if was == nil || !table {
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
				text := fmt.Sprintf("%s%s", cluster.Label(g.ID).Prefix(), render.OperationText(*op, cluster.At))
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
