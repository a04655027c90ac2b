package settings

import (
	"strings"
	"testing"
)

func TestNotEffectiveErrorNamesTheCause(t *testing.T) {
	for _, tc := range []struct{ source, file, want string }{
		{"default", "", "check that the last line of postgresql.conf includes"},
		{"configuration file", "/etc/extra.conf", "is overridden by configuration file /etc/extra.conf,"},
		{"command line", "", "is overridden by command line,"},
	} {
		got := notEffectiveError("synchronous_standby_names", tc.source, tc.file).Error()
		if !strings.Contains(got, tc.want) {
			t.Errorf("source %q: got %q, want it to contain %q", tc.source, got, tc.want)
		}
	}
}
