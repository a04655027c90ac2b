package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/progress"
	"matriarch/internal/tty"
	"matriarch/internal/view"
	"matriarch/rpc"
)

func backupVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "make, list and check base backups", Category: "Change",
		Description: "The tool that keeps them is a setting of the cluster: matriarch config set backup=pgbackrest\nExample:\n   matriarch backup create --full\n   matriarch backup list",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "have the primary of each group make a backup now", Action: func(c *cli.Context) error { return backupCreate(c, f) },
				Description: "Waits for the end. Without --full a backup has what changed since the last one, unless a full one is due.\nExample:\n   matriarch backup create --group 1 --full",
				Flags:       []cli.Flag{cmdutil.GroupFlag("only this group"), &cli.BoolFlag{Name: "full", Usage: "make a full backup"}},
			},
			{
				Name: "list", Usage: "show the backups, and to which times each group can be restored", Action: func(c *cli.Context) error { return backupList(c, f) },
				Description: "Example:\n   matriarch backup list --output json", Flags: []cli.Flag{cmdutil.GroupFlag("only this group"), cmdutil.GridFlag(backupHeader)},
			},
			{
				Name: "point", Usage: "write a restore point with a name in all groups", ArgsUsage: "NAME", Action: func(c *cli.Context) error { return backupPoint(c, f) },
				Description: "'matriarch restore --to NAME' goes back to it.\nExample:\n   matriarch backup point before-migration",
			},
			{
				Name: "test", Usage: "test a full restore in a temporary directory", Action: func(c *cli.Context) error { return backupTest(c, f) },
				Description: "A standby makes it, if one streams, and needs room for a second copy. The setting restore_test_every has the cluster do it by itself.\nExample:\n   matriarch backup test --group 0", Flags: []cli.Flag{cmdutil.GroupFlag("only this group")},
			},
			{
				Name: "verify", Usage: "check the whole repository with the backup tool", Action: func(c *cli.Context) error { return backupVerify(c, f) },
				Description: "It may take as long as a backup.\nExample:\n   matriarch backup verify --group 0", Flags: []cli.Flag{cmdutil.GroupFlag("only this group")},
			},
		},
	}
}

// onGroups is onCluster for all groups, or the one that --group names.
func onGroups(c *cli.Context, f *cmdutil.Factory, do func(cmdutil.Client, view.Status, []fsm.Group) error) error {
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	cluster, err := cmdutil.ViewGroup(st, cmdutil.Group(c))
	if err != nil {
		return err
	}
	var groups []fsm.Group
	for _, g := range cluster.Groups {
		groups = append(groups, st.State.Groups[g.ID])
	}
	return do(cl, st, groups)
}

func backupCreate(c *cli.Context, f *cmdutil.Factory) error {
	return onGroups(c, f, func(cl cmdutil.Client, st view.Status, groups []fsm.Group) error {
		begin := func(g fsm.GroupID, id string) fsm.Command {
			full := c.Bool("full") || decide.NeedsFull(st.State.Cluster.Settings.Backups, st.State.Groups[g], f.Now())
			return fsm.BackupBegin{Group: g, ID: id, Full: full, By: cmdutil.Operator()}
		}
		return eachGroup(c, f, cl, groups, "backup", begin, func(b fsm.GroupBackups) (now, last job) {
			if r := b.Run; r != nil {
				now = job{id: r.ID, node: r.Node}
			}
			if r := b.Last; r != nil {
				last = job{r.ID, r.Node, r.Ended.Sub(r.At), view.EndingText(r.Ending)}
			}
			return now, last
		})
	})
}

// backupTest tests each repository in turn, in all groups at once.
func backupTest(c *cli.Context, f *cmdutil.Factory) error {
	return onGroups(c, f, func(cl cmdutil.Client, _ view.Status, groups []fsm.Group) error {
		var failed []error
		for round := 0; len(groups) > 0 && c.Context.Err() == nil; round++ {
			failed = append(failed, testRepositories(c, f, cl, groups, round))
			groups = slices.DeleteFunc(groups, func(g fsm.Group) bool { return len(g.Backups.Repositories) <= round+1 })
		}
		return errors.Join(failed...)
	})
}

// testRepositories runs a restore test from the repository with the given index in each group.
func testRepositories(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, groups []fsm.Group, index int) error {
	what, repos := "restore test", map[fsm.GroupID]int{}
	for _, g := range groups {
		if all := g.Backups.Repositories; len(all) > 1 {
			what, repos[g.ID] = "restore test from "+all[index].Name(), all[index].ID
		}
	}
	begin := func(g fsm.GroupID, id string) fsm.Command {
		return fsm.RestoreTestBegin{Group: g, ID: id, By: cmdutil.Operator(), Repo: repos[g]}
	}
	return eachGroup(c, f, cl, groups, what, begin, func(b fsm.GroupBackups) (now, last job) {
		if r := b.Testing; r != nil {
			now = job{id: r.ID, node: r.Node}
		}
		if r := b.Tested; r != nil {
			last = job{r.ID, r.Node, r.Ended.Sub(r.At), view.EndingText(r.Ending)}
		}
		return now, last
	})
}

// job is a backup or a restore test, as far as people wait for it.
type job struct {
	id     string
	node   fsm.NodeID
	took   time.Duration
	failed string
}

// jobs returns the one that is under way in a group, and the last that ended.
type jobs func(fsm.GroupBackups) (now, last job)

// eachGroup begins something in all groups, and waits for its end in each.
func eachGroup(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, groups []fsm.Group, what string, begin func(fsm.GroupID, string) fsm.Command, of jobs) error {
	defer cmdutil.CatchInterrupt(c)()
	ids := map[fsm.GroupID]string{}
	for _, g := range groups {
		ids[g.ID] = uuid.NewString()
		if err := f.Submit(c.Context, cl, begin(g.ID, ids[g.ID])); err != nil {
			return err
		}
	}
	var failed []error
	for _, g := range groups {
		last, err := awaitJob(c.Context, f, cl, g.ID, ids[g.ID], of)
		if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("%s: not finished; it continues in the background: 'matriarch backup list' shows how it ends", what)
		}
		if err == nil && last.failed != "" {
			err = errors.New(last.failed)
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("%s of group %d: %w", what, g.ID, err))
			continue
		}
		if err := f.Done("group %d: %s done in %s", g.ID, what, last.took.Round(time.Second)); err != nil {
			return err
		}
	}
	return errors.Join(failed...)
}

// awaitJob returns how it ended.
func awaitJob(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, g fsm.GroupID, id string, of jobs) (last job, err error) {
	live := tty.NewLive(f.Err)
	defer live.Show()
	err = admin.Poll(ctx, time.Second, func() (bool, error) {
		st, err := cl.Cluster(ctx)
		if err != nil {
			return false, nil //nolint:nilerr // the next node may answer
		}
		var run job
		switch run, last = of(st.State.Groups[g].Backups); {
		case last.id == id:
			return true, nil
		case run.id != id:
			return false, errors.New("it is no longer running: 'matriarch history --all' may show why")
		}
		if now, err := cl.StatusOf(ctx, st.State.Nodes[run.node]); err == nil && now.Backup != "" {
			live.Show(backupTask(g, now))
		}
		return false, nil
	})
	return last, err
}

// backupTask is how far a node's backup, restore or restore test is.
func backupTask(g fsm.GroupID, st view.Status) progress.Task {
	return progress.Task{Name: fmt.Sprintf("group %d", g), Figures: cmp.Or(st.Progress, progress.Figures{What: st.Backup})}
}

// backupsOf is what backup list shows of a group.
type backupsOf struct {
	Group     fsm.GroupID       `json:"group"`
	From      time.Time         `json:"recoverable_from,omitzero"`
	To        time.Time         `json:"recoverable_to,omitzero"`
	Backups   []listedBackup    `json:"backups"`
	Run       *fsm.BackupRun    `json:"under_way,omitempty"`
	Last      *fsm.BackupResult `json:"last,omitempty"`
	Tested    *fsm.RestoreTest  `json:"restore_test,omitempty"`
	Returns   []fsm.Return      `json:"taken_back,omitempty"`
	Points    []fsm.Points      `json:"restore_points,omitempty"`
	Named     []fsm.Point       `json:"named_restore_points,omitempty"`
	Holes     []fsm.Hole        `json:"missing_wal,omitempty"`
	Archiving string            `json:"archive_error,omitempty"`

	Repositories []fsm.Repository `json:"repositories,omitempty"`

	group      fsm.Group
	needsPoint bool // it has a usable backup, and goes back only together with the other groups
}

// listedBackup is a backup with the reason why it is not usable, if there is one.
type listedBackup struct {
	fsm.Backup

	Defect fsm.BackupDefect `json:"defect,omitempty"`
}

func backupList(c *cli.Context, f *cmdutil.Factory) error {
	return onGroups(c, f, func(_ cmdutil.Client, st view.Status, groups []fsm.Group) error {
		if st.State.Cluster.Settings.Backups.Tool == "" {
			return errors.New("backup list: backups are off: choose a tool (matriarch config set backup=pgbackrest)")
		}
		out := []backupsOf{}
		for _, g := range groups {
			b := backupsOf{
				Group: g.ID, Run: g.Backups.Run, Last: g.Backups.Last, Tested: g.Backups.Tested, Returns: g.Returns,
				Archiving: st.State.Nodes[g.Lease.Holder].Report.ArchiveError(), Repositories: g.Backups.Repositories,
				Points: st.State.Points, Named: st.State.NamedPoints, Holes: g.Backups.Holes, group: g,
			}
			for _, k := range g.Backups.Kept {
				b.Backups = append(b.Backups, listedBackup{k, g.CheckBackup(k)})
			}
			b.From, b.To = st.State.Recoverable(g)
			b.needsPoint = st.State.Together() && !g.Retired && len(g.Usable()) > 0
			out = append(out, b)
		}
		return f.Print(out, func(w io.Writer) {
			for _, b := range out {
				b.render(w)
			}
			var from time.Time
			for _, g := range st.State.Groups {
				counts := st.State.Together() && !g.Retired || slices.ContainsFunc(out, func(b backupsOf) bool { return b.Group == g.ID })
				if ended, _ := g.Recoverable(); counts && ended.After(from) {
					from = ended
				}
			}
			renderPoints(w, st, from)
		})
	})
}

var backupHeader = []string{"Backup", "Kind", "Ended", "Data", "Stored"}

func (b backupsOf) render(w io.Writer) {
	switch {
	case b.needsPoint && b.From.IsZero():
		tty.Of(w).Linef("Group %d cannot be restored yet: no restore point follows a backup of every group.", b.Group)
	case b.needsPoint:
		tty.Of(w).Linef("Group %d can be restored to the restore points from %s to %s.", b.Group, render.Time(b.From), render.Time(b.To))
	case b.From.IsZero() && len(b.Holes) > 0:
		fmt.Fprintf(w, "Group %d cannot be restored to the present: it has no backup from after the missing WAL.\n", b.Group)
	case b.From.IsZero() && len(b.Backups) > 0:
		tty.Of(w).Linef("Group %d cannot be restored: it has no usable backup.", b.Group)
	case b.From.IsZero():
		tty.Of(w).Linef("Group %d cannot be restored: it has no backup.", b.Group)
	case b.To.Before(b.From):
		tty.Of(w).Linef("Group %d can be restored to the end of its archive only: use --to latest.", b.Group)
	default:
		tty.Of(w).Linef("Group %d can be restored to any time from %s to %s.", b.Group, render.Time(b.From), render.Time(b.To))
	}
	for _, r := range b.Repositories {
		if r.Problem() != "" {
			tty.Of(w).Linef("Problem: %s", r.Problem())
		}
	}
	for _, h := range b.Holes {
		fmt.Fprintf(w, "%s: an older backup can be restored only up to there.\n", b.group.Backups.DescribeHole(h))
	}
	for _, r := range b.Returns {
		if !b.From.IsZero() && r.From.After(b.From) {
			resumed := r.From.Add(time.Second - 1).Truncate(time.Second) // Both printed times can be restored.
			tty.Of(w).Linef("Not to a time between %s and %s: a restore discarded that period.",
				render.Time(r.To), render.Time(resumed))
		}
	}
	if b.Archiving != "" {
		tty.Of(w).Linef("WAL archiving fails: %s", b.Archiving)
	}
	if b.Run != nil {
		tty.Of(w).Linef("A backup is under way since %s, asked for by %s.", render.Time(b.Run.At), b.Run.By)
	}
	if b.Last != nil && !b.Last.Succeeded() {
		tty.Of(w).Linef("The last one failed at %s: %s", render.Time(b.Last.Ended), view.EndingText(b.Last.Ending))
	}
	if t := b.Tested; t != nil && !t.Succeeded() {
		tty.Of(w).Linef("The last restore test failed at %s: %s", render.Time(t.Ended), t.Detail)
	} else if t != nil {
		tty.Of(w).Linef("The last restore test, at %s, passed in %s.", render.Time(t.Ended), t.Ended.Sub(t.At).Round(time.Second))
	}
	if len(b.Backups) > 0 {
		b.renderTable(w)
	}
}

func (b backupsOf) renderTable(w io.Writer) {
	var rows [][]string
	for _, k := range b.Backups {
		kind := "changes"
		if k.Full {
			kind = "full"
		}
		kind = cmp.Or(view.DescribeDefect(b.group, k.Backup), kind)
		if len(b.Repositories) > 1 {
			kind = fsm.Repository{ID: k.Repo}.Name() + ", " + kind
		}
		rows = append(rows, []string{k.Label, kind, render.Time(k.Ended), render.SizeText(k.Size), render.SizeText(k.Stored)})
	}
	render.Grid(w, "", backupHeader, rows, -1, "Data", "Stored")
}

func backupVerify(c *cli.Context, f *cmdutil.Factory) error {
	return onGroups(c, f, func(cl cmdutil.Client, st view.Status, groups []fsm.Group) error {
		wrong := false
		for _, g := range groups {
			n, ok := st.State.Primary(g.ID)
			if !ok {
				return fmt.Errorf("backup verify: group %d has no primary to verify its backups", g.ID)
			}
			problems, err := admin.VerifyBackups.Send(c.Context, cl, n, rpc.None{})
			if err != nil {
				return fmt.Errorf("backup verify: group %d: %w", g.ID, err)
			}
			for _, x := range problems {
				wrong = true
				fmt.Fprintf(f.Out, "group %d: %s\n", g.ID, x)
			}
			if len(problems) == 0 {
				if err := f.Done("group %d: all backups and the WAL between them are intact", g.ID); err != nil {
					return err
				}
			}
		}
		if wrong {
			return cmdutil.ErrReported
		}
		return nil
	})
}
