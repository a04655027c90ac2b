package adopt

import (
	"testing"
)

func TestListensOn(t *testing.T) {
	for _, tc := range []struct {
		addresses, host string
		want            bool
	}{
		{"*", "10.0.0.1", true},
		{"localhost, 10.0.0.1", "10.0.0.1", true},
		{"localhost", "10.0.0.1", false},
		{"localhost", "127.0.0.1", true},
		{"", "127.0.0.1", false},
		{"10.0.0.10", "10.0.0.1", false},
		{"::", "fd00::1", true},
		{"::", "10.0.0.1", false},
		{"0.0.0.0", "10.0.0.1", true},
		{"0.0.0.0", "fd00::1", false},
		{"localhost, fd00::1", "fd00::1", true},
	} {
		if got := listensOn(tc.addresses, tc.host); got != tc.want {
			t.Errorf("%q for %s: %v", tc.addresses, tc.host, got)
		}
	}
}
