package operate

import (
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func failoverCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "failover", Usage: "promote a standby without waiting for the primary to shut down",
		Description: "Revokes the lease of the current primary, if there is one, and promotes a standby that has " +
			"every acknowledged commit. Clients see a short outage. In the mode off, the standby may be missing " +
			"commits, and maximum_lag does not apply to --candidate.\n" +
			"--trust is for use after 'matriarch recover', " +
			"when the synchronous standbys are unknown: the candidate's data is kept, unless a running node has " +
			"more.\n--accept-data-loss promotes a candidate that is missing acknowledged commits, when the nodes " +
			"that have them are lost. The prompt estimates how many bytes are lost.\nExample:\n   matriarch failover " +
			"--candidate db2\nWith Citus:\n   matriarch failover --group 1 --candidate work1-2",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("with Citus, the group `G`"),
			cmdutil.StringFlag("candidate", "the `NODE` to promote (default: the best standby)"),
			cmdutil.BoolFlag("trust", "accept the candidate's data as authoritative"),
			cmdutil.BoolFlag("accept-data-loss", "promote the candidate even if it is missing acknowledged commits"),
			cmdutil.DurationFlag("wait", "how long to wait for the result", time.Minute),
		},
		Action: f.CheckedAction(func(c *cli.Context) error {
			return readFailoverFlags(c, fsm.NodeID(c.String("candidate"))).Validate()
		}, failover),
	}
}

func readFailoverFlags(c *cli.Context, candidate fsm.NodeID) ops.FailoverOptions {
	return ops.FailoverOptions{
		Candidate: candidate, Trust: c.Bool("trust"), AcceptLoss: c.Bool("accept-data-loss"),
		Timeout: c.Duration("wait"),
	}
}

func failover(c *cli.Context, f *cmdutil.Factory, st view.Status, flagErr error) error {
	g, groupErr := cmdutil.FindGroup(c, st)
	to, nodeErr := cmdutil.FindOptionalServer(st.State, c.String("candidate"))
	if err := errlist.Join(flagErr, groupErr, nodeErr); err != nil {
		if groupErr == nil {
			err = ops.WithRefusals(err, st.State, fsm.ImmediateOperation(g.ID, fsm.Failover, to.ID))
		}
		return err
	}
	plan, err := f.Ops.PlanFailover(c.Context, st, g, readFailoverFlags(c, to.ID))
	if err == nil {
		err = plan.CheckPreconditions(st)
	}
	if err != nil {
		return err
	}
	f.WarnOfUnloggedTables(c.Context, st, g.ID)
	warnOfSchedule(f, st.State, g)
	if decide.MissesSlotCopies(to) {
		f.Warn(to.Name + ": " + to.Report.Conditions.Find(fsm.SlotCopiesMissing).String())
	}
	warnOfHost(f, st.State, plan.Operation.To)
	question := failoverQuestion(st, g, plan.Operation)
	if err := f.StopIfDryRun(c.Context, question, plan.OperationPut); err != nil {
		return err
	}
	word := "yes"
	if plan.Operation.Trust || plan.Operation.AcceptLoss { // A "yes" typed out of habit must not give up commits.
		word = to.Name
	}
	if err := f.Confirm(word, question); err != nil {
		return err
	}
	began := time.Now()
	res, err := plan.Run(f.CancelOnInterrupt(c.Context))
	if err != nil {
		return err
	}
	return reportFailover(f, g, res, time.Since(began))
}

func failoverQuestion(st view.Status, g fsm.Group, op fsm.Operation) string {
	text := "Clients can write again as soon as the new primary has replayed its WAL."
	if g.HasHolder() {
		text = fmt.Sprintf("Open transactions will be aborted. Clients get errors for about 2 s, or up to %s longer "+
			"if %s is unreachable.", view.Span(g.Lease.TTL), st.State.Name(g.Lease.Holder))
	}
	if st.Raft.Leader == "" {
		text = "There is currently no Raft leader, and the failover cannot begin without one: see " +
			"'matriarch runbook lost-majority'."
	}
	switch {
	case op.Trust:
		text += fmt.Sprintf(" Commits that %s does not have will be lost.", st.State.Name(op.To)) +
			fmt.Sprintf(" 'matriarch explain%s' suggests a candidate.", st.State.Label(g.ID).Flag())
	case op.AcceptLoss:
		text += " " + describeDataLoss(st.State, g, op.To)
	case g.Mode == fsm.Off:
		text += " Replication is asynchronous, so commits that the new primary has not received will be LOST."
	}
	return describePrimaryChange(st, g, op.To) + "\n" + text
}

// describeDataLoss estimates how much WAL is lost if the candidate is promoted. The estimate uses the nodes' last
// reports, which may be some seconds old, so the real loss may differ.
func describeDataLoss(s *fsm.State, g fsm.Group, candidateID fsm.NodeID) string {
	var most fsm.Node
	c := s.Nodes[candidateID]
	for _, n := range s.Members(g.ID) {
		a, b := n.Report, most.Report
		if a.Timeline > b.Timeline || a.Timeline == b.Timeline && reportedLSN(a) > reportedLSN(b) {
			most = n
		}
	}
	switch ahead, have := reportedLSN(most.Report), reportedLSN(c.Report); {
	case have == 0 || ahead == 0:
		return fmt.Sprintf("The WAL position of %s or of the other nodes is unknown: every commit that it does not "+
			"have will be lost.", c.Name)
	case most.Report.Timeline != c.Report.Timeline:
		return fmt.Sprintf("%s is on timeline %d at %s and %s on timeline %d at %s: everything since they diverged "+
			"will be lost, %d bytes or more.", c.Name, c.Report.Timeline, have, most.Name, most.Report.Timeline, ahead,
			max(int64(ahead)-int64(have), 0))
	case ahead > have:
		return fmt.Sprintf("By the last reports, %s is missing %d bytes of WAL that %s has. The acknowledged commits "+
			"in that WAL will be LOST, and so will any later ones.", c.Name, ahead-have, most.Name)
	}
	return fmt.Sprintf("By the last reports, %s is missing 0 bytes of WAL, but later acknowledged commits that it "+
		"does not have will be LOST.", c.Name)
}

func reportedLSN(r fsm.Report) fsm.LSN { return max(r.Receive, r.Replay) }

func reportFailover(f *cmdutil.Factory, before fsm.Group, res ops.OperationResult, took time.Duration) error {
	s, g := res.State, res.Group
	last, _ := g.LastGrant()
	v := struct {
		Group    fsm.GroupID  `json:"group"`
		From     string       `json:"from,omitempty"`
		Primary  string       `json:"primary"`
		Epoch    string       `json:"epoch"`
		Timeline fsm.Timeline `json:"timeline"`
		TookMS   int64        `json:"took_ms"`
	}{g.ID, s.Name(before.Lease.Holder), s.Name(g.Lease.Holder), g.Epoch.String(), last.Timeline, took.Milliseconds()}
	err := f.Print(v, func(w tty.Stream) {
		fmt.Fprintf(w, "%s%s is now the primary (timeline %d); the failover took %d ms",
			s.Label(g.ID).Prefix(), v.Primary, v.Timeline, v.TookMS)
		if v.From != "" {
			fmt.Fprintf(w, "; the previous primary was %s", v.From)
		}
		fmt.Fprintln(w)
	})
	if err == nil && res.PrimaryAfter == ops.SamePrimary {
		return message.Errorf("the previous primary %s was elected again:\nHINT: see 'matriarch explain%s'", v.Primary,
			s.Label(g.ID).Flag())
	}
	return err
}
