package citusjob

import (
	"context"
	"crypto/tls"
	"errors"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/security/certificates"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// CheckPoolPort returns an error if the command changes citus_pool_port or postgresql_tls so that Citus could not
// connect to the connection poolers. Every distributed query would then fail. The poolers of all nodes are tested,
// because any node may become a primary.
func (adm *Admin) CheckPoolPort(ctx context.Context, c fsm.Command) error {
	put, ok := c.(fsm.SettingsPut)
	if !ok || adm.Citus == nil {
		return nil
	}
	s := adm.Env.State()
	present := s.Cluster.Settings
	next := put.Settings
	tester := adm.Citus.Admin
	changed := "on the new citus_pool_port"
	hint := "every node needs a connection pool on this port that uses the node's TLS certificates and connects to " +
		"the local PostgreSQL server: see docs/guide/citus-pools.md"
	switch {
	case next.CitusPoolPort == 0:
		return nil
	case next.PostgresTLS != present.PostgresTLS:
		tester.Dialer = tester.Dialer.WithSecurity(pgformat.Security(next.PostgresTLS))
		changed = "with the new postgresql_tls"
		hint = "first run 'matriarch config set citus_pool_port=0'; then change postgresql_tls, reconfigure the " +
			"pools, and set the port again"
	case next.CitusPoolPort == present.CitusPoolPort:
		return nil
	}
	err := tryPools(ctx, tester, s, next.CitusPoolPort, present.Databases)
	if err == nil {
		return nil
	}
	return rpc.RefuseWithHint("nothing was changed: the connection pools "+changed+" failed a test: "+
		strings.ReplaceAll(err.Error(), "\n", "; "), hint)
}

func tryPools(ctx context.Context, tester citus.Admin, s *fsm.State, port int, databases []string) error {
	servers := map[string]plan.Addr{}
	for _, n := range s.Servers() {
		at, err := plan.ParseAddr(n.Postgres)
		if err != nil {
			return err
		}
		servers[n.Name] = at
	}
	return tester.CheckPoolers(ctx, port, servers, databases)
}

// checkPoolerWithCA tests whether this node's connection pooler is ready for the next step of a CA rotation. It logs in
// with a certificate from the new CA, which exists only in memory.
func (adm *Admin) checkPoolerWithCA(ctx context.Context, r certificates.PoolerRequest) (none rpc.None, err error) {
	s := adm.Env.State()
	self, port := s.Nodes[adm.Env.Self.NodeID], s.Cluster.Settings.CitusPoolPort
	if adm.Citus == nil || port == 0 {
		return none, nil
	}
	at, err := plan.ParseAddr(self.Postgres)
	if err != nil {
		return none, err
	}
	caPEM, keyPEM, err := adm.Keeper.ExportCA(r.CA)
	if err != nil {
		return none, err
	}
	ca, err := pki.LoadCA(caPEM, keyPEM)
	if err != nil {
		return none, err
	}
	tester := adm.Citus.Admin
	certPEM, keyPEM, err := ca.IssuePostgres(
		pki.PostgresCert{NodeID: string(self.ID), Role: tester.Dialer.Superuser()}, time.Now())
	if err != nil {
		return none, err
	}
	client, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return none, err
	}
	tester.Dialer = tester.Dialer.WithTLS(func(c *tls.Config) {
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &client, nil }
		if r.MustPresent {
			checkRevocation := c.VerifyConnection
			c.VerifyConnection = func(state tls.ConnectionState) error {
				if err := checkIssuer(state, caPEM); err != nil || checkRevocation == nil {
					return err
				}
				return checkRevocation(state)
			}
		}
	})
	err = tester.CheckPoolers(ctx, port, map[string]plan.Addr{self.Name: at}, s.Cluster.Settings.Databases)
	if err != nil {
		return none, rpc.Refusef("%v", err)
	}
	return none, nil
}

// checkIssuer returns an error if the server presents a certificate that Matriarch issued with a CA other than caPEM.
// An operator's certificate is accepted, because a CA rotation does not replace it.
func checkIssuer(state tls.ConnectionState, caPEM []byte) error {
	leaf := state.PeerCertificates[0]
	described, err := pki.Describe(pki.EncodeCertificate(leaf), caPEM)
	if err == nil && described.Issuer == "" && pki.IsPostgresCertificate(leaf) {
		return errors.New("the pool still presents a certificate from the old CA")
	}
	return err
}
