package admin

import (
	"context"
	"fmt"

	"matriarch/fsm"
	"matriarch/internal/certificates"
	"matriarch/transport"
)

// CallCertificates asks a node to describe or renew its certificates. Unlike CallKeys, it carries no secrets.
const CallCertificates = "certificates"

// CertificatesRequest is the request of CallCertificates.
type CertificatesRequest struct {
	// Renew has the node issue its certificates again first. An arbiter also adopts the CAs that the others trust.
	Renew bool `json:"renew,omitempty"`
}

func registerCertificates(rpc *transport.RPCServer, src Source) {
	describe := func(ctx context.Context, _ transport.Peer, r CertificatesRequest) (certificates.Report, error) {
		report, err := src.Certificates(ctx, r)
		return report, refused(err)
	}
	transport.Register(rpc, CallCertificates, describe)
}

// Certificates returns the description of one node's certificates. The node may be an arbiter.
func (c *Client) Certificates(ctx context.Context, n fsm.Node, r CertificatesRequest) (certificates.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, keysTimeout)
	defer cancel()
	var report certificates.Report
	if err := c.call(ctx, c.addr(n), string(n.ID), CallCertificates, r, &report); err != nil {
		return report, fmt.Errorf("%s: %w", n.Name, err)
	}
	return report, nil
}
