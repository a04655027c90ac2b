package identity

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/internal/config"
)

// A host that joins gets what the others are set to, but for what was set there by hand.
func TestAccess(t *testing.T) {
	first := config.Default()
	first.PostgreSQL.HBA, first.PostgreSQL.Parameters = []string{"local all all peer"}, map[string]string{"archive_mode": "on", "shared_buffers": "8GB"}
	sent, err := EncodeJoinSettings(first)
	if err != nil {
		t.Fatal(err)
	}
	joins := config.Default()
	joins.PostgreSQL.Parameters = map[string]string{"shared_buffers": "1GB"}
	if err := ApplyJoinSettings(&joins, sent); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(map[string]string{"archive_mode": "on", "shared_buffers": "1GB"}, joins.PostgreSQL.Parameters); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(first.PostgreSQL.HBA, joins.PostgreSQL.HBA); diff != "" {
		t.Error(diff)
	}
	a, key := DigestSettings(first.PostgreSQL, "secret")
	b, _ := DigestSettings(joins.PostgreSQL, "secret")
	guess, otherKey := DigestSettings(first.PostgreSQL, "")
	if guess["archive_mode"] == a["archive_mode"] || key == otherKey || Member(first, "a").Settings != nil {
		t.Errorf("a digest can be computed without the secret: %v", guess)
	}
	if a["archive_mode"] != b["archive_mode"] || a["shared_buffers"] == b["shared_buffers"] || a[HBASetting] != b[HBASetting] || a["archive_mode"] == "on" {
		t.Errorf("what is told of the settings: %v and %v", a, b)
	}
	plain := config.Default()
	if err := ApplyJoinSettings(&plain, []byte(`{"superuser":"s","replication_user":"r","citus":true}`)); err != nil || plain.PostgreSQL.Parameters != nil {
		t.Errorf("%v %v", plain.PostgreSQL.Parameters, err)
	}
}
