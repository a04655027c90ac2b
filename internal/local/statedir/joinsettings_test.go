package statedir

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/internal/config"
)

// TestJoiningNodeInheritsSettings checks that a joining node inherits the cluster's PostgreSQL settings, except those
// that it configures itself. It also checks the digests with which nodes compare their settings.
func TestJoiningNodeInheritsSettings(t *testing.T) {
	first := config.Default()
	first.PostgreSQL.HBA = []string{"local all all peer"}
	first.PostgreSQL.Parameters = map[string]string{"archive_mode": "on", "shared_buffers": "8GB"}
	sent, err := EncodeJoinSettings(first)
	if err != nil {
		t.Fatal(err)
	}
	joining := config.Default()
	joining.PostgreSQL.Parameters = map[string]string{"shared_buffers": "1GB"}
	if err := ApplyJoinSettings(&joining, sent); err != nil {
		t.Fatal(err)
	}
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
	if guess["archive_mode"] == a["archive_mode"] || key == otherKey || Member(first, "a").Settings != nil {
		t.Errorf("a digest can be computed without the secret: %v", guess)
	}
	if a["archive_mode"] != b["archive_mode"] || a["shared_buffers"] == b["shared_buffers"] ||
		a[HBASetting] != b[HBASetting] || a["archive_mode"] == "on" {
		t.Errorf("digests must hide the values, and be equal only for equal settings: %v and %v", a, b)
	}
	plain := config.Default()
	if err := ApplyJoinSettings(&plain, []byte(`{"superuser":"s","replication_user":"r","citus":true}`)); err != nil ||
		plain.PostgreSQL.Parameters != nil {
		t.Errorf("%v %v", plain.PostgreSQL.Parameters, err)
	}
}
