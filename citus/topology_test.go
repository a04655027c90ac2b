package citus

import (
	"fmt"
	"strings"
	"testing"

	"matriarch/citus/plan"
	"matriarch/fsm"
)

func TestTopologyChecks(t *testing.T) {
	here := Worker{2, plan.Addr{Host: "w", Port: 5432}, "shards"}
	view := func(own, g fsm.GroupID, w Worker) Layout { return Layout{own, map[fsm.GroupID]Worker{g: w}} }
	coordinator := Topology{"shop": view(0, 3, here), "alone": {}}
	for want, worker := range map[string]Topology{
		"<nil>":                              {"shop": view(3, 3, here)},
		"not Citus group 3 in database shop": {"other": view(3, 3, here)},
		"this server is not Citus group 3":   {"shop": view(7, 3, here)},
		"is Citus node 5 at w:5432":          {"shop": view(3, 3, Worker{5, here.Addr, here.Shards})},
		"is Citus node 2 at staging:5432": {
			"shop": view(3, 3, Worker{2, plan.Addr{Host: "staging", Port: 5432}, here.Shards}),
		},
		"in database shop this server's shards": {"shop": view(3, 3, Worker{2, here.Addr, "older"})},
	} {
		if err := coordinator.CheckWorker(worker, 3); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("want %q: %v", want, err)
		}
	}
	for want, c := range map[string]Topology{
		"3 <nil>": {"a": {}, "b": view(3, 3, here)},
		"server is group 3 in database a and group 4": {"a": view(3, 3, here), "b": view(4, 4, here)},
		"w:5432 is group 3 in database a":             {"a": view(0, 3, here), "b": view(0, 4, here)},
	} {
		if got := fmt.Sprint(c.Group()); !strings.Contains(got, want) {
			t.Errorf("want %q: %s", want, got)
		}
	}
}
