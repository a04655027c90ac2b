package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// status returns the status as the Raft leader reports it.
func (c *Cluster) status() (view.Status, error) {
	var errs []error
	for _, n := range c.Nodes {
		if !n.Running() {
			continue
		}
		st, err := n.Status()
		switch {
		case err != nil:
			errs = append(errs, err)
		case st.Raft.Leads:
			return st, nil
		}
	}
	return view.Status{}, errors.Join(append(errs, errors.New("no node is the Raft leader"))...)
}

// Status waits for a Raft leader, and returns the status as that leader reports it.
func (c *Cluster) Status() (st view.Status) {
	c.T.Helper()
	c.Eventually("a Raft leader is elected", func() (err error) {
		st, err = c.status()
		return err
	})
	return st
}

// Leader returns the Raft leader.
func (c *Cluster) Leader() *Node {
	c.T.Helper()
	return c.byID(c.Status().Node)
}

// State returns the Raft leader's copy of the cluster state.
func (c *Cluster) State() *fsm.State {
	c.T.Helper()
	return c.Status().State
}

// GroupState returns one group of the cluster state.
func (c *Cluster) GroupState(g int) fsm.Group {
	c.T.Helper()
	return c.State().Groups[fsm.GroupID(g)]
}

// WaitPrimary waits until the group has a running primary that accepts writes and is none of the given nodes.
func (c *Cluster) WaitPrimary(g int, other ...*Node) (p *Node) {
	c.T.Helper()
	c.Eventually(fmt.Sprintf("group %d has a primary other than %v", g, names(other)), func() error {
		st, err := c.status()
		if err != nil {
			return err
		}
		gr := st.State.Groups[fsm.GroupID(g)]
		p = c.byID(gr.Lease.Holder)
		switch {
		case p == nil || !gr.IsOpen():
			return fmt.Errorf("no primary accepts writes\n%s", describe(st))
		case slices.Contains(other, p) || !p.Running():
			return fmt.Errorf("the primary is %s", p.Name)
		case isOpening(st.State.Nodes[p.ID()].Report, gr):
			return fmt.Errorf("%s has not reloaded its configuration yet", p.Name)
		}
		return nil
	})
	return p
}

// isOpening reports whether PostgreSQL may still be rejecting clients although the cluster state says that the primary
// accepts writes. It returns false 10 seconds after the failover, because some tests keep a primary closed on purpose.
func isOpening(r fsm.Report, g fsm.Group) bool {
	return (!r.Open || r.Epoch != g.Epoch) && time.Since(g.FailoverAt) < 10*time.Second
}

func names(ns []*Node) []string {
	out := []string{}
	for _, n := range ns {
		out = append(out, n.Name)
	}
	return out
}

// WaitHealthy waits until all running nodes are healthy. Each group must have a primary that accepts writes. All other
// members must stream from that primary in its epoch and acknowledge commits. The cluster must have enough Raft voters,
// and they must receive the leader's entries.
func (c *Cluster) WaitHealthy() {
	c.T.Helper()
	c.Eventually("the cluster is healthy", c.checkHealthy)
}

func (c *Cluster) checkHealthy() error {
	st, err := c.status()
	if err != nil {
		return err
	}
	var bad []string
	for _, id := range st.State.GroupIDs() {
		bad = append(bad, c.groupProblems(st, st.State.Groups[id])...)
	}
	voters := len(st.Raft.Voters())
	bad = append(bad, c.listLaggingVoters(st)...)
	running := 0
	for id := range st.State.Nodes {
		if n := c.byID(id); n != nil && n.Running() {
			running++
		}
	}
	if want := min(5, running-1+running%2); voters < want {
		bad = append(bad, fmt.Sprintf("%d voters, want %d", voters, want))
	}
	if len(bad) == 0 {
		return nil
	}
	return fmt.Errorf("%s\n%s", strings.Join(bad, "; "), describe(st))
}

// listLaggingVoters describes the running voters that do not receive the Raft leader's entries yet. A voter may be
// one entry behind, because it learns of a commit with the next message.
func (c *Cluster) listLaggingVoters(leader view.Status) (bad []string) {
	for _, id := range leader.Raft.Voters() {
		n := c.byID(id)
		if n == nil || !n.Running() || id == leader.Node {
			continue
		}
		if own, err := n.Status(); err != nil {
			bad = append(bad, fmt.Sprintf("voter %s does not report its own status: %v", n.Name, err))
		} else if own.Raft.Applied+1 < leader.Raft.Applied {
			bad = append(bad, fmt.Sprintf("voter %s has applied %d of %d entries", n.Name, own.Raft.Applied,
				leader.Raft.Applied))
		}
	}
	return bad
}

// groupProblems lists the reasons why a group is not healthy. It also asks each member directly, because the Raft
// leader's information may be stale.
func (c *Cluster) groupProblems(st view.Status, g fsm.Group) (bad []string) {
	add := func(format string, args ...any) {
		bad = append(bad, fmt.Sprintf("group %d: ", g.ID)+fmt.Sprintf(format, args...))
	}
	if !g.IsSyncEstablished() || g.Sync.IsJoint() || g.Sync.Unknown {
		add("no writable primary with a stable synchronous set")
		return bad
	}
	if !g.Retired && st.State.Nodes[g.Lease.Holder].Report.Clients.Epoch != g.Epoch {
		add("the primary has no result of a client probe")
	}
	others := 0
	for _, m := range st.State.Members(g.ID) {
		n := c.byID(m.ID)
		if n == nil || !n.Running() {
			continue
		}
		own, err := n.Status()
		if err != nil || own.Self == nil {
			add("%s does not report its own status: %v", m.Name, err)
			continue
		}
		self := own.Self
		if m.ID == g.Lease.Holder {
			if ok, why := own.IsOpenPrimary(); !ok || self.Epoch != g.Epoch || self.Job != "" {
				add("%s is primary of epoch %s: %s %s", m.Name, self.Epoch, why, self.Job)
			} else if self.LeaseLeft < g.Lease.TTL/2 { // The lease may expire before a new leader renews it.
				add("the lease of %s was not renewed recently; %s are left", m.Name, self.LeaseLeft)
			}
			continue
		}
		others++
		switch {
		case !self.Postgres.Streaming || self.Report.Epoch != g.Epoch:
			add("%s is %s in epoch %s: %s", m.Name, self.Report.State, self.Report.Epoch, self.Reason)
		case self.Job != "" || !self.Report.Open:
			add("%s does not accept clients yet: %s", m.Name, self.Job)
		case !m.Report.EqualIgnoringProgress(self.Report.Sanitized()):
			add("the leader has an old report of %s", m.Name)
		case !g.Sync.Target().Has(m.ID) && !m.Tags.NoSync:
			add("%s is not a synchronous standby yet", m.Name)
		}
	}
	if t := g.Sync.Target(); others > 0 && (t.K != 1 || len(t.S) != others) {
		add("commits wait for %d of %d standbys, want 1 of %d", t.K, len(t.S), others)
	}
	return bad
}

// WaitState waits until check accepts the status that the Raft leader reports.
func (c *Cluster) WaitState(what string, check func(view.Status) error) {
	c.T.Helper()
	c.Eventually(what, func() error {
		st, err := c.status()
		if err != nil {
			return err
		}
		if err := check(st); err != nil {
			return fmt.Errorf("%w\n%s", err, describe(st))
		}
		return nil
	})
}

// describe summarizes the cluster for failure messages.
func describe(st view.Status) string {
	var b strings.Builder
	f := view.NewCluster(st)
	for _, m := range f.Members {
		fmt.Fprintf(&b, "  %d %-8s %-15s %-20s tl %d  receive %s replay %s %s\n", m.Group, m.Name, m.Role, m.State,
			m.Timeline, m.ReceiveLSN, m.ReplayLSN, m.Suffrage)
	}
	for _, g := range f.Groups {
		fmt.Fprintf(&b, "  group %d: primary %s open %v epoch %s sync %s joint %v; %s: %s\n", g.ID, g.Primary, g.Open,
			g.Epoch, g.Sync, g.Joint, g.Rule, g.Reason)
	}
	fmt.Fprintf(&b, "  raft: leader %s term %d voters %v\n", f.Raft.Leader, f.Raft.Term, f.Raft.Voters)
	for _, t := range f.HealthProblems {
		fmt.Fprintf(&b, "  ! %s\n", t)
	}
	return b.String()
}
