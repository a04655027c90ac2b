package admin

import (
	"testing"

	"matriarch/transport/rpc"
)

func TestRepositoryCheckIsAttributedToUser(t *testing.T) {
	body := []byte(`{"tool":"/tmp/x","by":{"kind":"account","name":"root","host":"h1"}}`)
	got, err := rpc.Lookup(CheckRepository.Name).SetAuthor("anna", body)
	if err != nil || string(got) != `{"tool":"/tmp/x","by":{"kind":"user","name":"anna"}}` {
		t.Errorf("%s, %v", got, err)
	}
}
