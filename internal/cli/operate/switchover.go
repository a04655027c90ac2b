package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/progress"
	"matriarch/internal/view"
	"matriarch/transport"
)

func switchoverVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "switchover", Usage: "hand a group over to a standby; sessions on the old primary end", Category: "Change",
		Description: "Clients of the whole cluster wait for a moment, mostly less than a second, while the primary stops cleanly and the standby takes over. Nothing has\n" +
			"changed when it is refused or gives up before the primary stops.\n" +
			"Sessions on the old primary end (SQLSTATE 57P01) and must reconnect. In a worker's switchover, sessions on the coordinator only wait.\n" +
			"Example:\n   matriarch switchover --group 1\n   matriarch switchover --group 1 --candidate work1-2 --at 2026-03-01T03:00:00Z\n   matriarch switchover --group 1 --cancel",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("the group"),
			&cli.StringFlag{Name: "candidate", Usage: "the `NODE` that becomes primary; without: the best standby"},
			&cli.StringFlag{Name: "at", Usage: "wait until this `TIME`, as 2026-03-01T03:00:00Z or 03:00 (today or tomorrow, local time)"},
			&cli.BoolFlag{Name: "cancel", Usage: "cancel a planned switchover, or roll one back before its point of no return"},
			&cli.BoolFlag{Name: "dry-run", Usage: "show which standby would take over, or why none can, and change nothing"},
			&cli.BoolFlag{Name: "force", Usage: "end blocking transactions, and give up permanent slots that are not copied yet"},
			&cli.DurationFlag{Name: "wait-moves", Usage: "wait up to this `TIME` for shard moves to finish; without: refuse while shards move"},
			&cli.DurationFlag{Name: "wait", Usage: "how long to follow what happens", Value: 3 * time.Minute},
			cmdutil.YesFlag(),
		},
		Action: func(c *cli.Context) error {
			cl, err := f.Client()
			if err != nil {
				return err
			}
			return switchover(c, f, cl)
		},
	}
}

// maxWaitMoves: meanwhile no other group can switch over.
const maxWaitMoves = 24 * time.Hour

func switchover(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client) error {
	st, g, err := groupOf(c, f, cl)
	if err != nil {
		return err
	}
	if c.Bool("cancel") {
		return cancelOperation(c.Context, f, cl, g)
	}
	op := fsm.Operation{ID: uuid.NewString(), Kind: fsm.Switchover, Force: c.Bool("force"), By: cmdutil.Operator(), At: f.Now().UTC().Truncate(time.Millisecond)}
	if name := c.String("candidate"); name != "" {
		n, err := cmdutil.FindServer(st.State, name)
		if err != nil {
			return err
		}
		op.To = n.ID
	}
	if op.WaitMoves = c.Duration("wait-moves"); op.WaitMoves < 0 || op.WaitMoves > maxWaitMoves {
		return cmdutil.Usagef("--wait-moves %s must be 0s to %s", op.WaitMoves, maxWaitMoves)
	}
	if op.Due, err = dueTime(f, c.String("at"), f.Now()); err != nil {
		return err
	}
	cmdutil.WarnOfUnloggedTables(c.Context, f, cl, st, g.ID)
	if c.Bool("dry-run") {
		return drySwitch(c, f, cl, st, g, op.To)
	}
	if err := f.Confirm("yes", switchoverQuestion(st, g, op)); err != nil {
		return err
	}
	return operate(c, f, cl, g, op)
}

func switchoverQuestion(st view.Status, g fsm.Group, op fsm.Operation) string {
	to, err := decide.FitToSwitch(st.State, g, op.To, st.Heard)
	text := handOverText(st, g, cmp.Or(to, op.To))
	switch {
	case !op.Due.IsZero():
		text += " It begins at " + render.Time(op.Due) + "."
	case err != nil && st.Raft.Leads:
		text += " As things are, it will be refused: " + err.Error() + "."
	}
	if op.To == "" && len(st.State.Members(g.ID)) > 2 {
		text += " Without --candidate, the standby that is best by then takes over."
	}
	text += "\n" + pauseText(st.State, g, op.Kind, op.Force)
	if op.Force {
		text += " It also gives up permanent slots that are not copied yet."
	}
	return text
}

// handOverText names the old and the new primary, with the lag of the new one.
func handOverText(st view.Status, g fsm.Group, to fsm.NodeID) string {
	text := fmt.Sprintf("Group %d: %s -> %s", g.ID, nameOr(st.State, g.Lease.Holder, "no primary"), nameOr(st.State, to, "the best standby"))
	for _, m := range view.Members(st) {
		if lag := render.GreaterLag(m); m.ID == to && lag != nil {
			return text + " (" + progress.Size(*lag) + " behind)."
		}
	}
	return text + "."
}

// pauseText says what clients notice of a switchover or of a primary's restart. The group's last one is the best guess.
func pauseText(s *fsm.State, g fsm.Group, kind fsm.OperationKind, force bool) string {
	text := "Clients usually wait less than 1 s"
	if kind == fsm.Restart {
		text = "Clients wait while a primary restarts, usually about 1 s"
	}
	var ms int64
	for _, c := range view.ChangesOf(s, g.ID) {
		if c.Kind == kind && c.Timed {
			ms = c.GapMS
		}
	}
	if last := g.LastOp; last != nil && last.Kind == kind && last.Succeeded() {
		ms = max(ms, last.PausedMS)
	}
	if ms > 0 {
		text = fmt.Sprintf("Clients wait about %.2f s, as in the last %s of group %d", float64(ms)/1000, kind, g.ID)
	}
	text += "; sessions on the primary end."
	if limit := s.Cluster.Settings.PauseLockTimeout; force {
		text += " --force ends blocking transactions."
	} else if s.Cluster.Settings.Citus && limit > 0 {
		text += " Open transactions can add up to " + view.Span(limit) + "."
	}
	if g.Backups.Run != nil {
		text += " The running backup ends, and Matriarch repeats it after a minute."
	}
	return text
}

func groupOf(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client) (view.Status, fsm.Group, error) {
	st, err := cl.Cluster(c.Context)
	if err == nil {
		err = cmdutil.DefaultGroup(c, st)
	}
	if err != nil {
		return st, fsm.Group{}, err
	}
	g, ok := st.State.Groups[fsm.GroupID(c.Int("group"))]
	if !ok {
		return st, g, fmt.Errorf("%s: there is no group %d: %s", f.Command, c.Int("group"), render.GroupNames(view.NewCluster(st)))
	}
	return st, g, nil
}

func nameOr(s *fsm.State, id fsm.NodeID, or string) string {
	if id == "" {
		return or
	}
	return s.Name(id)
}

// dueTime reads --at: a whole time, or a time of the day that comes next.
func dueTime(f *cmdutil.Factory, at string, now time.Time) (time.Time, error) {
	if at == "" {
		return time.Time{}, nil
	}
	if t, ok := render.ParseTime(at, now.Location()); ok {
		at = t.Format(time.RFC3339)
	}
	if t, err := time.Parse(time.RFC3339, at); err == nil {
		if !t.After(now) {
			return t, fmt.Errorf("%s: --at %s is in the past; it is %s", f.Command, at, render.Time(now))
		}
		return t.UTC(), nil
	}
	clock, err := time.Parse("15:04", at)
	if err != nil {
		return clock, cmdutil.Usagef("--at %q is not a time: use 2026-03-01T03:00:00Z or 03:00", at)
	}
	t := time.Date(now.Year(), now.Month(), now.Day(), clock.Hour(), clock.Minute(), 0, 0, now.Location())
	if !t.After(now) {
		t = t.AddDate(0, 0, 1)
	}
	return t.UTC(), nil
}

func cancelOperation(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, g fsm.Group) error {
	op := g.Planned
	if op == nil {
		op = g.Op
	}
	if !op.Pausing() {
		return fmt.Errorf("%s: group %d has nothing planned", f.Command, g.ID)
	}
	return f.Apply(ctx, cl, fsm.OperationDrop{Group: g.ID, ID: op.ID, Reason: "cancelled by " + cmdutil.Operator(), Cancel: true}, "the %s of group %d is cancelled", op.Kind, g.ID)
}

func drySwitch(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, st view.Status, g fsm.Group, to fsm.NodeID) error {
	if _, ok := st.State.Nodes[st.Raft.Leader]; !ok {
		return fmt.Errorf("%s: there is no Raft leader just now: see 'matriarch list'", f.Command)
	}
	question := admin.SwitchQuestion{Group: g.ID, To: to, Force: c.Bool("force")}
	to, err := askWouldSwitch(c.Context, cl, st.State.Nodes[st.Raft.Leader], question)
	if err != nil {
		return fmt.Errorf("%s would be refused: %w", f.Command, err)
	}
	return f.Done("group %d would switch over from %s to %s; nothing was changed\n%s",
		g.ID, nameOr(st.State, g.Lease.Holder, "no primary"), st.State.Name(to), pauseText(st.State, g, fsm.Switchover, c.Bool("force")))
}

// leaderChangeTimeout limits how long a question follows a change of the Raft leader.
const leaderChangeTimeout = 5 * time.Second

// askWouldSwitch asks the Raft leader for the candidate of a switchover. It follows a change of the leader.
func askWouldSwitch(
	ctx context.Context, cl cmdutil.Client, leader fsm.Node, q admin.SwitchQuestion,
) (to fsm.NodeID, err error) {
	retryCtx, cancel := context.WithTimeout(ctx, leaderChangeTimeout)
	defer cancel()
	_ = admin.Poll(retryCtx, admin.Often, func() (bool, error) { // After a timeout, err is the last answer.
		to, err = admin.WouldSwitch.Send(ctx, cl, leader, q)
		if answer, ok := errors.AsType[*transport.Error](err); !ok || answer.Code != transport.CodeNotLeader {
			return true, nil
		}
		if st, err := cl.Cluster(retryCtx); err == nil && st.Raft.Leader != "" {
			leader = st.State.Nodes[st.Raft.Leader]
		}
		return false, nil
	})
	return to, err
}

// operate asks for an operation and follows it to its end.
func operate(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, g fsm.Group, op fsm.Operation) error {
	defer cmdutil.CatchInterrupt(c)()
	if err := f.Submit(c.Context, cl, fsm.OperationPut{Group: g.ID, Operation: op}); err != nil {
		return err
	}
	if !op.Due.IsZero() {
		return f.Done("%s of group %d planned for %s; 'matriarch list' shows it, 'matriarch %s --group %d --cancel' drops it", op.Kind, g.ID, render.Time(op.Due), op.Kind, g.ID)
	}
	show := io.Discard
	if f.IsTable() {
		show = f.Out
	}
	last, err := followOperation(c.Context, cl, g.ID, op.Kind, op.ID, show, c.Duration("wait")+op.WaitMoves)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", f.Command, err)
	case !last.Succeeded() && last.Forward():
		return fmt.Errorf("%s of group %d was given up: %s. The primary had been told to stop, so clients may have had errors: see 'matriarch status'", op.Kind, g.ID, view.EndingText(last.Ending))
	case !last.Succeeded():
		return fmt.Errorf("%s of group %d was given up: %s", op.Kind, g.ID, view.EndingText(last.Ending))
	}
	return f.Print(last, func(w io.Writer) { fmt.Fprintln(w, view.EndingText(last.Ending)) })
}

// followOperation prints each phase that is over, with its time, until the operation is.
func followOperation(ctx context.Context, cl cmdutil.Client, id fsm.GroupID, kind fsm.OperationKind, op string, w io.Writer, wait time.Duration) (fsm.Operation, error) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	var last fsm.Operation
	printed, phase := 0, fsm.Check
	show := func(o *fsm.Operation) {
		for ; printed < len(o.Steps); printed++ {
			fmt.Fprintf(w, "  %-8s %6d ms\n", o.Steps[printed].Phase, o.Steps[printed].Took)
		}
	}
	err := admin.Poll(ctx, admin.Often, func() (bool, error) {
		st, err := cl.Cluster(ctx)
		if err != nil {
			return false, nil //nolint:nilerr // nodes may be silent in between
		}
		g, ok := st.State.Groups[id]
		switch {
		case !ok:
			return false, fmt.Errorf("group %d is gone", id)
		case g.LastOp != nil && g.LastOp.ID == op:
			last = *g.LastOp
			show(g.LastOp)
			return true, nil
		case g.Op != nil && g.Op.ID == op:
			phase = g.Op.Phase
			show(g.Op)
		}
		return false, nil
	})
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return last, fmt.Errorf("not finished, in phase %s, and it goes on: 'matriarch list' shows it, 'matriarch %s --group %d --cancel' gives it up while the primary runs", phase, kind, id)
	}
	return last, err
}
