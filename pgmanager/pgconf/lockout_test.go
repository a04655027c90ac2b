package pgconf

import (
	"strings"
	"testing"
)

func TestFindLockout(t *testing.T) {
	const defaults = ";default"
	for lines, want := range map[string]bool{
		"host all all all reject" + defaults:                                     true,
		"host replication r all md5;host all all all reject" + defaults:          true,
		"host all all 10.0.0.0/8 reject;host app shop 10.1.0.0/16 md5":           true,
		"host all all 0.0.0.0/0 reject" + defaults:                               false,
		"host all guest all reject" + defaults:                                   false,
		"hostnossl all all all reject" + defaults:                                false,
		"host app shop 10.0.0.0/8 md5;host all all all reject" + defaults:        false,
		"local all all peer;host all all all reject":                             false,
		"host all all 10.0.0.0/8 reject;host all all 10.1.0.0/16 md5" + defaults: false,
	} {
		h := HBA{Lines: strings.Split(lines, ";"), ClosedByDefault: true}
		if got := h.FindLockout(); got.Code != "" {
			t.Errorf("%s: got %q on a server that expects no clients", lines, got)
		}
		h.ExpectsClients = true
		if got := h.FindLockout(); (got.Code != "") != want {
			t.Errorf("%s: got %q", lines, got)
		}
	}
}
