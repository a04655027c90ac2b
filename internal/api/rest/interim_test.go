package rest

import (
	"slices"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/takeover"
	"matriarch/internal/view"
)

func TestPassesInInterim(t *testing.T) {
	const synchronous = " /read-only /read-only-sync /read-only-synchronous"
	for _, c := range []struct {
		role          takeover.Role
		noLoadBalance bool
		passing       string
	}{
		{
			takeover.Role{IsPrimary: true},
			true,
			"/ /primary /master /leader /read-write /read-only-quorum" + synchronous,
		},
		{takeover.Role{IsSynchronous: true}, false, "/replica /sync /synchronous" + synchronous},
		{takeover.Role{IsInQuorum: true}, false, "/replica /read-only /quorum /read-only-quorum"},
		{takeover.Role{IsSynchronous: true}, true, ""},
		{takeover.Role{}, false, "/replica /read-only /async /asynchronous"},
	} {
		nodes := map[fsm.NodeID]fsm.Node{"a": {Tags: fsm.Tags{NoLoadBalance: c.noLoadBalance}}}
		for path := range healthChecks {
			want := slices.Contains(strings.Fields(c.passing+" /health /liveness /readiness"), path)
			if passesInInterim(path, c.role, view.Status{Node: "a", State: &fsm.State{Nodes: nodes}}) != want {
				t.Errorf("%+v: %s is %t", c, path, !want)
			}
		}
	}
}
