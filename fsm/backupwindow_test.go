package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLongCatalogKeepsItsOldestFullBackups(t *testing.T) {
	all := make([]Backup, 300)
	for i := range all {
		all[i] = Backup{Start: LSN(i), Full: i%168 == 0}
	}
	require.Equal(t, all[200:], limitCatalog(all, 0))
	require.Equal(t, append([]Backup{all[0], all[168]}, all[200:]...), limitCatalog(all, maxBackups))
}

func TestFindShortWindow(t *testing.T) {
	now := time.Date(2027, 1, 31, 0, 0, 0, 0, time.UTC)
	for name, tc := range map[string]struct {
		firstDays, backupDays time.Duration
		damaged               []string
		isShort               bool
	}{
		"a young repository":           {3, 3, nil, false},
		"a whole window":               {30, 8, nil, false},
		"an old backup has vanished":   {30, 2, nil, true},
		"the oldest backup is damaged": {3, 3, []string{"old"}, true},
	} {
		s := State{Groups: map[GroupID]Group{0: {SystemID: "1", Backups: GroupBackups{
			FirstEnded: now.Add(-tc.firstDays * day), Repositories: []Repository{{Damaged: tc.damaged}},
			Catalog: []Backup{
				{Label: "old", Full: true, Ended: now.Add(-tc.backupDays * day)},
				{Label: "new", Full: true, Ended: now.Add(-day)},
			},
		}}}}
		_, isShort := s.FindShortWindow(now)
		require.Equal(t, tc.isShort, isShort, name)
	}
}
