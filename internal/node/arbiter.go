package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/admin"
	"matriarch/internal/agent"
	"matriarch/internal/authz"
	"matriarch/internal/certificates"
	"matriarch/internal/peer"
	"matriarch/internal/view"
	"matriarch/rpc"
	"matriarch/transport"
)

// wireArbiter makes a node that only votes: without PostgreSQL, sentinel and proxies, and without the cluster's secrets.
func (n *node) wireArbiter() error {
	err := account.Own(func() error {
		_, err := os.Stat(n.dir.CAKeyFile())
		return err
	})
	if err == nil {
		return fmt.Errorf("node.arbiter: this host has the cluster's secrets (%s), which an arbiter must not have: remove node.arbiter from the configuration, or 'matriarch remove' the node, empty %s and join with --arbiter", n.dir.CAKeyFile(), n.dir)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("look for the cluster's secrets, which an arbiter must not have: %w", err)
	}
	n.arbiter = &agent.Arbiter{Self: n.id.NodeID, Log: n.log, Alive: n.service.alive}
	if err := errors.Join(n.openAPI(arbiter{source{n}}), n.network()); err != nil {
		return err
	}
	n.arbiter.Control = control{n.consensus}
	n.certs = certificates.New(certificates.Config{
		Dir: n.dir, Self: n.id, TLS: n.tls, Life: n.cfg.Certificates.Lifetime, Issue: n.askIssue, Log: n.log,
	})
	for _, use := range certificates.Uses(false) {
		n.metrics.Certificate(use, func() time.Time { return n.certs.Expires(use) })
	}
	n.commonServices(arbiter{source{n}})
	n.router.RefuseUnhandled()
	return nil
}

// commonServices are those that arbiters have, too.
func (n *node) commonServices(s admin.Node) {
	r := n.router
	peer.WasRemoved.HandleFrom(r, n.tellRemoved)
	peer.Identify.HandleFrom(r, n.identify)
	admin.Support.Handle(r, rpc.NoRequest(n.support))
	admin.Page.HandleFrom(r, n.invite)
	admin.Reload.Handle(r, rpc.NoAnswer(n.reload))
	admin.Certificates.Handle(r, source{n}.Certificates)
	admin.TransferLeader.Handle(r, func(_ context.Context, to fsm.NodeID) (fsm.NodeID, error) {
		return n.consensus.TransferLeader(to)
	})
	admin.Serve(r, s)
}

func (n *node) runArbiter(ctx context.Context, g *errgroup.Group) error {
	g.Go(func() error {
		defer n.endServing()
		return n.consensus.Run(ctx)
	})
	g.Go(func() error { return n.arbiter.Run(ctx) })
	return ignoreCanceled(g.Wait())
}

// arbiter is an arbiter as the command line and the HTTP API see it: it refuses what is about a PostgreSQL.
type arbiter struct{ source }

// Status implements admin.Node.
func (a arbiter) Status(context.Context) view.Status {
	n := a.n
	st := n.baseStatus()
	st.Self = &view.Self{
		Age: n.arbiter.Age(st.At), Rule: "-", Name: "arbiter", Reason: "it votes for the Raft leader, and has no PostgreSQL", Since: began, Report: agent.ArbiterReport, Processes: view.Processes{Agent: os.Getpid()},
	}
	return st
}

// Submit implements admin.Node. The Raft leader checks what an arbiter proposes, but the arbiter itself may be that
// leader, and the HTTP port calls this method directly.
func (a arbiter) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	self := a.n.id.NodeID
	r := rpc.Request{Caller: rpc.LocalArbiter, From: self, To: self, State: a.n.consensus.State()}
	if _, err := authz.CheckCommand(r, c); err != nil {
		return fsm.Result{}, err
	}
	return a.source.Submit(ctx, c)
}

// redirectToLeader is an arbiter's answer to a client that has a token. The client sends no secret to an arbiter.
func (n *node) redirectToLeader(context.Context, transport.JoinRequest) (transport.JoinResponse, error) {
	return transport.JoinResponse{}, notLeaderError(n.consensus.State(), n.consensus.Status())
}

// issue renews the certificate of the calling arbiter.
func (n *node) issue(_ context.Context, from transport.Peer, csr []byte) (peer.IssuedCertificate, error) {
	caller, ok := n.consensus.State().Nodes[fsm.NodeID(from.NodeID)]
	if !ok {
		return peer.IssuedCertificate{}, refusal("node %s is not a member of this cluster", from.NodeID)
	}
	return n.signForArbiter(csr, from.NodeID, caller.Name)
}

func (n *node) signForArbiter(csr []byte, id, name string) (out peer.IssuedCertificate, err error) {
	err = n.certs.Hold(func() error {
		ca, err := n.dir.CA()
		if err != nil {
			return err
		}
		ca.NodeLifetime = n.cfg.Certificates.Lifetime
		if out.Cert, err = ca.SignArbiterCSR(csr, id, name, time.Now()); err != nil {
			return refusal("certificate request: %v", err)
		}
		out.CAs, err = n.dir.Trusted()
		return err
	})
	return out, err
}

// askIssue implements certificates.Issue: it asks one node after the other.
func (n *node) askIssue(ctx context.Context, csr []byte) (cert, cas []byte, err error) {
	errs := []error{errors.New("no node with the CA's key answers")}
	for _, to := range n.consensus.State().Servers() {
		out, err := peer.IssueCertificate.Send(ctx, n.router, to, csr)
		if err == nil {
			return out.Cert, out.CAs, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", to.Name, err))
	}
	return nil, nil, errors.Join(errs...)
}
