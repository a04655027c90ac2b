package rest

import (
	"slices"
	"strings"

	"matriarch/internal/takeover"
	"matriarch/internal/view"
)

// passesInInterim answers a health check while a server is handed over between Patroni and the agent. The agent has no
// observation then, so the query parameter lag is ignored.
func passesInInterim(path string, role takeover.Role, st view.Status) bool {
	passing := "/health /liveness /readiness"
	switch node, _ := st.OwnNode(); {
	case role.IsPrimary:
		passing += " / /primary /master /read-write /leader /read-only /read-only-sync /read-only-synchronous" +
			" /read-only-quorum"
	case st.State.EffectiveTags(node).NoLoadBalance:
	case role.IsSynchronous:
		passing += " /replica /read-only /sync /synchronous /read-only-sync /read-only-synchronous"
	case role.IsInQuorum:
		passing += " /replica /read-only /quorum /read-only-quorum"
	default:
		passing += " /replica /read-only /async /asynchronous"
	}
	return slices.Contains(strings.Fields(passing), path)
}
