package siteops

import (
	"context"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/site"
	"matriarch/internal/util/message"
	"matriarch/transport/rpc"
)

// CheckNoSubscriptions returns a refusal if a candidate of a site failover has enabled subscriptions. They use the
// same slots as production's, and a publisher sends each change only once. For a candidate whose PostgreSQL does not
// answer, as after a restart of the site, the check relies on what its primary has recorded.
func CheckNoSubscriptions(ctx context.Context, r *ops.Runner, s *fsm.State, candidates []fsm.Node) error {
	const hint = "\nHINT: add --run-subscriptions if the active site is lost, or if this site cannot reach the " +
		"publishers"
	answers, err := site.AskAll(candidates, func(n fsm.Node) (bool, error) {
		return site.HasSubscriptions.Send(ctx, r.Client, n, rpc.None{})
	})
	if err != nil && s.Cluster.ActiveProtocol < fsm.HostNeedsProtocol {
		return ops.Refusef("could not check for subscriptions: %v;"+hint, err)
	}
	isPublisher := func(need fsm.HostNeed) bool { return need.Kind == fsm.NeedPublisher }
	var names []string
	for _, n := range candidates {
		hasSubscriptions, hasAnswered := answers[n.ID]
		if hasSubscriptions || !hasAnswered && slices.ContainsFunc(s.Groups[n.Group].Host.Needs, isPublisher) {
			names = append(names, n.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return ops.Refusef("a site failover would start the subscriptions of %s, which could consume changes that "+
		"production has not received:"+hint, message.ListAll(names))
}
