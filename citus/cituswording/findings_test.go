package cituswording

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"matriarch/citus/plan"
)

func TestEveryCodeHasASentence(t *testing.T) {
	source, err := os.ReadFile("../../citus/plan/finding.go")
	if err != nil {
		t.Fatal(err)
	}
	codes := regexp.MustCompile(`FindingCode = "(\w+)"(?: +// (.*))?`).FindAllStringSubmatch(string(source), -1)
	if len(codes) != len(sentences) {
		t.Errorf("%d codes and %d sentences", len(codes), len(sentences))
	}
	for _, m := range codes {
		code := plan.FindingCode(m[1])
		if sentences[code] == "" {
			t.Errorf("%s has no sentence", code)
		}
		if undeclared := "$" + strconv.Itoa(strings.Count(m[2], ",")+2); strings.Contains(sentences[code], undeclared) {
			t.Errorf("%s uses the undeclared argument %s", code, undeclared)
		}
		if got := Describe(code.With()); strings.Contains(got, "$") {
			t.Errorf("%s without arguments: %s", code, got)
		}
	}
}

func TestDescribe(t *testing.T) {
	at := plan.Addr{Host: "h", Port: 5432}
	was := plan.Row{NodeID: 1, Role: "primary", Cluster: "x"}
	row := plan.Row{NodeID: 1, Role: "primary", Cluster: "default", Active: true, Synced: true}
	for _, c := range []struct {
		finding plan.Finding
		want    string
	}{
		{plan.Finding{}, ""},
		{plan.FindingCode("future").With(1), "future 1"},
		{plan.ReadFailed.With("$1 $holder"), "$1 $holder"},
		{plan.InDatabase("app", []plan.Finding{plan.AddNode{Group: 2, Addr: at}.Difference()})[0], "app: group 2 has " +
			"no row in pg_dist_node; expected h:5432"},
		{plan.UpdateRow{NodeID: 3, To: at}.Difference(), "pg_dist_node row 3 points to none on group 0; expected " +
			"h:5432"},
		{plan.CopyRow{Row: plan.Row{NodeID: 3, Addr: at}}.Difference(), "pg_dist_node row 3 at h:5432 is missing on " +
			"the coordinator"},
		{
			plan.FixRow{Was: was, Row: row}.Difference(),
			"pg_dist_node row 1 has wrong attributes: inactive and unsynced primary of group 0 in cluster x; " +
				"expected active primary of group 0 in cluster default",
		},
		{
			plan.Finding{
				Code: plan.RowsLocked, Holder: plan.LockHolder{Database: "app", Node: at, GID: "xa", User: "u"},
			},
			"pg_dist_node is locked in database app of group 0 at h:5432: prepared transaction 'xa', user u, 0s old: " +
				"run ROLLBACK PREPARED 'xa' or COMMIT PREPARED 'xa' on that server",
		},
		{plan.PoolsFail.With("a: down\nb: down"), "Citus cannot connect through the connection pool of a: down, nor " +
			"of b: down"},
		{
			plan.MemberIsClone.With(9, "standby", 1, "h", 5432),
			"pg_dist_node row 9 registers standby, a member of group 1, as a Citus clone: do not promote it; " +
				"run SELECT citus_remove_clone_node('h', 5432) on the coordinator",
		},
		{
			plan.MemberHasShards.With(9, "standby", 1, 3),
			"pg_dist_node row 9 registers standby, a member of group 1, as the primary of group 3, so standby may " +
				"have the only copy of shards: keep its data, and see 'matriarch runbook citus-metadata'",
		},
		{
			plan.ForeignClone.With(9, at, 3, "h", 5432),
			"pg_dist_node row 9 at h:5432 belongs to group 3, which is not part of this cluster: it is a Citus " +
				"clone; remove it with citus_remove_clone_node('h', 5432)",
		},
		{
			plan.RowAwaitsPrimaries.With(3, "2"),
			"group 3 is not in pg_dist_node yet: Citus can add a group only while every registered group has a " +
				"primary (groups without a primary: 2)",
		},
	} {
		if got := Describe(c.finding); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.finding.Code, got, c.want)
		}
	}
}

func TestDescribeFailures(t *testing.T) {
	problems := plan.InDatabase("app", []plan.Finding{plan.NoPrimary.With(1)})
	const line = "database app: group 1 has no primary"
	for err, want := range map[string]string{"": line, "timeout": "timeout\n" + line} {
		if got := DescribeFailures(err, problems); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
