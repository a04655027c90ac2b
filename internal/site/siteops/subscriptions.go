package siteops

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/site"
	"matriarch/internal/util/message"
	"matriarch/transport/rpc"
)

// CheckNoSubscriptions returns a refusal if a candidate of a site failover has enabled subscriptions, or does not
// answer. They use the same slots as production's, and a publisher sends each change only once.
func CheckNoSubscriptions(ctx context.Context, r *ops.Runner, candidates []fsm.Node) error {
	const hint = "\nHINT: add --run-subscriptions if the active site is lost, or if this site cannot reach the " +
		"publishers"
	answers, err := site.AskAll(candidates, func(n fsm.Node) (bool, error) {
		return site.HasSubscriptions.Send(ctx, r.Client, n, rpc.None{})
	})
	if err != nil {
		return ops.Refusef("could not check for subscriptions: %v;"+hint, err)
	}
	var names []string
	for _, n := range candidates {
		if answers[n.ID] {
			names = append(names, n.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return ops.Refusef("a site failover would start the subscriptions of %s, which could consume changes that "+
		"production has not received:"+hint, message.ListAll(names))
}
