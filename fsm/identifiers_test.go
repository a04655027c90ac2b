package fsm

import (
	"testing"

	"pgregory.net/rapid"
)

func TestLSNText(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := LSN(rapid.Uint64().Draw(t, "lsn"))
		if got, err := ParseLSN(l.String()); err != nil || got != l {
			t.Fatalf("%s: %v %v", l, got, err)
		}
	})
	for _, s := range []string{"1", "/", "x/0", "0/123456789", "-1/0"} {
		if l, err := ParseLSN(s); err == nil {
			t.Errorf("LSN %q read as %v", s, l)
		}
	}
}
