package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/agent/nodeprogress"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/leader"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func explainCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "explain", Usage: "show what Matriarch is doing on a node, and why", ArgsUsage: "[NODE]",
		Description: "Every decision is the first matching rule of a table. Shows the current rule, its reason, " +
			"and earlier decisions.\nWithout NODE, it explains failover and the choice of primary. With Citus, " +
			"it explains this node unless --group is given.\n" +
			"Example:\n   matriarch explain\n   matriarch explain db2\nWith Citus:\n   matriarch explain --group 1",
		Flags: []cli.Flag{
			cmdutil.GroupFlag("with Citus, explain failover and the choice of primary in group `G`"),
			cmdutil.ColumnsFlag(recentColumns.Names()),
		},
		Action: func(c *cli.Context) error {
			switch {
			case !c.IsSet("group"):
				return f.ClusterAction(explainNodeOrCluster)(c)
			case c.Args().Present():
				return cmdutil.Usagef("cannot use both NODE and --group")
			}
			return f.ClusterAction(explainGroup)(c)
		},
	}
}

// explanation is the result of the explain command, for a node or a group.
type explanation struct {
	Subject          string              `json:"subject"`
	Answer           string              `json:"answer"`
	FailoverForecast string              `json:"failover_forecast,omitempty"` // what happens if the primary fails now
	Rule             string              `json:"rule"`
	Name             string              `json:"name"`
	Reason           string              `json:"reason"`
	RevertedSettings string              `json:"reverted_settings,omitempty"` // PostgreSQL did not start with these
	LastExit         string              `json:"last_exit,omitempty"`         // why PostgreSQL does not run
	Since            time.Time           `json:"since,omitzero"`
	Decisions        []agent.Decision    `json:"decisions,omitempty"` // oldest first
	History          []view.HistoryEntry `json:"history,omitempty"`   // of a group, oldest first
	Lease            *fsm.Lease          `json:"lease,omitempty"`
	Sync             *fsm.SyncState      `json:"sync,omitempty"`
	Problems         []view.Problem      `json:"problems,omitempty"` // the group's problems
}

// explainNodeOrCluster implements "matriarch explain" for the node that the command's argument names. Without an
// argument it explains the whole cluster or, in a Citus cluster, the local node.
func explainNodeOrCluster(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	if !c.Args().Present() && !st.State.ShowsGroups() && len(st.State.Groups) == 1 {
		return explainGroup(c, f, st)
	}
	name := cmp.Or(c.Args().First(), string(f.Client.Self().NodeID))
	if name == "" {
		return cmdutil.Usagef("specify a node or --group")
	}
	n, err := cmdutil.FindNode(st.State, name)
	if err != nil {
		return err
	}
	own, err := f.Client.StatusOf(c.Context, n)
	if err != nil {
		return fmt.Errorf("could not get the status of node %s: %w", n.Name, err)
	}
	e, err := buildNodeExplanation(n, own)
	if err != nil {
		return err
	}
	return f.Print(e, e.render)
}

// buildNodeExplanation explains what the agent of node n is doing and why. The agent chooses its actions from a table
// of rules. The result has the rule that applies now and the agent's recent decisions, both taken from nodeStatus.
func buildNodeExplanation(n fsm.Node, nodeStatus view.Status) (explanation, error) {
	self := nodeStatus.Self
	if self == nil {
		return explanation{}, message.Errorf("the Matriarch agent on node %s has just started and has made no "+
			"decision yet:"+
			"\nHINT: try again shortly", n.Name)
	}
	return explanation{
		Subject: n.Name, Answer: describeNode(n, nodeStatus), Rule: self.Rule, Name: self.Name,
		Reason: self.Reason, RevertedSettings: self.Report.Conditions.Find(fsm.SettingsReverted).String(),
		Since: self.Since, Decisions: self.PastDecisions,
		LastExit: self.Report.Conditions.Find(fsm.ServerExited).String(),
	}, nil
}

const maxExplainedEvents = 15

func describeNode(n fsm.Node, own view.Status) string {
	r, label := own.Self.Report, fsm.GroupLabel("")
	if own.State != nil {
		label = own.State.Label(n.Group)
	}
	switch open, why := own.Writable(); {
	case n.IsArbiter():
		return n.Name + " is an arbiter: it only votes."
	case r.RuleClass == decide.ClassSuspended:
		return fmt.Sprintf("%s was the primary%s, and is suspended.", n.Name, label.Of())
	case open:
		return fmt.Sprintf("%s is the primary%s.", n.Name, label.Of())
	case r.Role == fsm.RolePrimary:
		return fmt.Sprintf("%s is not accepting writes: %s.", n.Name, why)
	case r.State == fsm.StateStreaming:
		return fmt.Sprintf("%s is a streaming standby%s.", n.Name, label.Of())
	}
	return fmt.Sprintf("%s%s is not streaming: %s.", n.Name, label.Of(), cmp.Or(nodeprogress.OfReport(r).String(),
		r.State.Phrase()))
}

func explainGroup(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	cluster, err := cmdutil.ViewGroup(st, cmdutil.Group(c))
	if err != nil {
		return err
	}
	e := buildGroupExplanation(st, cluster, cluster.Groups[0])
	return f.Print(e, e.render)
}

// buildGroupExplanation explains what the Raft leader is doing about a group and why. The leader chooses its actions
// from a table of rules. The result has the rule that applies now, the group's problems and its recent history.
func buildGroupExplanation(st view.Status, cluster view.Cluster, v view.Group) explanation {
	g, past := st.State.Groups[v.ID], view.History(st.State, v.ID, st.Zone)
	plan, ok := st.LeaderDecisions[g.ID]
	if !ok {
		plan = leader.Decision{
			Rule: "-", Name: "unknown", Reason: "no Raft leader responded, and only the Raft leader elects primaries",
		}
	}
	label := cluster.Label(g.ID)
	e := explanation{
		Subject: label.String(), Rule: plan.Rule, Name: plan.Name, Reason: plan.Reason,
		History: past[max(0, len(past)-maxExplainedEvents):], Lease: &g.Lease, Sync: &g.Sync,
		Problems: slices.DeleteFunc(slices.Clone(cluster.Problems), func(t view.Problem) bool {
			return t.Group != g.ID && t.Code != view.ProblemNoLeader || t.Grade == view.Note
		}),
	}
	switch {
	case cluster.Summary.Stale && cluster.Summary.Grade == view.Down:
		e.Answer = cluster.Summary.Sign + " " + cluster.Summary.Headline
	case cluster.Summary.Stale:
		e.Answer = fmt.Sprintf("It is unknown whether %s accepts writes: this status is stale.", label)
	case v.IsUnmanaged:
		e.Answer = fmt.Sprintf("It is unknown whether %s accepts writes: Matriarch does not manage its primary.", label)
	case render.ServesWrites(cluster, v):
		e.Answer = fmt.Sprintf("%s%s accepts writes.", label.TitlePrefix(), v.Primary)
		e.FailoverForecast = v.FailoverForecast
	case render.AreWritesUncertain(cluster, v):
		e.Answer = label.Title() + " may not be accepting writes."
	default:
		e.Answer = label.Title() + " is not accepting writes."
	}
	for _, text := range render.DescribeOperations(cluster, v) {
		e.Answer += "\nOperation: " + text + "."
	}
	return e
}

// maxRecentLines is how many past events "explain" and "history" list as context, below their main output.
const maxRecentLines = 5

// recentColumns are the columns of the table of past events that "matriarch explain" prints. For a node's decisions,
// the epoch, timeline and LSN are empty.
var recentColumns = eventColumns.Pick([]string{"time", "event", "epoch", "tl", "lsn", "what"}, 0)

func (e explanation) render(w tty.Stream) {
	w.PrintSummaryAndDetails(func(w tty.Stream) { w.Linef("%s", e.Answer) }, e.renderReasons)
}

func (e explanation) renderReasons(w tty.Stream) {
	w.PlainItem("If the primary failed now: ", e.FailoverForecast)
	render.Problems(w, view.Cluster{Problems: e.Problems}, true)
	w.Item(tty.Yellow, "! ", e.RevertedSettings)
	w.Item(tty.Yellow, "! ", e.LastExit)
	w.PlainItem("Rule ", fmt.Sprintf("%s %s: %s", e.Rule, e.Name, e.Reason))
	if !e.Since.IsZero() {
		w.Linef("     since %s", render.Time(e.Since))
	}
	var earlier []historyLine
	for _, d := range e.Decisions {
		earlier = append(earlier, historyLine{At: d.At, name: d.Rule + " " + d.Name, Text: d.Reason})
	}
	for _, h := range e.History {
		earlier = append(earlier, newHistoryLine(h))
	}
	if n := len(earlier); w.Width > 0 && n > maxRecentLines {
		w.Linef("\nEarlier (the last %d; pipe the output to see all %d):", maxRecentLines, n)
		earlier = earlier[n-maxRecentLines:]
	} else if n > 0 {
		w.Linef("\nEarlier:")
	}
	if len(w.Columns) > 0 || w.Width >= 120 && len(e.History) > 0 {
		w.Table(recentColumns.For(w).Table(earlier...))
		return
	}
	for _, l := range earlier {
		w.PlainItem(render.Time(l.At)+"  ", l.name+": "+l.Text)
	}
}
