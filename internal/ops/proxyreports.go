package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/proxy"
)

// ProxyReport lists the sessions of one node's proxy that cannot move to the next primary.
type ProxyReport struct {
	Node          string `json:"node"`
	MovesSessions bool   `json:"moves_sessions"`
	Error         string `json:"error,omitempty"` // why the sessions are unknown
	proxy.HoldResult
}

// FetchProxyReports asks all proxies of a group concurrently. It returns nil if none of them is in mode move.
func (r *Runner) FetchProxyReports(ctx context.Context, s *fsm.State, q proxy.SessionQuery) []ProxyReport {
	nodes := s.ProxiesTo(q.Group)
	if !slices.ContainsFunc(nodes, func(n fsm.Node) bool { return n.Proxy.MovesSessions }) {
		return nil
	}
	return queryNodes(nodes, func(n fsm.Node) ProxyReport { return r.fetchProxyReport(ctx, n, q) })
}

func (r *Runner) fetchProxyReport(ctx context.Context, n fsm.Node, q proxy.SessionQuery) ProxyReport {
	report := ProxyReport{Node: n.Name, MovesSessions: n.Proxy.MovesSessions}
	if !report.MovesSessions {
		return report
	}
	var err error
	report.HoldResult, err = proxy.ListUnmovable.Send(ctx, r.Client, n, q)
	if err != nil {
		report.Error = err.Error()
	}
	return report
}

// DescribeSessionsToEnd returns a line for each session that a switchover or restart of the group would end now. Every
// line begins with a newline.
func (r *Runner) DescribeSessionsToEnd(ctx context.Context, s *fsm.State, g fsm.GroupID) string {
	return DescribeUnmovableSessions("Would end", r.FetchProxyReports(ctx, s, proxy.SessionQuery{Group: g}))
}

// DescribeUnmovableSessions returns a labeled line for each reported session. Every line begins with a newline.
func DescribeUnmovableSessions(label string, reports []ProxyReport) string {
	var text []byte
	for _, r := range reports {
		switch {
		case !r.MovesSessions:
			text = fmt.Appendf(text, "\n%s: any session through %s, whose proxy is in mode pass", label, r.Node)
		case r.Error != "":
			text = fmt.Appendf(text, "\nNo report from the proxy of %s, so the outcome for its sessions is unknown: %s",
				r.Node,
				r.Error)
		}
		slices.SortFunc(r.Unmovable, func(a, b proxy.UnmovableSession) int { return cmp.Compare(a.PID, b.PID) })
		for _, u := range r.Unmovable {
			text = fmt.Appendf(text, "\n%s: process %d (user %q, database %q, from %s through %s): %s", label, u.PID,
				u.User, u.Database, u.Client, r.Node, u.Reason)
		}
		if r.Unlisted > 0 {
			text = fmt.Appendf(text, "\n%s: %d unnamed through %s, such as sessions that pass through", label,
				r.Unlisted,
				r.Node)
		}
	}
	return string(text)
}
