package operate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
)

// drainWait is how long a standby may take to get out of the synchronous set.
const drainWait = 30 * time.Second

func leaveVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "leave", Usage: "take this node out of the cluster permanently", Category: "Change",
		Description: "The node stops PostgreSQL and itself; its data directory stays as it is. A primary is refused: fail over first.\nExample:\n   matriarch leave",
		Flags:       []cli.Flag{cmdutil.YesFlag()},
		Before:      cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			cl, err := f.Client()
			if err != nil {
				return err
			}
			if cl.Self().NodeID == "" {
				return cmdutil.Usagef("this machine is not a node: 'matriarch remove NODE' takes another one out")
			}
			return takeOut(c, f, cl, string(cl.Self().NodeID))
		},
	}
}

func removeVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "remove", Usage: "take a node out of the cluster permanently", ArgsUsage: "NODE", Category: "Change",
		Description: "For a node that will not come back, or that should go. Its identity can never be used again; the host may join again with an empty state\n" +
			"directory. A primary is refused: fail over first. The last node of a group goes only after 'matriarch citus remove-group'.\nExample:\n   matriarch remove work1-2",
		Flags: []cli.Flag{cmdutil.YesFlag()},
		Action: func(c *cli.Context) error {
			args := c.Args().Slice()
			cl, err := f.Client()
			if err != nil {
				return err
			}
			return takeOut(c, f, cl, args[0])
		},
	}
}

// takeOut drains a node from its group's synchronous set, then removes it.
func takeOut(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, name string) error {
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return err
	}
	n, err := cmdutil.FindNode(st.State, name)
	if err != nil {
		return err
	}
	err = heardOut(c.Context, cl, st, func(now view.Status) error { return votesWithout(f, now, n) })
	if err != nil {
		return err
	}
	if n.Arbiter() {
		return takeOutArbiter(c.Context, f, cl, st.State, n)
	}
	g := st.State.Groups[n.Group]
	only := len(st.State.Members(n.Group)) == 1
	switch {
	case only && g.Retired:
		if err := checkSlotsRead(c.Context, f, cl, st.State, n); err != nil {
			return err
		}
	case only && g.SystemID != "":
		remedy := ""
		if n.Group != 0 && st.State.Cluster.Settings.Citus {
			remedy = fmt.Sprintf(": first 'matriarch citus drain %d' and 'matriarch citus remove-group %d'", n.Group, n.Group)
		}
		return fmt.Errorf("%s refused: %s is the only node of group %d, its data would go with it%s", f.Command, n.Name, n.Group, remedy)
	case g.Lease.Holder == n.ID:
		return fmt.Errorf("%s refused: %s is the primary of group %d: first 'matriarch switchover --group %d'", f.Command, n.Name, n.Group, n.Group)
	}
	if g.Maintenance != nil && g.Sync.Has(n.ID) {
		return fmt.Errorf("%s refused: commits of group %d may wait for %s, which cannot be changed under maintenance: first 'matriarch maintenance end --group %d'", f.Command, n.Group, n.Name, n.Group)
	}
	question := fmt.Sprintf("%s (group %d, %s) leaves cluster %s permanently.", n.Name, n.Group, n.Peer, st.State.Cluster.ID)
	if left := confirmersWithout(st.State, g, n.ID); g.Waits() && left < g.Confirmers() && left < confirmersWithout(st.State, g, "") {
		return fmt.Errorf("%s refused: group %d is strict and its commits need %d standbys: %s would leave %d, and they would wait for ever; first add a standby, or 'matriarch config set --group %d strict=false', or a lower synchronous_node_count",
			f.Command, n.Group, g.Confirmers(), n.Name, left, n.Group)
	}
	if only && g.Retired {
		question += fmt.Sprintf(" It is the last node of group %d.", n.Group)
	}
	if err := f.Confirm(n.Name, question); err != nil {
		return err
	}
	undrain, err := drain(c, f, cl, n)
	if err == nil {
		err = f.Submit(c.Context, cl, fsm.NodeRemove{Node: n.ID})
	}
	if err != nil {
		return errors.Join(err, undrain())
	}
	return f.Done("%s is removed; its data directory is untouched", n.Name)
}

// votesWithout refuses to take a voter out while the others that live are no majority: nobody could change who votes any more.
func votesWithout(f *cmdutil.Factory, st view.Status, leaver fsm.Node) error {
	var voters []decide.Elector
	var away []string
	for id, s := range st.Raft.Suffrage {
		if s != "voter" {
			continue
		}
		v := decide.Elector{ID: id, Voter: true}
		if _, quiet := st.Silence(id); quiet {
			v.Heard = math.MaxInt64
			if id != leaver.ID {
				away = append(away, st.State.Name(id))
			}
		}
		voters = append(voters, v)
	}
	if st.Raft.Suffrage[leaver.ID] != "voter" || len(away) == 0 || decide.MayLose(voters, leaver.ID) {
		return nil
	}
	slices.Sort(away)
	return fmt.Errorf("%s refused: %s votes, and without it most of the %d voters are away, so that primaries would stop: first bring back %s, or take it out with 'matriarch remove'", f.Command, leaver.Name, len(voters), strings.Join(away, ", "))
}

func takeOutArbiter(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, s *fsm.State, n fsm.Node) error {
	question := fmt.Sprintf("%s (an arbiter, %s) leaves cluster %s permanently.", n.Name, n.Peer, s.Cluster.ID)
	if left := s.Servers(); len(left) == 2 {
		question += fmt.Sprintf(" Then one of %s and %s has the only vote: when that host is lost, the other stops, too.", left[0].Name, left[1].Name)
	}
	if err := f.Confirm(n.Name, question); err != nil {
		return err
	}
	if err := f.Submit(ctx, cl, fsm.NodeRemove{Node: n.ID}); err != nil {
		return err
	}
	return f.Done("%s is removed", n.Name)
}

// confirmersWithout counts the standbys that may confirm commits once a node has left.
func confirmersWithout(s *fsm.State, g fsm.Group, leaver fsm.NodeID) (n int) {
	for _, m := range s.Members(g.ID) {
		if m.ID != g.Lease.Holder && m.ID != leaver && !m.Tags.NoSync && m.Postgres != "" {
			n++
		}
	}
	return n
}

// drain has the primary let go of a standby, by the tag nosync. undrain puts the tag back as it was.
func drain(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, n fsm.Node) (undrain func() error, err error) {
	undrain = func() error { return nil }
	inSet := func(s *fsm.State) bool { return s.Groups[n.Group].Sync.Has(n.ID) }
	st, err := cl.Cluster(c.Context)
	if err != nil || !inSet(st.State) || !st.State.Groups[n.Group].Held() {
		return undrain, err // without a primary no member can be let go: the removal will be refused with the reason
	}
	if !n.Tags.NoSync {
		tagged := n
		tagged.Tags.NoSync = true
		if err := f.Submit(c.Context, cl, fsm.NodePut{Node: tagged}); err != nil {
			return undrain, err
		}
		undrain = func() error { return f.Submit(c.Context, cl, fsm.NodePut{Node: n}) }
	}
	defer cmdutil.CatchInterrupt(c)() // the tag is put back also then
	ctx, cancel := context.WithTimeout(c.Context, drainWait)
	defer cancel()
	err = admin.Poll(ctx, admin.Often, func() (bool, error) {
		st, err := cl.Cluster(ctx)
		return err == nil && !inSet(st.State), nil
	})
	if err != nil {
		return undrain, fmt.Errorf("%s: %s is still in the synchronous set of group %d after %s: see 'matriarch explain --group %d'", f.Command, n.Name, n.Group, drainWait, n.Group)
	}
	return undrain, nil
}

// checkSlotsRead returns an error if removing the last node of a group would discard unread changes of a slot.
func checkSlotsRead(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, s *fsm.State, last fsm.Node) error {
	var details, commands []string
	for _, slot := range cmdutil.FetchUnreadSlots(ctx, cl, s, last.Group) {
		details = append(details, slot.String())
		commands = append(commands, fmt.Sprintf("'matriarch slots drop %s --group %d'", slot.Name, slot.Group))
	}
	if len(details) == 0 {
		return nil
	}
	return fmt.Errorf("%s refused: %s is the last node of group %d, and %s: let the consumer finish, then run %s",
		f.Command, last.Name, last.Group, strings.Join(details, ", and "), strings.Join(commands, " and "))
}
