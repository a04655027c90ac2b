package consensus

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// TestArbiterCannotRenewLeaseUnlessItLeads checks that a node without a leader ignores an arbiter's false answer.
func TestArbiterCannotRenewLeaseUnlessItLeads(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		const addr = "arbiter:7400"
		key, csr, errKey := pki.NewKeyAndCSR()
		cert, errCert := h.ca.SignArbiterCSR(csr, "arbiter", "arbiter", time.Now())
		identity, errIdentity := transport.NewNodeTLS(cert, key, h.ca.CertPEM(), h.incarnation)
		mux, errListen := transport.Listen(h.network(addr), addr, transport.ServerConfig{Identity: identity})
		require.NoError(t, errors.Join(errKey, errCert, errIdentity, errListen))
		defer mux.Close()
		rpc := transport.NewRPCServer(nil)
		defer rpc.Close()
		lie := func(context.Context, transport.Peer, lease.Keepalive) (lease.KeepaliveAnswer, error) {
			return lease.KeepaliveAnswer{Held: true}, nil
		}
		transport.Register(rpc, "keepalive", lie)
		go rpc.Serve(mux.Listener(transport.KindRPC))

		p := h.open("a", "a:7400")
		p.book.addSeeds(&fsm.State{Nodes: map[fsm.NodeID]fsm.Node{"arbiter": {Peer: addr}}})
		p.run()
		answer, err := p.Keepalive(t.Context(), lease.Keepalive{Node: "a"})
		require.ErrorIs(t, err, transport.ErrArbiter, answer)
	})
}

func TestUnknownOutcomeIsStatedOnce(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := new(Node).retry(ctx, func(context.Context) error {
		return fromWire(toWire(fmt.Errorf("%w: %w", ErrUnknownOutcome, context.DeadlineExceeded)))
	})
	require.ErrorIs(t, err, ErrUnknownOutcome)
	require.Equal(t, 1, strings.Count(err.Error(), "outcome unknown"), err)
}
