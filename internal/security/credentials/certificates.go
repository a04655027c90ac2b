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
	for _, id := range s.NodeIDs() {
		if report, err := certificates.Inspect.Send(ctx, c, s.Nodes[id], req); err != nil {
			unanswered = append(unanswered, err)
		} else {
			reports[id] = report
		}
	}
	return reports, unanswered
}
