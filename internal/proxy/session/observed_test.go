package session

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"
)

func TestOnlyTheBoundMessageLevelHidesWarnings(t *testing.T) {
	for name, want := range map[string]bool{"app.tenant": false, "Client_Min_Messages": true} {
		var observed observedState
		for _, m := range []pgproto3.Message{
			&pgproto3.Parse{Query: "SELECT set_config($1, $2, true)"},
			&pgproto3.Bind{Parameters: [][]byte{[]byte(name), []byte("error")}},
		} {
			encoded, err := m.Encode(nil)
			require.NoError(t, err)
			require.True(t, observed.needsBody(encoded[0]))
			observed.record(encoded, nil)
		}
		require.Equal(t, want, observed.Parameters.MayHideWarnings, name)
	}
}
