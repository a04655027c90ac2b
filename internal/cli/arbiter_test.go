package cli

import (
	"slices"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/cli/clitest"
)

// arbitrated is a fake cluster with an arbiter.
func arbitrated() *clitest.Fake {
	f := clitest.NewFake()
	f.Leader.State.Nodes["third"] = fsm.Node{ID: "third", Name: "third", Group: fsm.NoGroup, Peer: "10.0.0.9:7400", Protocol: fsm.Protocol, Report: fsm.Report{State: "running"}}
	f.Nodes["third"] = f.Leader
	return f
}

func TestArbiterIsShown(t *testing.T) {
	for args, want := range map[string]string{
		"list": "third", "status third": "Arbiter", "topology": "third  arbiter, ", "list -o json": `"role": "Arbiter"`,
	} {
		if got := clitest.Invoke(t, arbitrated(), "", strings.Fields(args)...); got.Code != 0 || !strings.Contains(got.Out, want) {
			t.Errorf("%s: no %q in\n%s%s", args, want, got.Out, got.Err)
		}
	}
}

// What takes a PostgreSQL is refused with the reason.
func TestArbiterHasNoPostgreSQL(t *testing.T) {
	for _, args := range []string{"reinit third --yes", "restart --node third --yes", "switchover --group 1 --candidate third --yes", "failover --group 1 --candidate third --yes"} {
		f := arbitrated()
		if got := clitest.Invoke(t, f, "", strings.Fields(args)...); got.Code != 1 || !strings.Contains(got.Err, "third is an arbiter") || len(f.Submitted) > 0 {
			t.Errorf("%s: exit %d %s%s, asked %v", args, got.Code, got.Out, got.Err, f.Submitted)
		}
	}
}

func TestArbiterIsRemoved(t *testing.T) {
	f := arbitrated()
	got := clitest.Invoke(t, f, "", "remove", "third", "--yes")
	if got.Code != 0 || !slices.ContainsFunc(f.Submitted, func(r fsm.Command) bool { return clitest.Is[fsm.NodeRemove](r) && r.(fsm.NodeRemove).Node == "third" }) || len(f.Submitted) != 1 {
		t.Errorf("%+v, asked %v", got, f.Submitted)
	}
}
