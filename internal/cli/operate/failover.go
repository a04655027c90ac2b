package operate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
)

func failoverVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "failover", Usage: "give a group another primary", Category: "Change",
		Description: "Takes the lease from the present primary, if there is one, and elects another that has every acknowledged commit. Clients see a short break.\n" +
			"--trust is for a group whose synchronous set is unknown after 'matriarch recover': the candidate's data counts, whatever others have.\n" +
			"--accept-data-loss is for a candidate that lacks acknowledged commits, when the nodes that have them are gone: it says how many bytes are given up.\n" +
			"Example:\n   matriarch failover --group 1 --candidate work1-2",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("the group"),
			&cli.StringFlag{Name: "candidate", Usage: "the `NODE` that becomes primary; without: the best standby"},
			&cli.BoolFlag{Name: "trust", Usage: "accept the candidate's data as authoritative"},
			&cli.BoolFlag{Name: "accept-data-loss", Usage: "the candidate wins even if it lacks acknowledged commits"},
			&cli.DurationFlag{Name: "wait", Usage: "how long to follow what happens", Value: time.Minute},
			cmdutil.YesFlag(),
		},
		Action: func(c *cli.Context) error {
			if c.Bool("trust") && c.String("candidate") == "" {
				return cmdutil.Usagef("--trust needs --candidate: name the node whose data to trust")
			}
			if c.Bool("accept-data-loss") && (c.String("candidate") == "" || c.Bool("trust")) {
				return cmdutil.Usagef("--accept-data-loss needs --candidate, and excludes --trust")
			}
			cl, err := f.Client()
			if err != nil {
				return err
			}
			return failover(c, f, cl)
		},
	}
}

func failover(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client) error {
	st, g, err := groupOf(c, f, cl)
	if err != nil {
		return err
	}
	id := g.ID
	to, err := candidate(c, cl, st, g)
	if err != nil {
		return err
	}
	cmdutil.WarnOfUnloggedTables(c.Context, f, cl, st, id)
	word := "yes"
	if c.Bool("trust") || c.Bool("accept-data-loss") { // habit must not give commits up
		word = st.State.Name(to)
	}
	if err := f.Confirm(word, failoverQuestion(c, st, g, to)); err != nil {
		return err
	}
	op := fsm.Operation{ID: uuid.NewString(), Kind: "failover", To: to, Trust: c.Bool("trust"), AcceptLoss: c.Bool("accept-data-loss"), By: cmdutil.Operator(), At: f.Now().UTC().Truncate(time.Millisecond)}
	defer cmdutil.CatchInterrupt(c)()
	began := time.Now()
	if err := f.Submit(c.Context, cl, fsm.OperationPut{Group: id, Operation: op}); err != nil {
		return err
	}
	s, err := follow(c.Context, cl, g, op.ID, c.Duration("wait"))
	if err != nil {
		return err
	}
	return reportFailover(f, g, s, time.Since(began))
}

// candidate is the node named, or the one that a switchover would choose when the group has a primary that would otherwise win again. A primary whose
// agent is silent leaves the choice to the election: nobody streams from it any more.
func candidate(c *cli.Context, cl cmdutil.Client, st view.Status, g fsm.Group) (fsm.NodeID, error) {
	if name := c.String("candidate"); name != "" {
		n, err := cmdutil.FindServer(st.State, name)
		if err != nil {
			return "", err
		}
		return n.ID, heardOut(c.Context, cl, st, func(now view.Status) error {
			if g.Held() && !silent(now, g.Lease.Holder) && silent(now, n.ID) {
				return fmt.Errorf("failover: %s does not answer, and %s is a healthy primary: nothing was changed", n.Name, now.State.Name(g.Lease.Holder))
			}
			return nil
		})
	}
	if !g.Held() {
		return "", nil
	}
	to, err := bestStandby(c.Context, cl, g.ID)
	if err != nil {
		if now, nowErr := cl.Cluster(c.Context); nowErr == nil && silent(now, g.Lease.Holder) {
			return "", nil
		}
		return "", fmt.Errorf("failover: no standby of group %d can take over from %s: %w; nothing was changed", g.ID, st.State.Name(g.Lease.Holder), err)
	}
	return to, nil
}

func silent(st view.Status, id fsm.NodeID) bool {
	ago, heard := st.Heard[id]
	return !heard || ago >= decide.AliveWithin
}

// youngLeader is how long a new Raft leader may take to hear of all members.
const youngLeader = 3 * time.Second

// heardOut looks again before it refuses: a new leader may not have heard of a node that is well.
func heardOut(ctx context.Context, cl cmdutil.Client, st view.Status, refused func(view.Status) error) error {
	err := refused(st)
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, youngLeader)
	defer cancel()
	_ = admin.Poll(ctx, admin.Often, func() (bool, error) {
		if now, asked := cl.Cluster(ctx); asked == nil {
			err = refused(now)
		}
		return err == nil, nil
	})
	return err
}

func bestStandby(ctx context.Context, cl cmdutil.Client, id fsm.GroupID) (to fsm.NodeID, err error) {
	ctx, cancel := context.WithTimeout(ctx, youngLeader)
	defer cancel()
	_ = admin.Poll(ctx, admin.Often, func() (bool, error) {
		var st view.Status
		if st, err = cl.Cluster(ctx); err != nil {
			return false, err
		}
		to, err = decide.Fit(st.State, st.State.Groups[id], "", st.Heard)
		unheard := slices.ContainsFunc(st.State.Members(id), func(n fsm.Node) bool { _, ok := st.Heard[n.ID]; return !ok })
		return err == nil || !unheard, nil
	})
	return to, err
}

func failoverQuestion(c *cli.Context, st view.Status, g fsm.Group, to fsm.NodeID) string {
	var b strings.Builder
	b.WriteString(handOverText(st, g, to) + "\n")
	if g.Held() {
		fmt.Fprintf(&b, "Open transactions end with an error. Clients wait about 2 s, or up to %s more if %s does not answer.", view.Span(g.Lease.TTL), st.State.Name(g.Lease.Holder))
	} else {
		b.WriteString("Clients can write again as soon as the new primary has replayed its WAL.")
	}
	if c.Bool("trust") {
		fmt.Fprintf(&b, " Commits that %s does not have are given up.", st.State.Name(to))
	}
	if c.Bool("accept-data-loss") {
		b.WriteString(" " + lossText(st.State, g, to))
	}
	return b.String()
}

// lossText says what a candidate lacks by the last reports. They are up to some seconds old: it may be less, and it may be more.
func lossText(s *fsm.State, g fsm.Group, to fsm.NodeID) string {
	var most fsm.Node
	c := s.Nodes[to]
	for _, n := range s.Members(g.ID) {
		if a, b := n.Report, most.Report; a.Timeline > b.Timeline || a.Timeline == b.Timeline && reported(a) > reported(b) {
			most = n
		}
	}
	switch ahead, have := reported(most.Report), reported(c.Report); {
	case have == 0 || ahead == 0:
		return fmt.Sprintf("How much %s lacks is not known: every commit that it does not have is lost.", c.Name)
	case most.Report.Timeline != c.Report.Timeline:
		return fmt.Sprintf("%s is on timeline %d at %s and %s on timeline %d at %s: everything since they diverged is lost, %d bytes or more.", c.Name, c.Report.Timeline, have, most.Name, most.Report.Timeline, ahead, max(int64(ahead)-int64(have), 0))
	case ahead > have:
		return fmt.Sprintf("By the last reports %s lacks %d bytes that %s has: commits in them are LOST, though acknowledged, as are later ones that were not reported.", c.Name, ahead-have, most.Name)
	}
	return fmt.Sprintf("By the last reports %s lacks 0 bytes; commits after them that it does not have are LOST, though acknowledged.", c.Name)
}

func reported(r fsm.Report) fsm.LSN { return max(r.Receive, r.Replay) }

// follow waits until the group has an open primary in a later epoch, or the operation was given up.
func follow(ctx context.Context, cl cmdutil.Client, before fsm.Group, op string, wait time.Duration) (*fsm.State, error) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	var s *fsm.State
	var last view.Status
	err := admin.Poll(ctx, admin.Often, func() (bool, error) {
		st, err := cl.Cluster(ctx)
		if err != nil {
			return false, nil //nolint:nilerr // nodes may be silent in between
		}
		last, s = st, st.State
		g, ok := s.Groups[before.ID]
		switch {
		case !ok:
			return false, fmt.Errorf("failover: group %d is gone", before.ID)
		case before.Epoch.Less(g.Epoch):
			return g.Opened(), nil
		case g.LastOp != nil && g.LastOp.ID == op:
			return false, fmt.Errorf("failover was given up: %s", view.EndingText(g.LastOp.Ending))
		}
		return false, nil
	})
	if err != nil && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)) {
		reason := "no node answers"
		if p, ok := last.Plans[before.ID]; ok {
			reason = p.Reason
		}
		return nil, fmt.Errorf("failover: not finished, and still asked for: %s: watch it with 'matriarch list --watch'", reason)
	}
	return s, err
}

func reportFailover(f *cmdutil.Factory, before fsm.Group, s *fsm.State, took time.Duration) error {
	g := s.Groups[before.ID]
	last, _ := g.LastGrant()
	v := struct {
		Group    fsm.GroupID  `json:"group"`
		From     string       `json:"from,omitempty"`
		Primary  string       `json:"primary"`
		Epoch    string       `json:"epoch"`
		Timeline fsm.Timeline `json:"timeline"`
		TookMS   int64        `json:"took_ms"`
	}{g.ID, "", s.Name(g.Lease.Holder), g.Epoch.String(), last.Timeline, took.Milliseconds()}
	if before.Held() {
		v.From = s.Name(before.Lease.Holder)
	}
	err := f.Print(v, func(w io.Writer) {
		fmt.Fprintf(w, "group %d: %s is primary, epoch %s, timeline %d, after %d ms", v.Group, v.Primary, v.Epoch, v.Timeline, v.TookMS)
		if v.From != "" {
			fmt.Fprintf(w, "; it was %s", v.From)
		}
		fmt.Fprintln(w)
	})
	if err == nil && before.Held() && g.Lease.Holder == before.Lease.Holder {
		return fmt.Errorf("failover: %s was elected again: see 'matriarch explain --group %d'", v.Primary, g.ID)
	}
	return err
}
