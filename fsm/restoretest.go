package fsm

import (
	"slices"
	"time"
)

func init() {
	register(refuseBadText, RestoreTestBegin{})
	register(sanitizeText, RestoreTestOver{})
}

// RestoreTest is a running or completed restore test. The test restores a group's newest backup and all later WAL into
// a separate directory, checks the result, and removes the directory.
type RestoreTest struct {
	ID    string    `json:"id"`
	Node  NodeID    `json:"node"` // Node runs the test. It is a streaming standby if there is one.
	By    Author    `json:"by"`
	At    time.Time `json:"at"`
	Ended time.Time `json:"ended,omitzero"` // Ended is zero while the test runs.
	Ending

	Repo  int   `json:"repo,omitempty"`  // Repo is the Repository.ID of the repository under test.
	Epoch Epoch `json:"epoch,omitzero"`  // Epoch is the group's epoch when the test began.
	First bool  `json:"first,omitempty"` // First marks the automatic test of a repository's first backup.

	Backup string `json:"backup,omitempty"` // Backup is the label of the backup under test.
}

// RestoreTestBegin is the command that starts a restore test on a member of a group.
type RestoreTestBegin struct {
	Group GroupID `json:"group"`
	ID    string  `json:"id"`
	By    Author  `json:"by"`

	// Repo is the Repository.ID to test. With 0, the repository whose last passed test is oldest is tested.
	Repo int `json:"repo,omitempty"`
	// First marks the automatic test after the first backup in a repository. A backup, a restore or another test
	// cancels such a test.
	First bool `json:"first,omitempty"`
}

// Kind implements Command.
func (RestoreTestBegin) Kind() string { return "restore_test_begin" }

func (c RestoreTestBegin) apply(e transition) Result {
	g, ok := e.Groups[c.Group]
	backup, hasBackup := g.BackupToTest(c.Repo)
	switch run := g.Backups.RunningTest; {
	case !ok:
		return refuse("group %d does not exist", c.Group)
	case run != nil && (c.First || !run.First):
		return refuse("a restore test%s, requested by %s, has been in progress since %s", e.Label(c.Group).Of(), run.By,
			run.At.UTC().Format("15:04 UTC"))
	case g.Restore != nil:
		return refuse("cannot start a restore test: %s is being restored", e.Label(c.Group))
	case !g.IsOpen():
		return refuse("cannot start a restore test: %s has no primary that accepts writes", e.Label(c.Group))
	case c.First && g.Backups.Run != nil:
		return refuse("cannot start a restore test: a backup%s is in progress", e.Label(c.Group).Of())
	case !hasBackup && len(g.Backups.Catalog) > 0:
		return refuse("%s has no usable backup to test;\nHINT: 'matriarch backup list' shows why", e.Label(c.Group))
	case !hasBackup:
		return refuse("%s has no backup to test;\nHINT: create one with 'matriarch backup create'", e.Label(c.Group))
	}
	node := g.Lease.Holder
	for _, n := range slices.Backward(e.Members(c.Group)) {
		if n.ID != g.Lease.Holder && n.Report.State == StateStreaming && !e.IsPassive(n) {
			node = n.ID
			break
		}
	}
	g.Backups.RunningTest = &RestoreTest{
		ID: c.ID, Node: node, By: c.By, At: e.at,
		Repo: backup.Repo, Backup: backup.Label, Epoch: g.Epoch, First: c.First,
	}
	return e.store(g)
}

// RestoreTestOver is the command that records the result of a restore test.
type RestoreTestOver struct {
	Group  GroupID `json:"group"`
	ID     string  `json:"id"`
	Failed Reason  `json:"failed,omitzero"` // Failed is the error. It is empty if the test passed.

	// Interrupted means that the test's node stopped. NoRoom means that the node's disk is too small for the restored
	// data. In both cases a repository's automatic first test records no result, and is retried later.
	Interrupted bool `json:"interrupted,omitempty"`
	NoRoom      bool `json:"no_room,omitempty"`
}

// Kind implements Command.
func (RestoreTestOver) Kind() string { return "restore_test_over" }

func (c RestoreTestOver) apply(e transition) Result {
	g := e.Groups[c.Group]
	run := g.Backups.RunningTest
	if run == nil || run.ID != c.ID {
		return refuse("%srestore test %s is not in progress", e.Label(c.Group).Prefix(), c.ID)
	}
	interrupted := !c.Failed.IsZero() && (c.Interrupted || g.Epoch != run.Epoch)
	postponed := run.First && (interrupted || c.NoRoom)
	g.Backups.RunningTest, g.Backups.Repositories = nil, slices.Clone(g.Backups.Repositories)
	for i := range g.Backups.Repositories {
		r := &g.Backups.Repositories[i]
		if r.ID != run.Repo {
			continue
		}
		if !postponed {
			r.TestFailure = c.Failed
		}
		switch {
		case c.Failed.IsZero():
			r.TestPassedAt = e.at
			r.Unrestorable = false
			r.FailedBackups = g.failedBackupsAfterPass(*run)
		case interrupted:
			r.NextTest = e.at.Add(retestAfterInterruption)
		case c.NoRoom:
			r.NextTest = e.at.Add(retestAfterFailure)
		default:
			r.NextTest, r.Unrestorable = e.at.Add(retestAfterFailure), true
			if !slices.Contains(r.FailedBackups, run.Backup) {
				r.FailedBackups = append(g.listedFailedBackups(r.ID), run.Backup)
			}
		}
	}
	event := Event{
		Kind: EventRestoreTestPostponed, Node: run.Node, By: run.By, Repo: run.Repo,
		Ending: EndingOf(c.Failed), Duration: e.at.Sub(run.At),
	}
	if !postponed {
		tested := *run
		tested.Ended, tested.Ending = e.at, event.Ending
		g.Backups.LastTest, event.Kind = &tested, EventRestoreTestEnded
	}
	return e.store(g, event)
}

// BackupToTest returns the backup for the next restore test: the newest backup in the repository that is usable, or
// whose only defect is a failed restore test. If repo is 0, it chooses the repository whose last passed test is oldest.
// ok is false if there is no such backup.
func (g Group) BackupToTest(repo int) (backup Backup, ok bool) {
	for _, b := range g.Backups.Catalog {
		if defect := g.CheckBackup(b); defect != BackupUsable && defect != BackupTestFailed {
			continue
		}
		passedAt := g.Backups.Repository(b.Repo).TestPassedAt
		provedEarlier := passedAt.Before(g.Backups.Repository(backup.Repo).TestPassedAt)
		if b.Repo == repo || repo == 0 && (!ok || b.Repo == backup.Repo || provedEarlier) {
			backup, ok = b, true
		}
	}
	return backup, ok
}

// These are the delays before the first restore test of a repository is tried again.
const (
	retestAfterInterruption = time.Minute
	retestAfterFailure      = 24 * time.Hour
)

// listedFailedBackups returns the labels of the backups in a repository that have failed a restore test and still
// exist. The caller may modify the result.
func (g Group) listedFailedBackups(repo int) []string {
	labels := slices.Clone(g.Backups.Repository(repo).FailedBackups)
	return slices.DeleteFunc(labels, func(label string) bool { return !hasLabel(g.Backups.Catalog, label) })
}

// failedBackupsAfterPass returns the labels of the backups that still count as failed after the given restore test has
// passed. A passed test clears the failure only of the tested backup and of the backups that it depends on.
func (g Group) failedBackupsAfterPass(test RestoreTest) (labels []string) {
	proved := backupChain(g.Backups.Catalog, Backup{Repo: test.Repo, Label: test.Backup})
	for _, label := range g.listedFailedBackups(test.Repo) {
		if !hasLabel(proved, label) {
			labels = append(labels, label)
		}
	}
	return labels
}
