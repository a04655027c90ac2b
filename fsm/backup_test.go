package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// backupsEnabled builds a group with a backup tool and the primary a, which is open to clients.
var backupsEnabled = seq(opened,
	SettingsPut{Settings: with(goldenSettings(), func(s *Settings) { s.Backups.Tool = PgBackRest })})

func TestBackupCommands(t *testing.T) {
	begin := BackupBegin{Group: 0, ID: "k", By: UserAuthor("me")}
	for _, tc := range []struct {
		name   string
		first  []Command
		cmd    Command
		refuse string
	}{
		{"begin", backupsEnabled, begin, ""},
		{"no backup tool", opened, begin, "config set backup=pgbackrest"},
		{
			"another backup is in progress",
			seq(backupsEnabled, begin),
			BackupBegin{Group: 0, ID: "l"},
			"requested by me, has been in progress",
		},
		{"no primary", seq(backupsEnabled, Expire{0, ep(1)}), begin, "no primary that accepts writes"},
		{"unknown group", backupsEnabled, BackupBegin{Group: 7, ID: "k"}, "group 7 does not exist"},
		{"end", seq(backupsEnabled, begin), BackupOver{Group: 0, ID: "k"}, ""},
		{
			"end of another backup",
			seq(backupsEnabled, begin),
			BackupOver{Group: 0, ID: "l"},
			"backup l is not in progress",
		},
		{
			"end twice",
			seq(backupsEnabled, begin, BackupOver{Group: 0, ID: "k"}),
			BackupOver{Group: 0, ID: "k"},
			"not in progress",
		},
		{"end in an unknown group", backupsEnabled, BackupOver{Group: 7, ID: "k"}, "not in progress"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := applyAll(t, NewState(), tc.first...)
			_, res := applyAll(t, s, tc.cmd)
			if res.OK != (tc.refuse == "") ||
				!strings.Contains(res.Reason, tc.refuse) {
				t.Errorf("%+v, want %q", res, tc.refuse)
			}
		})
	}
}

func backupAt(label string, at LSN) Backup {
	return Backup{Label: label, Start: at, Ended: testTime.Add(time.Duration(at) * time.Minute)}
}

func joinLabels(all []Backup) string {
	var out []string
	for _, b := range all {
		out = append(out, b.Label)
	}
	return strings.Join(out, " ")
}

func TestBackupCatalogIsBounded(t *testing.T) {
	var many []Backup
	for i := range 2 * maxBackups {
		many = append(many, backupAt("x", LSN(i)))
	}
	s, _ := applyAll(t, NewState(), seq(backupsEnabled, BackupBegin{Group: 0, ID: "k", By: UserAuthor("me")},
		BackupOver{Group: 0, ID: "k", Catalog: many})...)
	g := s.Groups[0]
	if len(g.Backups.Catalog) != maxBackups || g.Backups.Catalog[maxBackups-1].Start != many[2*maxBackups-1].Start {
		t.Errorf("%d backups are listed", len(g.Backups.Catalog))
	}
	h := s.History[0][len(s.History[0])-1]
	require.Nil(t, g.Backups.Run)
	require.NotNil(t, g.Backups.Last)
	require.Equal(t, EventBackupEnded, h.Kind, h)
	require.True(t, h.Ending.Succeeded(), h)
}

// reportArchived returns a report in which node a has archived all transactions up to the given time.
func reportArchived(to time.Time) Command {
	return Tick{map[NodeID]Report{"a": {Archived: Archived{Timeline: 2, LSN: 16, To: to}}}}
}

func TestRepositoryName(t *testing.T) {
	s := NewState()
	s.Cluster.ID = "67bcb861-9583-4ea9-8261-2af034c39cf6"
	for name, want := range map[string]string{
		"": "matriarch-67bcb861-0 matriarch-67bcb861-1 matriarch-67bcb861-2", "shop-%g": "shop-0 shop-1 shop-2",
		"main": "main main-1 main-2", "pg1,pg2": "pg1 pg2 pg2-2", "main,w%g": "main w1 w2", "a,b,c,d": "a b c",
	} {
		s.Cluster.Settings.Backups.Name = name
		if got := s.RepositoryName(0) + " " + s.RepositoryName(1) + " " + s.RepositoryName(2); got != want {
			t.Errorf("%q: %s, want %s", name, got, want)
		}
	}
}

func TestCopyCannotUseAnyNameOfItsSource(t *testing.T) {
	origin := Origin{Source: &Source{Name: "shop-%g", Parts: map[GroupID]SourcePart{0: {}, 1: {}}}}
	for name, isRefused := range map[string]bool{
		"shop-%g": true, "shop-0": true, "copy,shop-1": true, "shop": true, "copy-%g": false, "": false,
	} {
		if err := origin.CheckBackupName(Backups{Name: name}); (err != nil) != isRefused {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestBackupInterrupted(t *testing.T) {
	for want, between := range map[bool]Command{true: Expire{0, ep(1)}, false: Tick{}} {
		s, _ := applyAll(t, NewState(),
			seq(backedUp, BackupBegin{ID: "c"}, between, BackupOver{ID: "c", Failed: Quote("connection lost")})...)
		if last := s.Groups[0].Backups.Last; last.Interrupted() != want {
			t.Errorf("after %s: %+v", between.Kind(), last)
		}
	}
}
