package access

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops/admin"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

func TestTokenCreate(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "token", "create", "--ttl", "2h", "--uses", "3", "--output", "json")
	if got.Code != 0 {
		t.Fatal(got)
	}
	var created createdToken
	require.NoError(t, json.Unmarshal([]byte(got.Out), &created))
	token, err := pki.ParseToken(created.Token)
	require.NoError(t, err)
	put := f.Submitted[0].(fsm.TokenPut).Token
	require.True(t, pki.SecretMatches(token.Secret, put.Hash), "%+v: %+v", token, put)
	require.Equal(t, token.ID, put.ID)
	require.Equal(t, 3, put.Uses)
	require.True(t, put.Expires.Equal(viewtest.Now.Add(2*time.Hour)), put)
	if strings.Contains(put.Hash, token.Secret) {
		t.Error("the secret is stored in the cluster state")
	}
	if created.Join != "matriarch join 10.0.0.1:7400 --token "+created.Token {
		t.Errorf("join line %q", created.Join)
	}
}

func TestTokenCreateWarnsDuringCARotation(t *testing.T) {
	f := clitest.NewFake()
	f.KeysAnswer.Report.Next = "aa"
	got := clitest.Invoke(t, f, "", "token", "create")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "This token will be revoked")
}

func TestTokenCreateCountsOneHost(t *testing.T) {
	got := clitest.Invoke(t, clitest.NewFake(), "", "token", "create", "--uses", "1")
	clitest.WantPhrases(t, got.Out, "for 1 host;")
}

// operatorClient refuses every RPC, and names the RPC in the refusal.
type operatorClient struct{ *clitest.Fake }

func (operatorClient) Send(_ context.Context, _ fsm.Node, m *rpc.Method, _, _ any) error {
	return &transport.Error{Code: transport.CodeRefused, Message: "permission denied for " + m.Name}
}

func TestTokenCreateReportsMissingRoleWithoutMentioningTheCA(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	got := clitest.Capture(t, operatorClient{clitest.NewFake()}, "", []string{"token", "create"})
	want := "matriarch: token create: permission denied for " + admin.CheckPermission.Name + "\n"
	if got.Code != 1 || got.Err != want {
		t.Errorf("got %+v, want %q", got, want)
	}
}

func TestTokenLastsAnHour(t *testing.T) {
	f := clitest.NewFake()
	clitest.Invoke(t, f, "", "token", "create")
	if got := f.Submitted[0].(fsm.TokenPut).Token.Expires.Sub(viewtest.Now); got != time.Hour {
		t.Errorf("got %s", got)
	}
}
