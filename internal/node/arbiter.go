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
	"matriarch/internal/view"
	"matriarch/pgmanager"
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
	return nil
}

// commonServices are those that arbiters have, too.
func (n *node) commonServices(s admin.Source) {
	transport.Register(n.rpc, callRemoved, n.tellRemoved)
	transport.Register(n.rpc, callIdentify, n.identify)
	transport.Register(n.rpc, admin.CallSupport, n.support)
	transport.Register(n.rpc, admin.CallPage, n.invite)
	admin.Register(n.rpc, s, authz.RedactStatus)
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

// Status implements admin.Source.
func (a arbiter) Status(context.Context) view.Status {
	n := a.n
	st := n.baseStatus()
	st.Self = &view.Self{
		Age: n.arbiter.Age(st.At), Rule: "-", Name: "arbiter", Reason: "it votes for the Raft leader, and has no PostgreSQL", Since: began, Report: agent.ArbiterReport, Processes: view.Processes{Agent: os.Getpid()},
	}
	return st
}

// RestartStandby implements admin.Source.
func (arbiter) RestartStandby(context.Context) error { return transport.ErrArbiter }

// Reinit implements admin.Source.
func (arbiter) Reinit(context.Context, admin.ReinitRequest) error { return transport.ErrArbiter }

// Citus implements admin.Source.
func (arbiter) Citus(context.Context, admin.CitusRequest) ([]admin.CitusAnswer, error) {
	return nil, transport.ErrArbiter
}

// Judge implements admin.Source.
func (arbiter) Judge(context.Context, fsm.Parameters) ([]pgmanager.Change, error) {
	return nil, transport.ErrArbiter
}

// Keys implements admin.Source.
func (arbiter) Keys(context.Context, admin.KeysRequest) (admin.KeysAnswer, error) {
	return admin.KeysAnswer{}, transport.ErrArbiter
}

// Submit implements admin.Source. The Raft leader checks what an arbiter proposes, but the arbiter itself may be that
// leader, and the HTTP port calls this method directly.
func (a arbiter) Submit(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	self := a.n.id.NodeID
	r := authz.Request{Caller: authz.LocalArbiter, From: self, To: self, State: a.n.consensus.State()}
	if _, err := authz.CheckCommand(r, c); err != nil {
		return fsm.Result{}, err
	}
	return a.source.Submit(ctx, c)
}

// redirectToLeader is an arbiter's answer to a client that has a token. The client sends no secret to an arbiter.
func (n *node) redirectToLeader(context.Context, transport.JoinRequest) (transport.JoinResponse, error) {
	return transport.JoinResponse{}, notLeaderError(n.consensus.State(), n.consensus.Status())
}

// callIssue has a node that has the CA's key sign a certificate for the caller.
const callIssue = "issue_certificate"

type issueRequest struct {
	CSR []byte `json:"csr"` // PEM
}

type issued struct {
	Cert []byte `json:"cert"`
	CAs  []byte `json:"cas"` // all that are trusted, the one that signed first
}

// issue renews the certificate of the calling arbiter.
func (n *node) issue(_ context.Context, from transport.Peer, r issueRequest) (issued, error) {
	caller, ok := n.consensus.State().Nodes[fsm.NodeID(from.NodeID)]
	if !ok {
		return issued{}, refusal("node %s is not a member of this cluster", from.NodeID)
	}
	return n.signForArbiter(r.CSR, from.NodeID, caller.Name)
}

func (n *node) signForArbiter(csr []byte, id, name string) (out issued, err error) {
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

// issueLimit is how long one node may take to answer.
const issueLimit = 5 * time.Second

// askIssue implements certificates.Issue: it asks one node after the other.
func (n *node) askIssue(ctx context.Context, csr []byte) (cert, cas []byte, err error) {
	errs := []error{errors.New("no node with the CA's key answers")}
	for _, to := range n.consensus.State().Servers() {
		var out issued
		cctx, cancel := context.WithTimeout(ctx, issueLimit)
		err := n.client.CallDatabaseNode(cctx, to.Peer, string(to.ID), callIssue, issueRequest{csr}, &out)
		cancel()
		if err == nil {
			return out.Cert, out.CAs, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", to.Name, err))
	}
	return nil, nil, errors.Join(errs...)
}
