package decide

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
)

// backupHistory holds a cluster whose backups expire, and the same cluster with all backups that were ever taken.
type backupHistory struct {
	pruned, whole *fsm.State
	now           time.Time
	end           fsm.LSN
}

func newBackupHistory(groups int, settings fsm.Settings) *backupHistory {
	h := &backupHistory{now: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC), end: 10}
	for _, s := range []**fsm.State{&h.pruned, &h.whole} {
		*s = &fsm.State{Cluster: fsm.Cluster{Settings: settings}, Groups: map[fsm.GroupID]fsm.Group{}}
		for id := range fsm.GroupID(groups) {
			(*s).Groups[id] = fsm.Group{
				ID: id, SystemID: "1", Grants: []fsm.Grant{{Epoch: ep(1), Timeline: 1}},
				Backups: fsm.GroupBackups{Repositories: []fsm.Repository{{ID: 1}}},
			}
		}
	}
	return h
}

func (h *backupHistory) change(id fsm.GroupID, apply func(*fsm.Group)) {
	for _, s := range []*fsm.State{h.pruned, h.whole} {
		g := s.Groups[id]
		apply(&g)
		s.Groups[id] = g
	}
}

// takeBackup adds a backup, and expires backups as a tool does: each with the incremental backups that follow it.
func (h *backupHistory) takeBackup(id fsm.GroupID, b fsm.Backup) {
	b.Label, b.Repo, b.Start, b.Stop, b.Ended = fmt.Sprint(h.end), 1, h.end, h.end+1, h.now
	b.Timeline = h.whole.Groups[id].LastPromotion().Timeline
	b.Full = b.Full || !CanAddIncremental(h.pruned.Groups[id], 1)
	h.change(id, func(g *fsm.Group) { g.Backups.Catalog = append(g.Backups.Catalog, b) })
	g, isExpired := h.pruned.Groups[id], false
	plan := PlanExpiry(g, 1, h.pruned.Cluster.Settings.Backups.Keep, h.pruned.WindowStart(h.now))
	g.Backups.Catalog = slices.DeleteFunc(g.Backups.Catalog, func(b fsm.Backup) bool {
		isExpired = slices.Contains(plan.Labels, b.Label) || isExpired && !b.Full
		return isExpired
	})
	h.pruned.Groups[id] = g
}

// canRestore reports whether every group has a backup for a target time. It uses a restore's own rules.
func canRestore(s *fsm.State, target time.Time) bool {
	if s.NeedsCommonRestorePoint() {
		point, _ := s.PointBefore(target)
		target = point.From
	}
	return !slices.ContainsFunc(s.ActiveGroups(), func(id fsm.GroupID) bool {
		_, ok := s.Groups[id].BackupFor(s.Groups[id].UsableBackups(), target)
		return !ok
	})
}

func TestExpiryNeverShortensTheWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		settings, groups := fsm.DefaultSettings(), rapid.IntRange(1, 3).Draw(t, "groups")
		settings.Citus, settings.Backups.Keep = true, rapid.IntRange(1, 3).Draw(t, "keep")
		h := newBackupHistory(groups, settings)
		for range 100 {
			h.now, h.end = h.now.Add(time.Duration(rapid.IntRange(1, 48).Draw(t, "hours"))*time.Hour), h.end+10
			id := fsm.GroupID(rapid.IntRange(0, groups-1).Draw(t, "group"))
			event := rapid.SampledFrom([]string{"full", "incremental", "point", "bad pages", "failover", "gap"})
			switch event.Draw(t, "event") {
			case "full":
				h.takeBackup(id, fsm.Backup{Full: true})
			case "incremental":
				h.takeBackup(id, fsm.Backup{})
			case "bad pages":
				h.takeBackup(id, fsm.Backup{Failed: "wrong checksums"})
			case "point":
				run := fsm.RestorePointRun{From: h.now, To: h.now, Every: time.Minute}
				h.whole.ScheduledPoints = append(h.whole.ScheduledPoints, run)
				h.pruned.ScheduledPoints = h.whole.ScheduledPoints
			case "failover": // The new timeline abandons a backup from the last step.
				h.change(id, func(g *fsm.Group) {
					last := g.LastPromotion()
					g.Grants = append(g.Grants, fsm.Grant{
						Epoch: ep(uint64(len(g.Grants) + 1)), Timeline: last.Timeline + 1, Parent: last.Timeline,
						Fork: h.end - 10,
					})
				})
			case "gap":
				h.change(id, func(g *fsm.Group) { g.Backups.Gaps = []fsm.WALGap{{Repo: 1, End: h.end}} })
			}
			for age := time.Duration(0); age <= settings.Backups.Window(); age += 6 * time.Hour {
				target := h.now.Add(-age)
				require.Equal(t, canRestore(h.whole, target), canRestore(h.pruned, target), "%s ago", age)
			}
		}
	})
}

func TestOnlyBackupsBeforeTheWindowExpire(t *testing.T) {
	h := newBackupHistory(1, fsm.DefaultSettings())
	for range 30 {
		h.now, h.end = h.now.Add(24*time.Hour), h.end+10
		h.takeBackup(0, fsm.Backup{Full: true})
	}
	require.Len(t, h.pruned.Groups[0].Backups.Catalog, 8)
}
