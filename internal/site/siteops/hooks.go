package siteops

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/site"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// These are the keys of the hooks that run on a new primary, and on a primary that becomes a standby.
var (
	promotionHooks = []string{"hooks.pre_promote", "hooks.on_role_change", "hooks.patroni.on_role_change"}
	demotionHooks  = []string{
		"hooks.before_stop", "hooks.patroni.on_stop", "hooks.on_role_change", "hooks.patroni.on_role_change",
	}
)

// DescribeSwitchoverHooks returns lines that name the hooks which a site switchover runs. They cover every candidate,
// because each new primary is chosen only at its switchover.
func DescribeSwitchoverHooks(ctx context.Context, r *ops.Runner, st view.Status, to fsm.Site) string {
	var primaries, candidates []fsm.Node
	for _, g := range listGroupsToMove(st.State, to) {
		if primary, isOpen := st.State.Primary(g.ID); isOpen {
			primaries = append(primaries, primary)
		}
		candidates = append(candidates, listCandidates(st, g, to)...)
	}
	return describeHooks(ctx, r, "demotion", primaries, demotionHooks) +
		describeHooks(ctx, r, "promotion", candidates, promotionHooks)
}

// DescribeFailoverHooks returns lines that name the hooks which a site failover runs on its candidates.
func DescribeFailoverHooks(ctx context.Context, r *ops.Runner, candidates []fsm.Node) string {
	return describeHooks(ctx, r, "promotion", candidates, promotionHooks)
}

// CheckNoHooks returns a refusal if a node of the standby site has a hook that could move production's clients during a
// drill, or if a candidate does not answer. Every node counts, because any of them may be promoted later.
func CheckNoHooks(ctx context.Context, r *ops.Runner, s *fsm.State, candidates []fsm.Node) error {
	nodes := slices.DeleteFunc(s.StandbyNodes(), fsm.Node.IsArbiter)
	answers := listHooks(ctx, r, nodes)
	var names []string
	for _, n := range nodes {
		keys, hasAnswered := answers[n.ID]
		isCandidate := slices.ContainsFunc(candidates, func(c fsm.Node) bool { return c.ID == n.ID })
		// The fence_command never runs for the other site.
		hasHooks := slices.ContainsFunc(keys, func(key string) bool { return key != "hooks.fence_command" })
		if hasHooks || isCandidate && !hasAnswered {
			names = append(names, n.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return ops.Refusef("a site failover would run the hooks of %s, which could move production's clients:"+
		"\nHINT: if the active site is lost, add --run-hooks; for a drill, first remove the hooks from these nodes",
		message.ListAll(names))
}

// listHooks returns the keys of the hooks of each node that answers.
func listHooks(ctx context.Context, r *ops.Runner, nodes []fsm.Node) map[fsm.NodeID][]string {
	answers, _ := site.AskAll(nodes, func(n fsm.Node) ([]string, error) {
		return site.ListHooks.Send(ctx, r.Client, n, rpc.None{})
	})
	return answers
}

// describeHooks asks the nodes which of the given hooks they have. Nodes with the same answer share a line.
func describeHooks(ctx context.Context, r *ops.Runner, occasion string, nodes []fsm.Node, keys []string) (text string) {
	answers := listHooks(ctx, r, nodes)
	namesByHooks := map[string][]string{}
	for _, n := range nodes {
		configured, hasAnswered := answers[n.ID]
		due := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !slices.Contains(configured, key) })
		if !hasAnswered {
			due = []string{"unknown (no answer)"}
		}
		if hooks := strings.Join(due, ", "); hooks != "" {
			namesByHooks[hooks] = append(namesByHooks[hooks], n.Name)
		}
	}
	for _, hooks := range slices.Sorted(maps.Keys(namesByHooks)) {
		slices.Sort(namesByHooks[hooks])
		text += fmt.Sprintf("Hooks at a %s of %s: %s.\n", occasion, strings.Join(namesByHooks[hooks], ", "), hooks)
	}
	return text
}
