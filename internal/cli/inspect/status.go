package inspect

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/proxy"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
)

func statusCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show whether clients can write and what to do, or one node", ArgsUsage: "[NODE]",
		Description: "Without a node: whether clients can write, and each problem with its next step. With a node: " +
			"what that node reports, and whether it may be stopped.\nExample:\n   matriarch status\n" +
			"   matriarch status work1-2\n   matriarch status --check work1-2",
		Flags: []cli.Flag{
			cmdutil.ColumnsFlag(groupColumns(view.Cluster{}).Names()),
			cmdutil.BoolFlag("check",
				"exit with 1 if clients cannot write, if that is unknown, or if commits may be missing; with NODE, "+
					"if writes would stop without that node"),
		},
		Action: func(c *cli.Context) error {
			if !c.Args().Present() {
				return f.ClusterAction(showClusterStatus)(c)
			}
			if c.IsSet("columns") {
				return cmdutil.Usagef("cannot use --columns with NODE: the flag applies to the whole cluster")
			}
			return f.ClusterAction(showNodeStatus)(c)
		},
	}
}

// nodeView is the result of "matriarch status NODE". It has the Raft leader's information about the node, and the
// node's own report if the node answers.
type nodeView struct {
	Member  view.Member           `json:"member"`
	IfLost  view.LossForecast     `json:"if_lost"`
	Version string                `json:"version,omitempty"`
	Self    *view.Self            `json:"self,omitempty"`
	Raft    *view.Raft            `json:"raft,omitempty"`
	Proxy   []proxy.ListenerStats `json:"proxy,omitempty"` // the node's listeners for clients
	Error   string                `json:"error,omitempty"` // why the node did not answer
}

func showNodeStatus(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	n, err := cmdutil.FindNode(st.State, c.Args().First())
	if err != nil {
		return err
	}
	members := view.Members(st)
	i := slices.IndexFunc(members, func(m view.Member) bool { return m.ID == n.ID })
	v := nodeView{Member: members[i], IfLost: forecastLoss(c.Context, f, st, n), Version: n.Version}
	if own, err := f.Client.StatusOf(c.Context, n); err != nil {
		v.Error = err.Error()
	} else {
		v.Version = own.Version
		v.Self = own.Self
		v.Raft = &own.Raft
		v.Proxy = own.Proxy
	}
	err = f.Print(v, func(w tty.Stream) { renderNode(w, v, view.NewCluster(st), st.State) })
	if c.Bool("check") { // A node that is down already may be stopped, too.
		return cmp.Or(err, cmdutil.FailIf(!v.IfLost.MayStop))
	}
	return cmp.Or(err, cmdutil.FailIf(v.Error != ""))
}

// forecastLoss predicts the effect of a node's loss. It allows a stop only after it has asked the other nodes, because
// a script may have stopped one of them since its last keepalive.
func forecastLoss(ctx context.Context, f *cmdutil.Factory, st view.Status, n fsm.Node) view.LossForecast {
	if forecast := view.ForecastLoss(st, n); !forecast.MayStop {
		return forecast
	}
	reports := map[fsm.NodeID]fsm.Report{}
	var mu sync.Mutex
	var requests sync.WaitGroup
	for _, id := range view.ListForecastWitnesses(st, n) {
		requests.Go(func() {
			if own, err := f.Client.StatusOf(ctx, st.State.Nodes[id]); err == nil && own.Self != nil {
				mu.Lock()
				defer mu.Unlock()
				reports[id] = own.Self.Report
			}
		})
	}
	requests.Wait()
	return view.ConfirmLossForecast(st, n, reports)
}

// firstProbeWait is how long status waits for a new primary's first client probe.
const firstProbeWait = 2 * time.Second

// awaitClientProbes returns a newer status if st says only that some primary's health is unknown. That is normal for a
// moment after a switchover or restart, and a script that runs status --check next should get the probe's result.
func awaitClientProbes(ctx context.Context, f *cmdutil.Factory, st view.Status) view.Status {
	isPending := func() bool {
		problems := view.NewCluster(st).Problems
		return len(problems) > 0 && problems[0].Code == view.ProblemHealthUnknown
	}
	if !isPending() {
		return st
	}
	_ = poll.Within(ctx, firstProbeWait, func(ctx context.Context) (bool, error) { // After a timeout, st stays unknown.
		if newer, err := f.LeaderStatus(ctx); err == nil {
			st = newer
		}
		return !isPending(), nil
	})
	return st
}

// showClusterStatus prints the status of all groups. With --check, it fails unless every group accepts writes safely.
func showClusterStatus(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	st = awaitClientProbes(c.Context, f, st)
	cluster := view.NewCluster(st)
	err := f.Print(cluster, func(w tty.Stream) {
		w.PrintSummaryAndDetails(func(w tty.Stream) {
			render.Summary(w, cluster)
		}, func(w tty.Stream) { renderStatus(w, cluster, st.State) })
	})
	failed := slices.ContainsFunc(cluster.Problems, view.Problem.FailsCheck) ||
		slices.ContainsFunc(cluster.Groups, func(g view.Group) bool {
			return !g.Retired && !render.ServesWrites(cluster, g)
		})
	return cmp.Or(err, cmdutil.FailIf(failed && c.Bool("check")))
}

func groupColumns(cluster view.Cluster) tty.Columns[view.Group] {
	return tty.Columns[view.Group]{
		{Header: "Group", Right: true, Cell: func(g view.Group) string { return fmt.Sprint(g.ID) }},
		{Header: "State", Cell: func(g view.Group) string { text, _ := render.WritesText(cluster, g); return text }},
		{Header: "Primary", Cell: func(g view.Group) string {
			if g.IsUnmanaged {
				return "unknown"
			}
			return cmp.Or(g.Primary, "none")
		}},
		{Header: "Epoch", MinWidth: tty.OnRequest, Cell: func(g view.Group) string { return g.Epoch }},
		{Header: "Commits wait for", Cell: commitsText},
		{Header: "Automatic failover", Cell: render.AutoFailoverText},
		{Header: "Rule", MinWidth: tty.OnRequest, Cell: func(g view.Group) string { return g.Rule }},
	}
}

func renderStatus(w tty.Stream, cluster view.Cluster, s *fsm.State) {
	if len(cluster.Problems) > 0 {
		fmt.Fprintln(w)
		render.Problems(w, cluster, true)
	}
	t := render.ColumnsFor(w, groupColumns(cluster), cluster.ShowsGroups).Table(cluster.Groups...)
	for i, g := range cluster.Groups {
		_, t.Rows[i].Style = render.WritesText(cluster, g)
	}
	fmt.Fprintln(w)
	w.Table(t)
	render.Activity(w, cluster)
	fmt.Fprintln(w)
	render.ControlPlane(w, cluster)
	w.PlainItem("Cluster: ", cluster.FormatTitle()+", lease "+view.Span(s.Cluster.Settings.TTL))
	if s.Cluster.Settings.PostgresTLS == fsm.LinksOff && s.Cluster.Settings.Citus {
		w.PlainItem("Note: ", "postgresql_tls is off, so Citus may not verify other servers; set it to both, then on")
	}
}

func commitsText(g view.Group) string {
	switch {
	case g.Mode == fsm.Off:
		return "no standby (asynchronous)"
	case g.Strict:
		return g.Sync + ", strict"
	}
	return g.Sync
}

func renderNode(w tty.Stream, v nodeView, cluster view.Cluster, s *fsm.State) {
	m := v.Member
	w.PlainItem(m.Name+": ", m.Role+", "+render.StateText(m))
	w.PlainItem("  ", m.Progress.Line(w.Width-2))
	w.Item(tty.Yellow, "! ", v.Error)
	w.PlainItem("If it stopped or failed now: ", v.IfLost.Text)
	own := slices.DeleteFunc(cluster.Problems, func(t view.Problem) bool { return t.Node != m.Name })
	render.Problems(w, view.Cluster{Problems: own}, true)
	fmt.Fprintln(w)
	group := ""
	if cluster.ShowsGroups {
		group = render.GroupNumber(m)
	}
	render.Pairs(w,
		"node", fmt.Sprintf("%s (%s), version %s", m.Name, m.ID, v.Version),
		"group", group,
		"postgresql", m.Host, "peers", m.Peer, "api", m.API, "zone", m.Zone, "tags", render.TagText(m.Tags),
		"raft", string(m.Suffrage), "fence", m.Fence, "watchdog", m.Watchdog, "ineligible", m.WhyIneligible,
		"unhealthy", m.Fault,
	)
	if v.Self == nil {
		return
	}
	self := v.Self
	if m.Role == view.RoleArbiter {
		render.Pairs(w, "agent",
			fmt.Sprintf("pid %d, last keepalive %s ago", self.Processes.Agent, self.Age.Round(time.Millisecond)))
		return
	}
	render.Pairs(w,
		"rule", fmt.Sprintf("%s %s: %s", self.Rule, self.Name, self.Reason),
		"since", render.Time(self.Since),
		"action", self.Job.Phrase(), "failed", self.LastFailure,
		"set aside", strings.Join(self.SetAside, "\n"),
		"lease", leaseText(self),
		"failsafe", failsafeText(self.Failsafe, s),
		"sentinel", fmt.Sprintf("%s, pid %d, instance %s", self.Sentinel, self.Processes.Sentinel, self.Instance),
		"agent", fmt.Sprintf("pid %d, last decision %s ago", self.Processes.Agent, self.Age.Round(time.Millisecond)),
		"server", serverText(self),
	)
	for _, x := range self.Postgres.Senders {
		state := fmt.Sprintf("streaming, %s behind", progress.Size(x.Lag))
		if !x.Streaming {
			state = fmt.Sprintf("not streaming for %s", fsm.FormatDuration(x.Missing.Round(time.Second)))
		}
		w.Linef("  standby %s: %s", s.Name(x.Node), state)
	}
	for _, x := range self.Slots {
		use := "not in use"
		if x.Active {
			use = "in use"
		}
		w.Linef("  slot %s (%s, %s): %s, WAL %s, retains %s", x.Name, x.Type,
			view.SlotKind(s.Groups[m.Group], x.Name), use, cmp.Or(x.WALStatus, "none"), progress.Size(x.Retained))
	}
	render.Proxy(w, v.Proxy)
}

func leaseText(self *view.Self) string {
	if self.LeaseLeft <= 0 {
		return ""
	}
	return fmt.Sprintf("epoch %s, %s left", self.Epoch, self.LeaseLeft.Round(10*time.Millisecond))
}

// failsafeText describes a node's failsafe mode, in which a primary stays up without a Raft majority because the other
// members promise not to take over. The information comes from the node itself, because the replicated state cannot
// change while that mode is active.
func failsafeText(failsafe *agent.Failsafe, s *fsm.State) string {
	if failsafe == nil {
		return ""
	}
	var parts []string
	switch {
	case failsafe.Active:
		parts = append(parts, "active since "+render.Time(failsafe.Since)+": "+
			"the primary keeps running because every standby has promised not to take over")
	case failsafe.On:
		parts = append(parts, fmt.Sprintf("on, %s %s", failsafe.Rule, failsafe.Name))
	}
	for _, id := range slices.Sorted(maps.Keys(failsafe.Refusals)) {
		parts = append(parts, fmt.Sprintf("%s did not agree to remain a standby, which failsafe mode requires: %s",
			s.Name(id), failsafe.Refusals[id]))
	}
	if failsafe.PledgeLeft > 0 {
		parts = append(parts, fmt.Sprintf("this node will not become primary for another %s, so that the current "+
			"primary can keep running",
			failsafe.PledgeLeft.Round(100*time.Millisecond)))
	}
	return strings.Join(parts, "\n")
}

func serverText(self *view.Self) string {
	pg := self.Postgres
	switch {
	case self.Postmaster == 0:
		return "not running"
	case !pg.Reachable:
		return fmt.Sprintf("pid %d, does not answer: %s", self.Postmaster, pg.UnreachableReason)
	}
	kind := "writable"
	if pg.InRecovery {
		kind = "standby, not streaming"
		if pg.Streaming {
			kind = "standby, streaming"
		}
	}
	r, version := self.Report, "unknown"
	if r.PGVersion != 0 {
		version = pgformat.Version(r.PGVersion).String()
	}
	return fmt.Sprintf("pid %d, version %s, %s, timeline %d, at %s, access: %s", self.Postmaster,
		version, kind, r.Timeline, r.Replay, cmp.Or(accessWording[decide.Phase(pg.Phase)], pg.Phase))
}

// accessWording says who may connect to a server in each phase.
var accessWording = map[decide.Phase]string{
	decide.Closed: "readers only", decide.Members: "readers and the cluster's nodes", decide.Open: "all clients",
}
