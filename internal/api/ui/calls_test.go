package ui

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/transport/rpc"
)

func TestLoginLinkIsAttributedToUser(t *testing.T) {
	got, err := rpc.Lookup(GetLoginCode.Name).SetAuthor("anna", []byte(`{"by":"root@h1","user":false}`))
	require.NoError(t, err)
	require.Equal(t, `{"by":"anna","user":true}`, string(got), got)
}
