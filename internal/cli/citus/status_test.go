package citus

import (
	"errors"
	"strings"
	"testing"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/citusops"
	"matriarch/test/harness/clitest"
	"matriarch/transport/rpc"
)

// sampleRows returns the rows of pg_dist_node that every node has in a healthy cluster.
func sampleRows() []citus.NodeRow {
	return []citus.NodeRow{
		{
			NodeID: 1, Group: 0, Role: "primary", Addr: "10.0.0.1:5432", Cluster: "default", Active: true,
			HasMetadata: true, Synced: true,
		},
		{
			NodeID: 2, Group: 1, Role: "primary", Addr: "10.0.0.5:5432", Cluster: "default", Active: true,
			HasMetadata: true, Synced: true, TakesShards: true,
		},
		{
			NodeID: 3, Group: 1, Role: "secondary", Addr: "10.0.0.4:5432", Cluster: "default", Active: true,
			TakesShards: true,
		},
	}
}

func databaseStatus() citus.DatabaseStatus {
	return citus.DatabaseStatus{
		Database: "app",
		Wanted: []citus.WantedRow{
			{Group: 0, Role: "primary", Addr: "10.0.0.1:5432", Cluster: "default"},
			{Group: 1, Role: "primary", Addr: "10.0.0.5:5432", Cluster: "default"},
			{Group: 1, Role: "secondary", Addr: "10.0.0.4:5432", Cluster: "default"},
		},
		Nodes: []citus.NodeStatus{
			{Group: 0, Addr: "10.0.0.1:5432", Extension: "13.2-1", Rows: sampleRows()},
			{Group: 1, Addr: "10.0.0.5:5432", Extension: "13.2-1", Rows: sampleRows()},
		},
	}
}

func statusAnswers(d ...citus.DatabaseStatus) []citusops.Answer {
	var out []citusops.Answer
	for _, x := range d {
		out = append(out, citusops.Answer{Database: x.Database, Status: &x})
	}
	return out
}

// brokenStatus returns a status with every kind of difference that the command shows.
func brokenStatus() citus.DatabaseStatus {
	d := databaseStatus()
	d.Wanted = append(d.Wanted, citus.WantedRow{Group: 2, Role: "primary", Addr: "10.0.0.6:5432"},
		citus.WantedRow{Group: 1, Role: "secondary", Addr: "10.0.0.7:5432", Keep: true})
	have := d.Nodes[0].Rows
	have[1].Synced, have[1].Active, have[2].Cluster, have[1].Pool = false, false, "reports", "port='6432'"
	d.Nodes[0].Rows = append(have, citus.NodeRow{
		NodeID: 9, Group: 7, Role: "primary", Addr: "10.0.0.9:5432", Active: true, HasMetadata: true, Synced: true,
	})
	other := d.Nodes[1].Rows
	other[0].Addr = "10.0.0.2:5432"
	refused := plan.ReadFailed.With(errors.New("connection refused"))
	d.Nodes = append(d.Nodes, citus.NodeStatus{Group: 2, Addr: "10.0.0.6:5432", Error: refused})
	d.Differences = []plan.Finding{plan.CopyAddressWrong.With(1, 1, plan.Addr{Host: "10.0.0.2", Port: 5432},
		coded.AsExpected(plan.Addr{Host: "10.0.0.1", Port: 5432}))}
	d.Problems = []plan.Finding{plan.ForeignPrimary.With(9, plan.Addr{Host: "10.0.0.9", Port: 5432}, 7, "10.0.0.9",
		5432)}
	return d
}

func TestCitusStatus(t *testing.T) {
	for name, c := range map[string]struct {
		d    citus.DatabaseStatus
		args string
		code int
	}{
		"citus-status":       {databaseStatus(), "citus status", 0},
		"citus-status-yaml":  {databaseStatus(), "citus status -o yaml", 0},
		"citus-status-wrong": {brokenStatus(), "citus status --check", 1},
	} {
		f := clitest.NewFake()
		f.OnCitus = func(to fsm.NodeID, call string, r citusops.Request) ([]citusops.Answer, error) {
			if to != rpc.Nearest.ID || call != citusops.ReadStatus.Name {
				t.Errorf("unexpected request to %s: %+v", to, r)
			}
			return statusAnswers(c.d), nil
		}
		got := clitest.Invoke(t, f, "", strings.Fields(c.args)...)
		if got.Code != c.code || got.Err != "" {
			t.Errorf("%s: exit code %d, stderr %q", name, got.Code, got.Err)
		}
		clitest.Golden(t, name, got.Out)
	}
}

func TestCitusStatusReportsEachFactOnce(t *testing.T) {
	d := databaseStatus()
	d.Nodes[0].Rows[1].Synced = false
	d.Waits = []plan.Finding{plan.SyncPending.With(1)}
	d.Nodes = append(d.Nodes, citus.NodeStatus{Group: 2, Addr: "none", Error: plan.NoPrimary.With(2)})
	f := clitest.NewFake()
	f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
		return statusAnswers(d), nil
	}
	got := clitest.Invoke(t, f, "", "citus", "status").Out
	if strings.Count(got, "has not synced") != 1 || !strings.Contains(got, "! group 2 has no primary\n") {
		t.Error(got)
	}
}

func TestCitusStatusShowsTheLeadersError(t *testing.T) {
	d := brokenStatus()
	f := clitest.NewFake()
	f.Leader.Metadata.Rows = []citus.Report{{Database: d.Database, Error: "invalid role OID: 25531"}}
	f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
		return statusAnswers(d), nil
	}
	if got := clitest.Invoke(t, f, "", "citus", "status").Out; !strings.Contains(got, "invalid role OID: 25531") {
		t.Error(got)
	}
}
