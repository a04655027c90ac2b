package render

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"matriarch/internal/proxy"
	"matriarch/internal/tty"
)

// Proxy prints the counters and the servers of each of a node's listeners.
func Proxy(w io.Writer, listeners []proxy.ListenerStats) {
	for _, l := range listeners {
		tty.Of(w).Linef("  proxy %s at %s: %s", l.Kind, l.Addr, strings.Join(proxyCounts(l), ", "))
		for _, s := range l.Servers {
			draining := ""
			if s.Draining {
				draining = ", takes no new ones"
			}
			tty.Of(w).Linef("    to %s at %s: %d sessions%s", s.Name, s.Addr, s.Sessions, draining)
		}
	}
}

// proxyCounts formats a listener's counters, and omits the rare ones that are zero.
func proxyCounts(l proxy.ListenerStats) []string {
	out := []string{
		fmt.Sprintf("%d sessions", l.Active), fmt.Sprintf("%d waiting", l.Waiting),
		fmt.Sprintf("%d accepted", l.Accepted),
	}
	for _, reason := range slices.Sorted(maps.Keys(l.Refused)) {
		out = append(out, fmt.Sprintf("%d refused (%s)", l.Refused[reason], reason))
	}
	for _, x := range []struct {
		n    uint64
		what string
	}{{l.Cancels, "cancel requests"}, {l.Deposed, "ended with their server's role"}} {
		if x.n > 0 {
			out = append(out, fmt.Sprintf("%d %s", x.n, x.what))
		}
	}
	return out
}
