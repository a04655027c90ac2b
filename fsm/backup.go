package fsm

import (
	"strconv"
	"strings"
	"time"
)

func init() {
	register(refuseBadText, BackupBegin{})
	register(sanitizeText, BackupOver{})
}

// RepositoryName returns a group's name in the backup repository (the stanza, in pgBackRest). The default name contains
// part of the cluster id, so a cluster that is created from another cluster's backups gets a different name.
func (s *State) RepositoryName(g GroupID) string { return expandBackupName(s.JoinRepositoryNames(), g) }

// JoinRepositoryNames returns the names of all groups in the repository, in the format of the setting backup_name.
func (s *State) JoinRepositoryNames() string {
	name := s.Cluster.Settings.Backups.Name
	if name == "" {
		id, _, _ := strings.Cut(s.Cluster.ID, "-")
		name = "matriarch-" + id + "-%g"
	}
	return s.Cluster.RepositoryPrefix + strings.ReplaceAll(name, ",", ","+s.Cluster.RepositoryPrefix)
}

// expandBackupName returns a group's name according to a value of the setting backup_name. That value lists the names
// of the groups in order, separated by commas, and %g stands for a group's number. A group beyond the list uses the
// last name, with its number appended if that name has no %g.
func expandBackupName(list string, g GroupID) string {
	names := strings.Split(list, ",")
	name := names[min(int(g), len(names)-1)]
	if int(g) >= len(names) && !strings.Contains(name, "%g") {
		name += "-%g"
	}
	return strings.ReplaceAll(name, "%g", strconv.Itoa(int(g)))
}

// isBackupName reports whether list is a valid value of the setting backup_name, in which no name is repeated.
func isBackupName(list string) bool {
	isUsed := map[string]bool{}
	for g := range strings.Count(list, ",") + 1 {
		name := expandBackupName(list, GroupID(g))
		if isUsed[name] || !repositoryName.MatchString(name) {
			return list == ""
		}
		isUsed[name] = true
	}
	return true
}

// ListOwnStanzas returns, for each group whose archive_command calls pgBackRest, the stanza that the command names.
// The stanza is empty if the command names none. Matriarch does not run these commands while it has a backup tool.
func (s *State) ListOwnStanzas() map[GroupID]string {
	stanzas := map[GroupID]string{}
	for _, n := range s.Servers() {
		for _, c := range n.Report.Conditions {
			if c.Is(OwnPgBackRest) {
				stanzas[n.Group] = c.Args[0]
			}
		}
	}
	return stanzas
}

// GroupBackups is the state of a group's base backups and restore tests.
type GroupBackups struct {
	Run     *BackupRun    `json:"run,omitempty"`     // Run is nil unless a backup is running.
	Last    *BackupResult `json:"last,omitempty"`    // Last is the result of the newest run.
	Catalog []Backup      `json:"catalog,omitempty"` // Catalog lists the stored backups, oldest first.
	// FirstEnded is when the first usable backup ended, even if that is gone.
	FirstEnded time.Time `json:"first_ended,omitzero"`

	RunningTest *RestoreTest `json:"running_test,omitempty"` // RunningTest is nil unless a test is running.
	LastTest    *RestoreTest `json:"last_test,omitempty"`    // LastTest is the newest completed test.

	Gaps    []WALGap   `json:"gaps,omitempty"`    // Gaps lists the gaps in the archive, oldest first.
	Foreign []Timeline `json:"foreign,omitempty"` // Foreign lists the timelines that other servers have archived.

	Repositories []Repository `json:"repositories,omitempty"` // The repositories are ordered by ID.
}

// BackupRun is a running backup. The primary takes the backup, and the backup ends when the primary loses its lease.
type BackupRun struct {
	ID    string    `json:"id"`
	Node  NodeID    `json:"node"`
	Epoch Epoch     `json:"epoch"`
	Full  bool      `json:"full,omitempty"`
	By    Author    `json:"by"`
	At    time.Time `json:"at"`
}

// BackupResult is how a backup ended.
type BackupResult struct {
	BackupRun

	Ended time.Time `json:"ended"`
	Ending

	// Stored means that the run added a backup to a repository, even if the run failed.
	Stored bool `json:"stored,omitempty"`
	// ChecksumErrors means that the run failed because pages on the node have wrong checksums.
	ChecksumErrors bool `json:"checksum_errors,omitempty"`
}

// Interrupted reports whether the backup was interrupted by a change of primary. It returns false for a nil result.
func (r *BackupResult) Interrupted() bool { return r != nil && r.Outcome == Interrupted }

// FoundDamageOn reports whether the backup found pages with checksum errors on the given node. It returns false for a
// nil result.
func (r *BackupResult) FoundDamageOn(id NodeID) bool {
	return r != nil && r.ChecksumErrors && r.Node == id
}

// Backup is a base backup in a repository.
type Backup struct {
	Label      string    `json:"label"`
	Full       bool      `json:"full,omitempty"` // A full backup depends on no other backup.
	Began      time.Time `json:"began"`
	Ended      time.Time `json:"ended"` // Ended is the earliest target of a restore from this backup.
	Start      LSN       `json:"start"`
	Stop       LSN       `json:"stop"`
	Timeline   Timeline  `json:"timeline"`
	Size       int64     `json:"size,omitempty"`   // Size is the size of the data in bytes.
	StoredSize int64     `json:"stored,omitempty"` // StoredSize is the size in the repository in bytes.
	Failed     string    `json:"failed,omitempty"` // Failed is the error that the tool reports for the backup.

	Repo int `json:"repo,omitempty"` // Repo is the Repository.ID of the repository that stores the backup.
}

// RecoverableRange returns the earliest and latest time to which a group can be restored. Both are zero if it has no
// usable backup.
func (g Group) RecoverableRange() (from, to time.Time) {
	if have := g.UsableBackups(); len(have) > 0 {
		return have[0].Ended, g.Archived.To
	}
	return from, to
}

// RecoverableRange returns the earliest and latest time to which a group can be restored. Both are zero if there is no
// such time. The groups of a Citus cluster can only be restored together, to a restore point that exists in all of
// them. Their range therefore begins at the first such point at which every group has a completed backup.
func (s *State) RecoverableRange(g Group) (from, to time.Time) {
	from, to = g.RecoverableRange()
	switch {
	case g.Retired || from.IsZero():
		return time.Time{}, time.Time{}
	case !s.NeedsCommonRestorePoint():
		return later(from, roundUpToSecond(s.LastRetirement())), to
	}
	from = s.firstUsablePoint(func(g Group) time.Time { ended, _ := g.RecoverableRange(); return ended })
	if from.IsZero() || to.Before(from) {
		to = from
	}
	return from, to
}

// resetBackupState clears all restore points and the backup state of every group. It is called when the backup tool or
// the repository name changes. The result of a running backup is then ignored.
func resetBackupState(e transition) {
	e.ScheduledPoints, e.NamedPoints = nil, nil
	clearSitePoints(e)
	for id, g := range e.Groups {
		g.Backups = GroupBackups{}
		e.Groups[id] = g
	}
}

// BackupBegin is the command that starts a backup on a group's primary.
type BackupBegin struct {
	Group GroupID `json:"group"`
	ID    string  `json:"id"`
	Full  bool    `json:"full,omitempty"`
	By    Author  `json:"by"`
}

// Kind implements Command.
func (BackupBegin) Kind() string { return "backup_begin" }

func (c BackupBegin) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	switch run := g.Backups.Run; {
	case !ok:
		return refuse("group %d does not exist", c.Group)
	case e.Cluster.Settings.Backups.Tool == "":
		return refuse("backups are off:" +
			"\nHINT: choose a backup tool, for example with 'matriarch config set backup=pgbackrest'")
	case run != nil:
		return refuse("a backup%s, requested by %s, has been in progress since %s", e.Label(c.Group).Of(), run.By,
			run.At.UTC().Format("15:04 UTC"))
	case !g.IsOpen():
		return refuse("cannot start a backup: %s has no primary that accepts writes", e.Label(c.Group))
	}
	g.Backups.Run = &BackupRun{ID: c.ID, Node: g.Lease.Holder, Epoch: g.Epoch, Full: c.Full, By: c.By, At: e.at}
	if t := g.Backups.RunningTest; t != nil && t.First { // The test is repeated after the backup.
		g.Backups.RunningTest = nil
	}
	return e.store(g)
}

// BackupOver is the command that records the result of a backup, and the contents of the repositories after the backup.
type BackupOver struct {
	Group   GroupID  `json:"group"`
	ID      string   `json:"id"`
	Failed  Reason   `json:"failed,omitzero"`
	Catalog []Backup `json:"catalog"` // Catalog lists the stored backups. It is nil if they are unknown.

	// The next four fields describe the repositories as in Inventory; Made is Inventory.Created. They are ignored if
	// Catalog is nil.
	Repositories []Repository `json:"repositories,omitempty"`
	Gaps         []WALGap     `json:"gaps,omitempty"`
	Made         []string     `json:"created,omitempty"`
	Expired      []string     `json:"expired,omitempty"`

	ChecksumErrors bool `json:"checksum_errors,omitempty"` // The backup failed because pages have wrong checksums.
	Interrupted    bool `json:"interrupted,omitempty"`     // The primary that took the backup has lost its lease.
}

// Kind implements Command.
func (BackupOver) Kind() string { return "backup_over" }

func (c BackupOver) apply(e transition) Result {
	g := e.Groups[c.Group]
	run := g.Backups.Run
	if run == nil || run.ID != c.ID {
		return refuse("%sbackup %s is not in progress", e.Label(c.Group).Prefix(), c.ID)
	}
	end := EndingOf(c.Failed)
	primaryLeft := g.Lease.Epoch != run.Epoch || g.Lease.Revoked || g.Op.IsIrreversible()
	// A change of primary looks like a failure to the backup tool, which sees only that its server has gone.
	if c.Interrupted || !c.Failed.IsZero() && !c.ChecksumErrors && primaryLeft {
		end = Ending{Outcome: Interrupted}
	}
	if c.Catalog != nil && (end.Succeeded() || len(c.Made) > 0 || g.Backups.HasInventory()) {
		g = recordInventory(e, g, Inventory{c.Repositories, c.Catalog, c.Gaps, c.Made, c.Expired})
	}
	g.Backups.Run, g.Backups.Last = nil, &BackupResult{
		BackupRun: *run, Ended: e.at, Ending: end, Stored: len(c.Made) > 0, ChecksumErrors: c.ChecksumErrors,
	}
	return e.store(g, Event{Kind: EventBackupEnded, Node: run.Node, By: run.By, Ending: end})
}
