package pgformat

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestVerifier(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pw := rapid.StringMatching(`[ -~]{1,40}`).Draw(t, "password")
		v, err := DeriveVerifier(pw, rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "salt"), 64)
		require.NoError(t, err)
		require.True(t, VerifierMatches(v, pw), "%+v: %+v", pw, v)
		require.False(t, VerifierMatches(v, pw+"x"), "%+v: %+v", pw, v)
	})
	for _, s := range []string{"", "md5abc", "SCRAM-SHA-256$x:y$z", "SCRAM-SHA-256$4096:!!$a:b"} {
		if VerifierMatches(s, "p") {
			t.Errorf("the invalid verifier %q matches", s)
		}
	}
}
