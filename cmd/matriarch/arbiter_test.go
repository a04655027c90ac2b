package main

import (
	"slices"
	"strings"
	"testing"

	"matriarch/fsm"
)

// arbitrated is a fake cluster with an arbiter.
func arbitrated() *fake {
	f := newFake()
	f.st.State.Nodes["third"] = fsm.Node{ID: "third", Name: "third", Group: fsm.NoGroup, Peer: "10.0.0.9:7400", Protocol: fsm.Protocol, Report: fsm.Report{State: "running"}}
	f.nodes["third"] = f.st
	return f
}

func TestArbiterIsShown(t *testing.T) {
	for args, want := range map[string]string{
		"list": "third", "status third": "Arbiter", "topology": "third  arbiter, ", "list -o json": `"role": "Arbiter"`,
	} {
		if got := invoke(t, arbitrated(), "", strings.Fields(args)...); got.code != 0 || !strings.Contains(got.out, want) {
			t.Errorf("%s: no %q in\n%s%s", args, want, got.out, got.err)
		}
	}
}

// What takes a PostgreSQL is refused with the reason.
func TestArbiterHasNoPostgreSQL(t *testing.T) {
	for _, args := range []string{"reinit third --yes", "restart --node third --yes", "switchover --group 1 --candidate third --yes", "failover --group 1 --candidate third --yes"} {
		f := arbitrated()
		if got := invoke(t, f, "", strings.Fields(args)...); got.code != 1 || !strings.Contains(got.err, "third is an arbiter") || len(f.got) > 0 {
			t.Errorf("%s: exit %d %s%s, asked %v", args, got.code, got.out, got.err, f.got)
		}
	}
}

func TestArbiterIsRemoved(t *testing.T) {
	f := arbitrated()
	got := invoke(t, f, "", "remove", "third", "--yes")
	if got.code != 0 || !slices.ContainsFunc(f.got, func(r fsm.Command) bool { return is[fsm.NodeRemove](r) && r.(fsm.NodeRemove).Node == "third" }) || len(f.got) != 1 {
		t.Errorf("%+v, asked %v", got, f.got)
	}
}

func TestJoinAsArbiterTakesNoServersFlags(t *testing.T) {
	for _, flag := range ofServers {
		got := invoke(t, newFake(), "", "join", "10.0.0.1:7400", "--token", "x", "--arbiter", "--"+flag+"=1")
		if got.code != 2 || !strings.Contains(got.err, "--"+flag+" is for a node with a PostgreSQL") {
			t.Errorf("%s: %+v", flag, got)
		}
	}
}
