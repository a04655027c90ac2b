package serverconfig

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/internal/config"
	"matriarch/pgmanager/host"
)

// TestWithLocation checks that the values with which PostgreSQL is running override the configuration file.
func TestWithLocation(t *testing.T) {
	pg := func(dir, listen, advertise, socket string) config.PostgreSQL {
		return config.PostgreSQL{DataDir: dir, Listen: listen, Advertise: advertise, SocketDir: socket}
	}
	running := host.Location{DataDir: "/data", SocketDir: "/run/pg", ListenAddresses: "*", Port: 5432}
	oneAddress := running
	oneAddress.ListenAddresses = "fd00::1"
	for name, tc := range map[string]struct {
		at         host.Location
		file, want config.PostgreSQL
	}{
		"the same": {
			running, pg("/data", "0.0.0.0:5432", "10.0.0.1:5432", "/run/pg"),
			pg("/data", "0.0.0.0:5432", "10.0.0.1:5432", "/run/pg"),
		},
		"another port": {
			running, pg("/data", "0.0.0.0:5433", "10.0.0.1:5433", "/run/pg"),
			pg("/data", "0.0.0.0:5432", "10.0.0.1:5432", "/run/pg"),
		},
		"another port, translated": {
			running, pg("/data", "0.0.0.0:5433", "10.0.0.1:7000", "/run/pg"),
			pg("/data", "0.0.0.0:5432", "10.0.0.1:7000", "/run/pg"),
		},
		"another directory": {
			running, pg("/old", ":5432", "[fd00::1]:5432", "/tmp"), pg("/data", ":5432", "[fd00::1]:5432", "/run/pg"),
		},
		"one address": {
			oneAddress, pg("/data", "0.0.0.0:5433", "db1:5433", "/run/pg"),
			pg("/data", "[fd00::1]:5432", "db1:5432", "/run/pg"),
		},
	} {
		got := withLocation(config.Config{PostgreSQL: tc.file}, tc.at)
		if diff := cmp.Diff(tc.want, got.PostgreSQL); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}
