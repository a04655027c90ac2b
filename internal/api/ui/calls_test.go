package ui

import (
	"testing"

	"matriarch/transport/rpc"
)

func TestLoginLinkIsAttributedToUser(t *testing.T) {
	got, err := rpc.Lookup(GetLoginCode.Name).SetAuthor("anna", []byte(`{"by":"root@h1","user":false}`))
	if err != nil || string(got) != `{"by":"anna","user":true}` {
		t.Errorf("%s, %v", got, err)
	}
}
