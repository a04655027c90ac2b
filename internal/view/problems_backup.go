package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
)

const (
	maxBackupAge = 36 * time.Hour // as in the alert MatriarchNoBackup
)

// checkArchive adds the problems of a group's WAL archive: unusable repositories, missing segments, and timelines that
// another server has archived.
func (f *problemFinder) checkArchive(g fsm.Group) {
	for _, r := range g.Backups.Repositories {
		if !r.IsUsable() {
			p := f.addForGroup("repository-unusable", g.ID, "%s", wording.RepositoryProblem(r))
			if r.Unavailable != "" {
				p.Headline = wording.RepositoryName(r.ID) + " cannot be read"
			}
		}
	}
	for _, h := range g.Backups.Gaps {
		text := wording.GapIn(g.Backups, h)
		if slices.ContainsFunc(g.UsableBackupsIn(h.Repo), func(b fsm.Backup) bool { return b.Start >= h.End }) {
			f.addForGroup("old-archive-gap", g.ID, "%s: only older backups are affected, and a newer backup is usable",
				text)
		} else {
			f.addForGroup("archive-gap", g.ID, "%s", text).withDetail("recovery cannot continue past this gap")
		}
	}
	for _, tl := range g.Backups.Foreign {
		f.addForGroup("foreign-timeline", g.ID, "a server outside this cluster has written timeline %d to the "+
			"WAL archive", tl)
	}
}

// checkOwnPgBackRest reports the operator's pgBackRest jobs, which refuse a server whose archiving Matriarch manages.
// The next step gives the stanzas to Matriarch.
func (f *problemFinder) checkOwnPgBackRest() {
	stanzas := f.st.State.ListOwnStanzas()
	if len(stanzas) == 0 || f.st.State.Cluster.Settings.Backups.Tool != "" {
		return
	}
	var names []string
	for g := range slices.Max(slices.Collect(maps.Keys(stanzas))) + 1 {
		names = append(names, cmp.Or(stanzas[g], fmt.Sprint("STANZA", g)))
	}
	p := f.addForCluster("own-backups-fail", "your own pgBackRest jobs cannot take backups under Matriarch")
	p.Step.Command = "matriarch config set backup=pgbackrest backup_name=" + strings.Join(names, ",") +
		" backup_window=DAYSd"
}

func (f *problemFinder) checkBackups(g fsm.Group) {
	if f.st.State.Cluster.Settings.Backups.Tool == "" || g.SystemID == "" || g.Retired {
		return
	}
	if f.hasNoUsableData(g) && len(g.UsableBackups()) > 0 { // A new backup is impossible; the next step is a restore.
		return
	}
	var missing *Problem
	if have := g.UsableBackups(); len(have) == 0 {
		missing = f.addAboutGroup(problemNoBackup, g.ID, "has no backup that can be restored")
	} else if last := have[len(have)-1].Ended; f.st.At.Sub(last) > maxBackupAge {
		missing = f.addForGroup(problemNoBackup, g.ID, "the newest backup is %s old", Span(f.st.At.Sub(last)))
		missing.Since = last.Add(maxBackupAge)
	} else if repo, ok := repositoryWithoutBackup(g); ok {
		missing = f.addAboutGroup(problemNoBackup, g.ID, "has no usable backup in %s", wording.RepositoryName(repo.ID))
	}
	if missing != nil && !g.IsOpen() { // Only a primary can create a backup.
		missing.Step = NextStep{Advice: "bring a primary back first"}
	}
	if missing != nil && g.Backups.Run != nil {
		missing.Reaction = "creates a backup"
		missing.Step = NextStep{"to watch the progress", "matriarch backup list" + f.st.State.Label(g.ID).Flag()}
	}
	switch b := g.Backups.Last; {
	case b == nil || b.Succeeded():
	case b.ChecksumErrors:
		p := f.addForGroupOn("checksum-errors", g.ID, f.st.State.Name(b.Node), "the last backup failed")
		p.withDetail(b.Reason.String()).Since = b.Ended
	case !b.Interrupted():
		p := f.addForGroup("backup-failed", g.ID, "the last backup failed").withDetail(b.Reason.String())
		p.Since = b.Ended
		if b.Stored {
			p.Reaction = "starts the next backup at the time set in backup_at"
		}
	case g.Backups.Run == nil:
		p := f.addForGroup("backup-failed", g.ID, "a change or restart of the primary interrupted the last backup")
		p.Since, p.Reaction = b.Ended, "repeats the interrupted backup after a minute"
		p.Step = NextStep{"wait; to watch the progress", "matriarch backup list" + f.st.State.Label(g.ID).Flag()}
		if missing != nil {
			missing.Reaction, missing.Step = p.Reaction, p.Step
		}
	}
	if why := RestoreTestFailure(g.Backups); why != "" && g.Backups.LastTest != nil {
		p := f.addForGroup("restore-test-failed", g.ID, "the last restore test failed: %s", why)
		p.Since = g.Backups.LastTest.Ended
	}
	for _, b := range g.Backups.Catalog {
		if slices.Contains(g.Backups.Repository(b.Repo).Damaged, b.Label) {
			f.addForGroup("backup-damaged", g.ID, "files of backup %s are damaged", b.Label)
		}
	}
}

// checkWindow adds a problem if the restorable range is shorter than backup_window.
func (f *problemFinder) checkWindow() {
	s := f.st.State
	if from, isShort := s.FindShortWindow(f.st.At); isShort {
		f.addForCluster("backup-window-short", "a restore can go back only %s, although backup_window is %s",
			Span(f.st.At.Sub(from)), fsm.FormatDuration(s.Cluster.Settings.Backups.Window()))
	}
}

// repositoryWithoutBackup looks for a backup repository of the group that is readable but holds no usable backup. It
// reports whether it found one.
func repositoryWithoutBackup(g fsm.Group) (fsm.Repository, bool) {
	for _, r := range g.Backups.Repositories {
		if r.IsUsable() && len(g.UsableBackupsIn(r.ID)) == 0 {
			return r, true
		}
	}
	return fsm.Repository{}, false
}

// checkRestorePoints adds a problem if several scheduled cluster-wide restore points in a row were skipped. It measures
// the time since the last restore point. If there is none yet, it measures from the moment at which every group had a
// backup, because a restore point without backups would be useless.
func (f *problemFinder) checkRestorePoints() {
	s := f.st.State
	every := s.Cluster.Settings.Backups.PointEvery
	if f.st.RestorePointError == "" || every == 0 || !s.NeedsCommonRestorePoint() {
		return
	}
	p, found := s.PointBefore(f.st.At)
	since, effect := p.At, "newer commits cannot be restored"
	if !found {
		effect = "the cluster cannot be restored"
		for _, id := range s.ActiveGroups() {
			from, _ := s.Groups[id].RecoverableRange()
			if from.IsZero() {
				return
			}
			if from.After(since) {
				since = from
			}
		}
	}
	for _, g := range s.Groups { // A restore discards the newer points, and none can be created while it runs.
		if r := g.LastRestore; r != nil && r.Succeeded() && r.Ended.After(since) {
			since = r.Ended
		}
	}
	if age := f.st.At.Sub(since); age > fsm.MaxMissedPoints*every {
		p := f.addForCluster("no-restore-point", "no restore point for %s, so %s: %s", Span(age), effect,
			f.st.RestorePointError)
		p.Since = since
	}
}

// RestoreTestFailure says why the last restore test of any of the group's repositories failed. It returns "" if no such
// test failed.
func RestoreTestFailure(b fsm.GroupBackups) string {
	for _, r := range b.Repositories {
		if !r.TestFailure.IsZero() && len(b.Repositories) > 1 {
			return wording.RepositoryName(r.ID) + ": " + r.TestFailure.String()
		}
	}
	if b.LastTest != nil {
		return b.LastTest.Reason.String()
	}
	return ""
}
