package errlist

import (
	"errors"
	"fmt"
	"testing"
)

func TestJoin(t *testing.T) {
	a, b := errors.New("a"), errors.New("b")
	for want, got := range map[string]error{
		"<nil>":                      Join(nil, Join()),
		"a":                          Join(nil, a, errors.New("a")),
		"2 errors:\n  - a\n  - b":    Join(Join(a, b), errors.Join(b, a)),
		"2 errors:\n  - a\n  - b: a": Join(a, fmt.Errorf("%w: %w", b, a)),
	} {
		if fmt.Sprint(got) != want || got != nil && !errors.Is(got, a) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
