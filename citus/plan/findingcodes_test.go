package plan

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFindingWithoutArgumentsHasASentence(t *testing.T) {
	for _, code := range findingTable.List() {
		if got := code.With().String(); strings.Contains(got, "%") {
			t.Errorf("%s without arguments: %s", code, got)
		}
	}
}

func TestArgumentsOfFindingsCannotBeSwapped(t *testing.T) {
	require.Empty(t, findingTable.ListAmbiguous())
}

func TestDescribe(t *testing.T) {
	at := Addr{Host: "h", Port: 5432}
	was := Row{NodeID: 1, Role: "primary", Cluster: "x"}
	row := Row{NodeID: 1, Role: "primary", Cluster: "default", Active: true, Synced: true}
	for _, c := range []struct {
		finding Finding
		want    string
	}{
		{Finding{}, ""},
		{Finding{Code: "future", Args: []string{"1"}}, "future 1"},
		{ReadFailed.With(errors.New("$1 $holder")), "$1 $holder"},
		{InDatabase("app", []Finding{AddNode{Group: 2, Addr: at}.Difference()})[0], "app: group 2 has " +
			"no row in pg_dist_node; expected h:5432"},
		{UpdateRow{NodeID: 3, To: at}.Difference(), "pg_dist_node row 3 points to none on group 0; expected " +
			"h:5432"},
		{CopyRow{Row: Row{NodeID: 3, Addr: at}}.Difference(), "pg_dist_node row 3 at h:5432 is missing on " +
			"the coordinator"},
		{
			FixRow{Was: was, Row: row}.Difference(),
			"pg_dist_node row 1 has wrong attributes: inactive and unsynced primary of group 0 in cluster x; " +
				"expected active primary of group 0 in cluster default",
		},
		{
			Finding{
				Code: RowsLocked, Holder: LockHolder{Database: "app", Node: at, GID: "xa", User: "u"},
			},
			"pg_dist_node is locked in database app of group 0 at h:5432: prepared transaction 'xa', user u, 0s old: " +
				"run ROLLBACK PREPARED 'xa' or COMMIT PREPARED 'xa' on that server",
		},
		{
			PoolsFail.With(errors.New("a: down\nb: down")),
			"Citus cannot connect through the connection pool of a: down, nor of b: down",
		},
		{
			MemberIsClone.With(9, "standby", 1, "h", 5432),
			"pg_dist_node row 9 registers standby, a member of group 1, as a Citus clone: do not promote it; " +
				"run SELECT citus_remove_clone_node('h', 5432) on the coordinator",
		},
		{
			MemberHasShards.With(9, "standby", 1, 3),
			"pg_dist_node row 9 registers standby, a member of group 1, as the primary of group 3, so standby may " +
				"have the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'",
		},
		{
			ForeignClone.With(9, at, 3, "h", 5432),
			"pg_dist_node row 9 at h:5432 belongs to group 3, which is not part of this cluster: it is a Citus " +
				"clone; remove it with citus_remove_clone_node('h', 5432)",
		},
		{
			RowAwaitsPrimaries.With(3, "2"),
			"group 3 is not in pg_dist_node yet: Citus can add a group only while every registered group has a " +
				"primary (groups without a primary: 2)",
		},
	} {
		if got := c.finding.String(); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.finding.Code, got, c.want)
		}
	}
}

func TestDescribeFailures(t *testing.T) {
	problems := InDatabase("app", []Finding{NoPrimary.With(1)})
	const line = "database app: group 1 has no primary"
	for err, want := range map[string]string{"": line, "timeout": "timeout\n" + line} {
		if got := DescribeFailures(err, problems); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	require.Equal(t, strings.Repeat(line+"\n", 10)+"and 490 more", DescribeFailures("", slices.Repeat(problems, 500)))
}
