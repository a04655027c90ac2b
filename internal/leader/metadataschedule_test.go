package leader

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
)

func TestMetadataSchedule(t *testing.T) {
	databases := []string{"a", "b", "c"}
	var schedule metadataSchedule
	inputs, reports := metadataInputs{}, map[string]citus.Report{}
	// runRound returns the databases that are checked. They are in sync unless reports has an entry.
	runRound := func(prepared ...plan.Prepared) (checked string) {
		schedule.update(inputs)
		schedule.advance(databases, prepared)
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
	reports["a"], reports["b"] = citus.Report{}, citus.Report{Synced: true, AwaitsStandby: true}
	require.Equal(t, []string{"abc", "ab", "ab"}, []string{runRound(), runRound(), runRound()})
	clear(reports)
	require.Equal(t, []string{"abc", "a"}, []string{runRound(), runRound()})
	require.Equal(t, "bc", runRound(plan.Prepared{Database: "c", GID: "citus_0_1_2_3"}, plan.Prepared{Database: "a"}))
	inputs.authinfo = "password=new"
	require.Equal(t, "abc", runRound())
}
