package backup

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/util/message"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

// groupBackups is the result of backup list for one group.
type groupBackups struct {
	Group           fsm.GroupID           `json:"group"`
	From            time.Time             `json:"recoverable_from,omitzero"`
	To              time.Time             `json:"recoverable_to,omitzero"`
	WindowStart     time.Time             `json:"window_start,omitzero"`
	Backups         []listedBackup        `json:"backups"`
	Run             *fsm.BackupRun        `json:"in_progress,omitempty"`
	Progress        string                `json:"progress,omitempty"`
	Last            *fsm.BackupResult     `json:"last,omitempty"`
	LastTest        *fsm.RestoreTest      `json:"restore_test,omitempty"`
	PastRestores    []fsm.PastRestore     `json:"past_restores,omitempty"`
	ScheduledPoints []fsm.RestorePointRun `json:"restore_points,omitempty"`
	NamedPoints     []fsm.RestorePoint    `json:"named_restore_points,omitempty"`
	Gaps            []fsm.WALGap          `json:"missing_wal,omitempty"`
	ArchiveError    string                `json:"archive_error,omitempty"`

	Repositories []fsm.Repository `json:"repositories,omitempty"`

	group fsm.Group
	label fsm.GroupLabel
	// needsPoint is true if the group has a usable backup, but can be restored only to a restore point that all Citus
	// groups share.
	needsPoint bool
}

// listedBackup is a backup with the reason why it is not usable, if there is one.
type listedBackup struct {
	fsm.Backup

	Defect fsm.BackupDefect `json:"defect,omitempty"`
}

func requireBackupsOn(s *fsm.State) error {
	if s.Cluster.Settings.Backups.Tool == "" {
		return message.Errorf("backups are off:" +
			"\nHINT: choose a backup tool, for example with 'matriarch config set backup=pgbackrest'")
	}
	return nil
}

func listBackups(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	groups, err := selectGroups(c, st)
	if err != nil {
		return err
	}
	if err := requireBackupsOn(st.State); err != nil {
		return err
	}
	out := []groupBackups{}
	for _, g := range groups {
		b := groupBackups{
			Group: g.ID, Run: g.Backups.Run, Last: g.Backups.Last, LastTest: g.Backups.LastTest,
			PastRestores: g.PastRestores, Gaps: g.Backups.Gaps,
			ArchiveError: st.State.Nodes[g.Lease.Holder].Report.ArchiveError(), Repositories: g.Backups.Repositories,
			ScheduledPoints: st.State.ScheduledPoints, NamedPoints: st.State.NamedPoints, group: g,
			label: st.State.Label(g.ID), WindowStart: st.State.WindowStart(st.At),
		}
		for _, k := range g.Backups.Catalog {
			b.Backups = append(b.Backups, listedBackup{k, g.CheckBackup(k)})
		}
		if b.Run != nil {
			own, _ := f.Ops.FetchStatus(c.Context, st.State.Nodes[b.Run.Node]) // The list is useful without it.
			b.Progress = cmp.Or(own.Progress, progress.Stats{Activity: own.Backup}).String()
		}
		b.From, b.To = st.State.RecoverableRange(g)
		b.needsPoint = st.State.NeedsCommonRestorePoint() && len(g.UsableBackups()) > 0
		out = append(out, b)
	}
	return f.Print(out, func(w tty.Stream) {
		for _, b := range out {
			b.render(w)
		}
		w.Linef("Matriarch retains %s.", wording.Retention(st.State.Cluster.Settings.Backups))
		if earliest, ok := findEarliestPointTime(st.State, out); ok {
			renderPoints(w, st.State, earliest)
		}
		w.PlainItem("Note: ", view.DescribeFormerBackups(st.State))
		if st.RestorePointError != "" {
			w.Linef("The last scheduled restore point was skipped: %s", st.RestorePointError)
		}
	})
}

// findEarliestPointTime returns the time from which restore points are usable for the listed groups. It returns false
// if no point is usable, because a group has no backup.
func findEarliestPointTime(s *fsm.State, listed []groupBackups) (earliest time.Time, ok bool) {
	earliest = s.LastRetirement()
	for _, id := range s.ActiveGroups() {
		isListed := slices.ContainsFunc(listed, func(b groupBackups) bool { return b.Group == id })
		switch ended, _ := s.Groups[id].RecoverableRange(); {
		case !isListed && !s.NeedsCommonRestorePoint():
		case ended.IsZero():
			return earliest, false
		case ended.After(earliest):
			earliest = ended
		}
	}
	return earliest, true
}

var backupHeader = []string{"Backup", "Kind", "Ended", "Data", "Stored"}

func (b groupBackups) render(w tty.Stream) {
	isUnavailable := func(r fsm.Repository) bool { return r.Unavailable != "" }
	switch {
	case b.group.Retired:
		w.Linef("Group %d cannot be restored: it is retired.", b.Group)
	case b.needsPoint && b.From.IsZero():
		w.Linef("Group %d cannot be restored yet: no restore point follows a backup of every group.", b.Group)
	case b.needsPoint:
		w.Linef("Group %d can be restored to the restore points from %s to %s.", b.Group,
			render.Time(b.From), render.Time(b.To))
	case b.From.IsZero() && len(b.Gaps) > 0:
		w.Linef("%s cannot be restored to the present: it has no backup from after the missing WAL.", b.label.Title())
	case b.From.IsZero() && slices.ContainsFunc(b.Repositories, isUnavailable):
		w.Linef("%s cannot be restored while its repository cannot be read.", b.label.Title())
	case b.From.IsZero() && len(b.Backups) > 0:
		w.Linef("%s cannot be restored: it has no usable backup.", b.label.Title())
	case b.From.IsZero():
		w.Linef("%s cannot be restored: it has no backup.", b.label.Title())
	case b.To.Before(b.From):
		w.Linef("%s can be restored only to the end of its WAL archive: use --to latest.", b.label.Title())
	default:
		w.Linef("%s can be restored to any time from %s to %s.", b.label.Title(), render.Time(b.From),
			render.Time(b.To))
		if b.group.IsOpen() && b.ArchiveError == "" {
			w.Linef("That is its last archived commit. While its primary runs, later targets work too.")
		}
	}
	for _, r := range b.Repositories {
		if !r.IsUsable() {
			w.Linef("Problem: %s", wording.RepositoryProblem(r))
		}
	}
	for _, h := range b.Gaps {
		fmt.Fprintf(w, "%s: older backups can be restored only up to this gap.\n", wording.GapIn(b.group.Backups, h))
	}
	for _, p := range view.ListDiscardedPeriods(b.PastRestores, b.From) {
		w.Linef("Times between %s and %s cannot be restored: an earlier restore discarded that period.",
			render.Time(p.From), render.Time(p.To))
	}
	if b.ArchiveError != "" {
		w.Linef("WAL archiving is failing: %s", b.ArchiveError)
	}
	if b.Run != nil {
		w.Linef("A backup has been in progress since %s, requested by %s.",
			render.Time(b.Run.At), b.Run.By.String())
		w.PlainItem("Progress: ", b.Progress)
	}
	if b.Last != nil && !b.Last.Succeeded() {
		w.Linef("The last backup failed at %s: %s", render.Time(b.Last.Ended), view.EndingText(b.Last.Ending))
	}
	if t := b.LastTest; t != nil && !t.Succeeded() {
		w.Linef("The last restore test failed at %s: %s", render.Time(t.Ended), t.Reason.String())
	} else if t != nil {
		w.Linef("The last restore test, at %s, passed in %s.", render.Time(t.Ended),
			fsm.FormatDuration(t.Ended.Sub(t.At).Round(time.Second)))
	}
	if len(b.Backups) > 0 {
		b.renderTable(w)
	}
}

func (b groupBackups) renderTable(w tty.Stream) {
	var rows [][]string
	for _, k := range b.Backups {
		kind := "incremental"
		if k.Full {
			kind = "full"
		}
		kind = cmp.Or(view.DescribeDefect(b.group, k.Backup), kind)
		if len(b.Repositories) > 1 {
			kind = wording.RepositoryName(k.Repo) + ", " + kind
		}
		rows = append(rows, []string{
			k.Label, kind, render.Time(k.Ended), progress.Size(k.Size), progress.Size(k.StoredSize),
		})
	}
	render.Grid(w, backupHeader, rows, "Data", "Stored")
}

// renderPoints prints the restore points that were created on schedule or by an operator. The argument earliest is the
// oldest time to which the backups can be restored, and older points are omitted.
func renderPoints(w tty.Stream, s *fsm.State, earliest time.Time) {
	if s.NeedsCommonRestorePoint() {
		fmt.Fprintln(w, "All groups are restored together, and only to a restore point:")
		runs := s.PointsAfter(earliest)
		const shown = 5
		if len(runs) == 0 {
			fmt.Fprintln(w, "  no scheduled restore point exists yet (setting restore_point_every)")
		} else if more := len(runs) - shown; more > 0 {
			w.Linef("  from %s to %s, with gaps", render.Time(runs[0].From), render.Time(runs[more-1].To))
			runs = runs[more:]
		}
		for _, r := range runs {
			w.Linef("  every %s from %s to %s", fsm.FormatDuration(r.Every), render.Time(r.From), render.Time(r.To))
		}
	}
	for _, p := range s.NamedPoints {
		if !p.From.Before(earliest) {
			w.Linef("Restore point %s: %s", p.Name, render.Time(p.At))
		}
	}
}
