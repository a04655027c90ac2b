package enroll

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/transport"
)

func TestJoinIsRepeatedOnlyWithoutPrimary(t *testing.T) {
	var notes strings.Builder
	h := Host{Err: &notes}
	synctest.Test(t, func(t *testing.T) {
		opensAt := time.Now().Add(time.Hour)
		_, err := repeatWithoutPrimary(t.Context(), h, func() (transport.JoinResponse, error) {
			code := transport.CodeRefused
			if time.Now().Before(opensAt) {
				code = transport.CodeNoPrimary
			}
			return transport.JoinResponse{}, &transport.Error{Code: code, Message: code}
		})
		require.EqualError(t, err, transport.CodeRefused)
	})
	require.Equal(t, 1, strings.Count(notes.String(), "waiting"))
}
