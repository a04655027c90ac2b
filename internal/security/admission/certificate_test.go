package admission

import (
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func TestJoinChecksCertificateThatCitusVerifies(t *testing.T) {
	now := time.Now()
	issue := func(host string) (ca, cert []byte) {
		issuer, err := pki.NewCA("own", now)
		if err == nil {
			cert, _, err = issuer.IssuePostgres(pki.PostgresCert{NodeID: "n", Hosts: []string{host}}, now)
		}
		require.NoError(t, err)
		return issuer.CertPEM(), cert
	}
	ca, cert := issue("db9")
	_, foreign := issue("db9")
	readFile := func(path string, _ int64) ([]byte, error) {
		if path != "/ca.crt" {
			return nil, fs.ErrNotExist
		}
		return ca, nil
	}
	const verifies = "sslmode=verify-full sslrootcert=/ca.crt"
	for _, c := range []struct {
		conninfo, host string
		tls            fsm.LinkSecurity
		cert           []byte
		want           string
	}{
		{verifies, "db9", fsm.LinksOff, cert, ""},
		{verifies, "db9", fsm.LinksOff, nil, "no certificate of your own"},
		{verifies, "db9", fsm.LinksOff, foreign, "not signed by"},
		{verifies, "db8", fsm.LinksOff, cert, "not valid for db8"},
		{verifies, "db9", fsm.LinksOn, nil, ""},
		{"sslmode=verify-ca sslrootcert=/ca.crt", "db9", fsm.LinksOff, foreign, "not signed by"},
		{"sslmode=verify-ca sslrootcert=/ca.crt", "db8", fsm.LinksOff, cert, ""},
		{"sslmode=require", "db9", fsm.LinksOff, nil, ""},
	} {
		s := fsm.NewState()
		s.Cluster.Settings = fsm.Settings{Citus: true, PostgresTLS: c.tls}
		s.Nodes["a"] = fsm.Node{ID: "a"}
		values := map[string]string{"citus.node_conninfo": c.conninfo}
		s = s.WithParameters(fsm.ClusterScope, fsm.Parameters{Values: values})
		r := transport.JoinRequest{
			NodeID: "n", Group: 3, Addresses: transport.Addresses{PG: c.host + ":5432"}, ServerCertificate: c.cert,
		}
		err := checkCertificate(s, r, readFile, now)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s, host %s: got %v, want %q", c.conninfo, c.host, err, c.want)
		}
	}
}
