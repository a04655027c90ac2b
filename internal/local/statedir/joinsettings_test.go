package statedir

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
)

// TestJoiningNodeInheritsSettings checks that a joining node inherits the cluster's PostgreSQL settings, except those
// that it configures itself. It also checks the digests with which nodes compare their settings.
func TestJoiningNodeInheritsSettings(t *testing.T) {
	first := config.Default()
	first.PostgreSQL.HBA = []string{"local all all peer"}
	first.PostgreSQL.Parameters = map[string]string{"archive_mode": "on", "shared_buffers": "8GB"}
	sent, err := EncodeJoinSettings(first)
	require.NoError(t, err)
	joining := config.Default()
	joining.PostgreSQL.Parameters = map[string]string{"shared_buffers": "1GB"}
	require.NoError(t, ApplyJoinSettings(&joining, sent))
	want := map[string]string{"archive_mode": "on", "shared_buffers": "1GB"}
	if diff := cmp.Diff(want, joining.PostgreSQL.Parameters); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(first.PostgreSQL.HBA, joining.PostgreSQL.HBA); diff != "" {
		t.Error(diff)
	}
	a, key := DigestSettings(first.PostgreSQL, "secret")
	b, _ := DigestSettings(joining.PostgreSQL, "secret")
	guess, otherKey := DigestSettings(first.PostgreSQL, "")
	require.NotEqual(t, a["archive_mode"], guess["archive_mode"], "a digest can be computed without the secret: %+v",
		guess)
	require.NotEqual(t, otherKey, key)
	require.Nil(t, Member(first, "a").Settings)
	require.Equal(t, b["archive_mode"], a["archive_mode"],
		"digests must hide the values, and be equal only for equal settings: %+v: %+v", a, b)
	require.NotEqual(t, b["shared_buffers"], a["shared_buffers"])
	require.Equal(t, b[HBASetting], a[HBASetting])
	require.NotEqual(t, "on", a["archive_mode"])
	plain := config.Default()
	err = ApplyJoinSettings(&plain, []byte(`{"superuser":"s","replication_user":"r","citus":true}`))
	require.NoError(t, err)
	require.Nil(t, plain.PostgreSQL.Parameters)
}
