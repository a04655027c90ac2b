package render

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/internal/proxy"
	"matriarch/internal/util/tty"
)

// Proxy prints the connection counters and the backend servers of each listener of a node's client proxy.
func Proxy(w tty.Stream, listeners []proxy.ListenerStats) {
	for _, l := range listeners {
		w.Linef("  proxy %s at %s: %s", l.Kind, l.Addr, strings.Join(formatProxyCounters(l), ", "))
		if l.RefusalReason != "" {
			w.Linef("    refuses all connections: %s", l.RefusalReason)
		}
		if l.PassThroughReason != "" {
			w.Linef("    new sessions cannot move: %s", l.PassThroughReason)
		}
		for _, s := range l.Servers {
			draining := ""
			if s.Draining {
				draining = ", accepts no new sessions"
			}
			w.Linef("    to %s at %s: %d sessions%s", s.Name, s.Addr, s.Sessions, draining)
		}
	}
}

// formatProxyCounters formats the connection counters of a proxy listener. It omits the counters of rare events while
// they are zero.
func formatProxyCounters(l proxy.ListenerStats) []string {
	out := []string{fmt.Sprintf("%d sessions, %d waiting, %d accepted", l.Active, l.Waiting, l.Accepted)}
	for _, reason := range slices.Sorted(maps.Keys(l.Refused)) {
		out = append(out, fmt.Sprintf("%d refused (%s)", l.Refused[reason], reason))
	}
	if l.Cancels > 0 {
		out = append(out, fmt.Sprintf("%d cancel requests", l.Cancels))
	}
	if l.RoleLost > 0 {
		out = append(out, fmt.Sprintf("%d terminated because their server changed its role", l.RoleLost))
	}
	return out
}
