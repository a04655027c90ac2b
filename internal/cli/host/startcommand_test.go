package host

import (
	"os"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestHasUnitForConfig(t *testing.T) {
	const configFile = "/etc/matriarch/matriarch.yml"
	unit, err := os.ReadFile("../../../deploy/systemd/matriarch.service")
	require.NoError(t, err)
	root := fstest.MapFS{"lib/systemd/system/matriarch.service": {Data: unit}}
	if hasUnitForConfig(root, configFile) {
		t.Error("the unit counts although systemd is not running")
	}
	root["run/systemd/system"] = &fstest.MapFile{}
	if !hasUnitForConfig(root, configFile) || hasUnitForConfig(root, "/srv/other.yml") {
		t.Error("the unit must count for its own configuration file, and for no other")
	}
}
