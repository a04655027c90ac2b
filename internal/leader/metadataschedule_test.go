package leader

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/fsm"
)

func TestMetadataSchedule(t *testing.T) {
	databases := []string{"a", "b", "c"}
	var schedule metadataSchedule
	inputs, reports := metadataInputs{}, map[string]citus.Report{}
	// runRound returns the databases that are checked. They are in sync unless reports has an entry.
	runRound := func() (checked string) {
		schedule.update(inputs)
		schedule.advance(databases)
		for _, database := range databases {
			if _, isSettled := schedule.settled[database]; isSettled {
				continue
			}
			report, hasReport := reports[database]
			report.Database, report.Synced = database, report.Synced || !hasReport
			schedule.record(report)
			checked += database
		}
		return checked
	}
	require.Equal(t, []string{"abc", "c", "a", "b"}, []string{runRound(), runRound(), runRound(), runRound()})

	inputs.want.PoolPort = 6432
	reports["a"], reports["b"] = citus.Report{}, citus.Report{Synced: true, NeedsRecheck: true}
	require.Equal(t, []string{"abc", "ab", "ab"}, []string{runRound(), runRound(), runRound()})
	clear(reports)
	require.Equal(t, []string{"abc", "a"}, []string{runRound(), runRound()})
	reports["b"] = citus.Report{Synced: true, UndecidedIn: []string{"c"}, IsUndecidedRecent: true}
	require.Equal(t, "bc", runRound(), "a prepared transaction")
	require.True(t, schedule.isUrgent)
	reports["b"], reports["c"] = citus.Report{Synced: true}, citus.Report{}
	require.Equal(t, []string{"c", "abc"}, []string{runRound(), runRound()}, "a new fault")
	require.False(t, schedule.isUrgent)
	inputs.authinfo = "password=new"
	require.Equal(t, "abc", runRound())
}

func TestPostponedDatabasesComeFirst(t *testing.T) {
	schedule := metadataSchedule{postponed: []string{"c", "a"}}
	require.Equal(t, []string{"c", "a", "b"}, schedule.order([]string{"a", "b", "c"}))
	require.Equal(t, []string{"a", "b"}, schedule.order([]string{"a", "b"}))
}

func TestMetadataRestsUntilAnEntryIsApplied(t *testing.T) {
	s, now := fsm.NewState(), time.Now()
	s.Cluster.Settings.Databases = []string{"app", "web"}
	m := metadataSchedule{settled: map[string]citus.Report{"app": {}, "web": {}}}
	countRounds := func(d time.Duration) (rounds int) {
		for range d / metadataInterval {
			now = now.Add(metadataInterval)
			if !m.isAtRest(s, now) {
				rounds++
			}
		}
		return rounds
	}
	require.Equal(t, 2, countRounds(time.Minute))
	s.Index++
	require.Equal(t, roundsAfterEntry+2, countRounds(20*time.Second))
	delete(m.settled, "web")
	require.Equal(t, 40, countRounds(time.Minute))
}
