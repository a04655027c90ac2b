package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// withInventory builds a group with the backup "a" in repository 1.
var withInventory = seq(backupsEnabled, BackupBegin{ID: "k"}, BackupOver{
	ID: "k", Repositories: []Repository{{ID: 1}}, Made: []string{"a"},
	Catalog: []Backup{{Label: "a", Repo: 1, Full: true}},
})

func TestFirstRestoreTestIsPreempted(t *testing.T) {
	first := seq(withInventory, RestoreTestBegin{ID: "first", Repo: 1, First: true})
	for _, cmd := range []Command{BackupBegin{ID: "l"}, RestoreTestBegin{ID: "requested"}} {
		s, _ := applyAll(t, NewState(), first...)
		if s.Groups[0].Backups.RunningTest == nil {
			t.Fatal("the first test has not begun")
		}
		s, res := applyAll(t, s, cmd)
		if test := s.Groups[0].Backups.RunningTest; !res.OK || test != nil && test.First {
			t.Errorf("%s: %+v, running test: %+v", cmd.Kind(), res, test)
		}
	}
}

func TestResultOfFirstRestoreTest(t *testing.T) {
	for name, tc := range map[string]struct {
		over           RestoreTestOver
		passed, failed bool
	}{
		"passed":      {RestoreTestOver{}, true, false},
		"failed":      {RestoreTestOver{Failed: Quote("why")}, false, true},
		"no room":     {RestoreTestOver{Failed: Quote("why"), NoRoom: true}, false, false},
		"interrupted": {RestoreTestOver{Failed: Quote("why"), Interrupted: true}, false, false},
	} {
		tc.over.ID = "t"
		s, _ := applyAll(t, NewState(), seq(withInventory, RestoreTestBegin{ID: "t", First: true}, tc.over)...)
		b := s.Groups[0].Backups
		repo := b.Repository(1)
		require.NotEqual(t, tc.passed, repo.TestPassedAt.IsZero(), "%s: %+v", name, repo)
		require.Equal(t, tc.passed, repo.NextTest.IsZero(), name)
		require.Equal(t, tc.failed, b.LastTest != nil && !b.LastTest.Reason.IsZero(), "%s: %+v", name, b.LastTest)
	}
}

// A passed restore test counts for a repository for as long as that repository exists.
func TestPassedTestIsForgottenWithRepository(t *testing.T) {
	s, _ := applyAll(t, NewState(), seq(withInventory, RestoreTestBegin{ID: "t"}, RestoreTestOver{ID: "t"})...)
	repo, replacement := []Repository{{ID: 1}}, []Backup{{Label: "b", Repo: 1}}
	for name, tc := range map[string]struct {
		found  Inventory
		passed bool
	}{
		"retention replaced the backup": {
			Inventory{Repositories: repo, Backups: replacement, Expired: []string{"a"}}, true,
		},
		"the mount is missing":        {Inventory{Repositories: []Repository{{ID: 1, Unavailable: "why"}}}, true},
		"another repository is there": {Inventory{Repositories: repo, Backups: replacement}, false},
	} {
		got := s.Groups[0].WithInventory(tc.found, testTime).Backups
		if got.Repository(1).TestPassedAt.IsZero() == tc.passed || len(got.Catalog) != 1 {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestInventoryWithoutBackups(t *testing.T) {
	inv := Inventory{Backups: []Backup{
		{Label: "a", Repo: 1, Full: true},
		{Label: "b", Repo: 2, Full: true},
		{Label: "c", Repo: 1},
		{Label: "d", Repo: 2},
		{Label: "e", Repo: 1, Full: true},
		{Label: "f", Repo: 1},
	}}
	for expired, want := range map[string]string{"a": "b d e f", "b": "a c e f", "c": "a b d e f"} {
		if got := joinLabels(inv.WithoutBackups([]string{expired}).Backups); got != want {
			t.Errorf("without %s: %q, want %q", expired, got, want)
		}
	}
}
