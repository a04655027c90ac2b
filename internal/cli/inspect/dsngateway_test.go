package inspect

import (
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/security/certificates"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// newFakeWithProxies returns a cluster whose nodes all accept a verifying gateway.
func newFakeWithProxies() (f *clitest.Fake, coordinators string) {
	f = clitest.NewFake()
	for _, n := range f.Leader.State.Servers() {
		host, _, _ := net.SplitHostPort(n.Postgres)
		n.Protocol = fsm.Protocol
		n.Proxy = fsm.Proxy{MovesSessions: true, Address: host + ":6433", StandbyAddress: host + ":6435"}
		f.Leader.State.Nodes[n.ID] = n
		if n.Group == 0 {
			coordinators += " " + host
		}
	}
	f.KeysAnswer.Report = certificates.Report{
		Signing: "sha256:0a1b", Certs: []certificates.InstalledCertificate{{Use: "server"}},
	}
	return f, coordinators
}

func TestGatewayDSNHasNoOptions(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	f, hosts := newFakeWithProxies()
	dsn := func(flags string) clitest.Result {
		return clitest.Invoke(t, f, "", strings.Fields("dsn --gateway "+flags+" app")...)
	}
	const hint = "HINT: on the application's host, run: matriarch gateway --ca sha256:0a1b"
	require.Equal(t, hint+hosts+"\n", dsn("").Err)
	require.Equal(t, hint+" --port 6435"+hosts+"\n", dsn("--standby").Err)
	require.Equal(t, "dbname='app' host='localhost' port='6433'\n", dsn("").Out)
	require.Equal(t, "postgresql://localhost:6433/app\n", dsn("--format uri").Out)
	require.Equal(t, "jdbc:postgresql://localhost:6433/app\n", dsn("--format jdbc").Out)
	f.EditNode(viewtest.Coord1, func(n *fsm.Node) { n.Proxy = fsm.Proxy{} })
	require.Contains(t, dsn("").Err, "Warning: coord-1 is not listed")
	t.Setenv("PGSSLMODE", "require")
	require.Equal(t, "postgresql://localhost:6433/app?sslmode=require\n", dsn("--format uri").Out)
}

func TestGatewayHintFitsTheNodes(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	const withFile, withoutCA = "state directory, and run: matriarch gateway --ca ca.crt", "run: matriarch gateway"
	editNode := func(change func(*fsm.Node)) func(*clitest.Fake) {
		return func(f *clitest.Fake) { f.EditNode(viewtest.Coord1, change) }
	}
	useOwnCertificate := func(isUnverifiable bool) func(*clitest.Fake) {
		return editNode(func(n *fsm.Node) { n.Report.Conditions.Add(fsm.OperatorCertificate.With(isUnverifiable)) })
	}
	for name, tc := range map[string]struct {
		change func(*clitest.Fake)
		want   string
	}{
		"the mode pass":             {editNode(func(n *fsm.Node) { n.Proxy.MovesSessions = false }), withoutCA},
		"an older release":          {editNode(func(n *fsm.Node) { n.Protocol = 3 }), withoutCA},
		"the operator's CA":         {useOwnCertificate(false), withFile},
		"a self-signed certificate": {useOwnCertificate(true), withoutCA},
		"own ssl parameters":        {func(f *clitest.Fake) { f.KeysAnswer.Report.Certs = nil }, withoutCA},
	} {
		f, hosts := newFakeWithProxies()
		tc.change(f)
		got := clitest.Invoke(t, f, "", "dsn", "--gateway")
		require.Contains(t, got.Err, tc.want+hosts+"\n", name)
		require.Equal(t, tc.want == withoutCA, strings.Contains(got.Out, "sslmode='require'"), name)
	}
}
