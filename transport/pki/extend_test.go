package pki

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestExtendIsDeterministicAndKeepsTheCA(t *testing.T) {
	// The first certificate has a two-digit year, like those of version 0.2.0, and the extended one has four digits.
	ca, err := NewCA(clusterA, time.Date(2036, time.March, 1, 0, 0, 0, 0, time.UTC).Add(-CALifetime))
	require.NoError(t, err)
	extended, err := ca.Extend()
	require.NoError(t, err)
	onOtherNode, err := ca.Extend()
	require.NoError(t, err)
	require.Equal(t, extended.Fingerprint(), onOtherNode.Fingerprint())
	require.Equal(t, ca.Expires().Add(CALifetime), extended.Expires())
	require.Equal(t, ca.cert.RawSubject, extended.cert.RawSubject)
	require.Equal(t, ca.cert.RawSubjectPublicKeyInfo, extended.cert.RawSubjectPublicKeyInfo)
	require.Equal(t, ca.cert.Extensions, extended.cert.Extensions)
}
