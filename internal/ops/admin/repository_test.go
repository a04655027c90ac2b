package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/transport/rpc"
)

func TestRepositoryCheckIsAttributedToUser(t *testing.T) {
	body := []byte(`{"tool":"/tmp/x","by":{"kind":"account","name":"root","host":"h1"}}`)
	got, err := rpc.Lookup(CheckRepository.Name).SetAuthor("anna", body)
	require.NoError(t, err)
	require.Equal(t, `{"tool":"/tmp/x","by":{"kind":"user","name":"anna"}}`, string(got), got)
}
