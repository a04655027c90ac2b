package credentials

import (
	"context"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/security/certificates"
)

// FetchCertificates returns the certificates of each node that answers. The result unanswered lists the failed calls,
// and is nil if all nodes answered. If req.Renew is set, each node first renews its certificates.
func FetchCertificates(
	ctx context.Context, c ops.Client, s *fsm.State, req certificates.InspectRequest,
) (reports map[fsm.NodeID]certificates.Report, unanswered ops.NodeErrors) {
	reports = map[fsm.NodeID]certificates.Report{}
	// The arbiters come last, because a renewal copies the CA's certificate from a database node.
	for _, n := range append(s.Servers(), s.Members(fsm.NoGroup)...) {
		if report, err := certificates.Inspect.Send(ctx, c, n, req); err != nil {
			unanswered = append(unanswered, err)
		} else {
			reports[n.ID] = report
		}
	}
	return reports, unanswered
}
