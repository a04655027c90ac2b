package access

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/pki"
)

func TestTokenCreate(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "token", "create", "--ttl", "2h", "--uses", "3", "--output", "json")
	if got.Code != 0 {
		t.Fatal(got)
	}
	var made createdToken
	if err := json.Unmarshal([]byte(got.Out), &made); err != nil {
		t.Fatal(err)
	}
	token, err := pki.ParseToken(made.Token)
	if err != nil {
		t.Fatal(err)
	}
	put := f.Submitted[0].(fsm.TokenPut).Token
	if !pki.SecretMatches(token.Secret, put.Hash) || put.ID != token.ID || put.Uses != 3 ||
		!put.Expires.Equal(viewtest.Now.Add(2*time.Hour)) {
		t.Errorf("token %+v was put as %+v", token, put)
	}
	if strings.Contains(put.Hash, token.Secret) {
		t.Error("the secret reached the state")
	}
	if made.Join != "matriarch join 10.0.0.1:7400 --token "+made.Token {
		t.Errorf("join line %q", made.Join)
	}
}

func TestTokenMadeWhileTheCAIsReplaced(t *testing.T) {
	f := clitest.NewFake()
	f.KeysAnswer.Report.Next = "aa"
	if got := clitest.Invoke(t, f, "", "token", "create"); got.Code != 0 ||
		!strings.Contains(got.Err, "revokes this token") {
		t.Errorf("%+v", got)
	}
}
