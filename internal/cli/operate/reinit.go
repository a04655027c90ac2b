package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/admin"
	"matriarch/internal/agent"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/progress"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func reinitVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "reinit", Usage: "clone a standby again", ArgsUsage: "NODE", Category: "Change",
		Description: "The node's data directory is set aside once the clone is complete; until then both need room. Refused for a primary, when the disk is too small, and when\n" +
			"postgresql.set_aside_limit directories are kept that may hold writes the group does not have.\n" +
			"The data comes from a backup or from the primary, by the setting replica_sources. If the backup or the archive fails, it comes from the primary.\n" +
			"Example:\n   matriarch reinit work1-2 --wait\n   matriarch reinit work1-2 --from work1-3\n   matriarch reinit work1-2 --from-backup --one-copy",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "from", Usage: "clone from this `NODE`, a standby that streams, to spare the primary"},
			&cli.BoolFlag{Name: "from-backup", Usage: "restore the newest backup and replay the archive, to spare all members"},
			&cli.BoolFlag{Name: "one-copy", Usage: "delete the node's data first, where the disk has no room for two copies; only if all of it came from the primary"},
			&cli.BoolFlag{Name: "wait", Usage: "show the progress and return when the node streams"},
			cmdutil.YesFlag(),
		},
		Action: func(c *cli.Context) error {
			args := c.Args().Slice()
			if c.IsSet("from") && c.Bool("from-backup") {
				return cmdutil.Usagef("give --from or --from-backup, not both")
			}
			cl, err := f.Client()
			if err != nil {
				return err
			}
			return reinit(c, f, cl, args[0])
		},
	}
}

func reinit(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, name string) error {
	st, err := cl.Cluster(c.Context)
	if err != nil {
		return err
	}
	n, err := cmdutil.FindServer(st.State, name)
	if err != nil {
		return err
	}
	var from fsm.Node
	if c.IsSet("from") {
		if from, err = cmdutil.FindServer(st.State, c.String("from")); err != nil {
			return err
		}
	}
	src, err := agent.ResolveCloneSource(st.State, n.ID, from.ID)
	if err != nil {
		return fmt.Errorf("reinit %s: %w", n.Name, err)
	}
	req, source := admin.ReinitRequest{From: from.ID, FromBackup: c.Bool("from-backup"), OneCopy: c.Bool("one-copy")}, src.Name
	if rule, b := decide.Source(decide.SourceView{State: st.State, Group: n.Group, Asked: req.Options().Source}); rule.Then == decide.SourceBackup {
		source = "backup " + b.Label
	} else if req.FromBackup {
		return fmt.Errorf("reinit %s from a backup: %s: see 'matriarch backup list', or leave --from-backup out", n.Name, rule.Name)
	}
	if err := f.Confirm("yes", reinitQuestion(st.State, n, source, req.OneCopy)); err != nil {
		return err
	}
	before, err := cl.StatusOf(c.Context, n)
	if err != nil {
		return fmt.Errorf("reinit: %w", err)
	}
	if _, err := admin.Reinit.Send(c.Context, cl, n, req); err != nil {
		return err
	}
	if !c.Bool("wait") {
		return f.Done("%s is being cloned from %s: 'matriarch list' shows the progress", n.Name, source)
	}
	defer cmdutil.CatchInterrupt(c)()
	began := time.Now()
	made, err := followClone(c.Context, f, cl, n, before)
	if err != nil {
		return err
	}
	if made.Fallback != "" {
		tty.Of(f.Err).Linef("%s: %s", n.Name, made.Fallback)
	}
	return f.Done("%s was cloned from %s in %s and streams", n.Name, cmp.Or(made.From, source), time.Since(began).Round(time.Second))
}

// reinitQuestion says what is about to happen.
func reinitQuestion(s *fsm.State, n fsm.Node, source string, oneCopy bool) string {
	if !oneCopy {
		return fmt.Sprintf("PostgreSQL of %s is stopped, cloned again from %s, and its data directory set aside.", n.Name, source)
	}
	text := fmt.Sprintf("PostgreSQL of %s is stopped, its data directory DELETED, and then cloned again from %s.", n.Name, source)
	if !slices.ContainsFunc(s.Members(n.Group), func(o fsm.Node) bool { return o.ID != n.ID && o.Report.State == fsm.StateStreaming }) {
		text += " No other standby streams: until the clone is complete, no node can take over from the primary."
	}
	return text
}

// followClone shows the progress until the node streams again, with another server than before.
func followClone(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, n fsm.Node, before view.Status) (made agent.CloneResult, err error) {
	var why string
	live := tty.NewLive(f.Err)
	err = admin.Poll(ctx, admin.Often, func() (bool, error) {
		st, err := cl.StatusOf(ctx, n)
		if err != nil || st.Self == nil {
			if now, err := cl.Cluster(ctx); err == nil && now.State.Removed[n.ID] != "" {
				return false, fmt.Errorf("reinit %s: it was removed from the cluster meanwhile", n.Name)
			}
			return false, nil // it may be busy
		}
		self := st.Self
		if why = self.Reason; self.Failed != "" {
			why = self.Failed
		}
		task := progress.Task{Name: n.Name, Figures: agent.Progress(self.Report)}
		task.What = cmp.Or(task.What, string(self.Report.State))
		if self.Failed != "" && self.Job == "" {
			task = render.Step(n.Name, self.Failed)
		}
		same := before.Self != nil && before.Self.Postmaster == self.Postmaster
		if !same {
			live.Show(task)
		}
		if !self.Report.Follows() || same {
			return false, nil
		}
		if c, b := self.Cloned, before.Self; c != nil && (b == nil || b.Cloned == nil || !c.At.Equal(b.Cloned.At)) {
			made = *c
			return true, nil
		}
		if b := before.Self; b != nil && b.Postmaster != 0 && !slices.ContainsFunc(self.SetAside, func(path string) bool { return !slices.Contains(b.SetAside, path) }) {
			return false, fmt.Errorf("reinit %s: the clone was given up, and the node streams with the data that it had: its log has the reason; try again", n.Name)
		}
		return true, nil
	})
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return made, fmt.Errorf("reinit %s: it goes on, last seen: %s", n.Name, why)
	}
	return made, err
}
