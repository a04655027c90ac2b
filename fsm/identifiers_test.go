package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestLSNText(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := LSN(rapid.Uint64().Draw(t, "lsn"))
		got, err := ParseLSN(l.String())
		require.NoError(t, err)
		require.Equal(t, l, got)
	})
	for _, s := range []string{"1", "/", "x/0", "0/123456789", "-1/0"} {
		l, err := ParseLSN(s)
		require.Error(t, err, "%q: %v", s, l)
	}
}
