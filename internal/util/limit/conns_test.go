package limit

import (
	"slices"
	"strings"
	"testing"
)

func TestClientKey(t *testing.T) {
	for address, want := range map[string]string{
		"192.0.2.1:80":              "192.0.2.1",
		"[::ffff:192.0.2.1]:80":     "192.0.2.1",
		"[2001:db8:1:2:3:4:5:6]:80": "2001:db8:1:2::",
		"[fe80::1%eth0]:80":         "fe80::",
		"host:80":                   "host",
	} {
		if got := ClientKey(address); got != want {
			t.Errorf("ClientKey(%q) = %q, want %q", address, got, want)
		}
	}
}

type namedConn struct {
	name   string
	closed *[]string
}

func (c namedConn) Close() error {
	*c.closed = append(*c.closed, c.name)
	return nil
}

func TestConnsCloseTheOldestOfTheBusiestKey(t *testing.T) {
	var s Conns
	var closed []string
	for name := range strings.FieldsSeq("a1 b1 b2 b3 b4 c1 d1 e1 f1") {
		s.Add(name[:1], namedConn{name, &closed}, 3, 5)
	}
	if want := []string{"b1", "b2", "b3", "a1"}; !slices.Equal(closed, want) {
		t.Errorf("closed %v, want %v", closed, want)
	}
	if s.TryAdd("g", namedConn{"g1", &closed}, 5) {
		t.Error("TryAdd has displaced the only connection of a key")
	}
	s.CloseAll()
	if s.Len() != 0 || len(s.counts) != 0 {
		t.Errorf("%d connections and %d keys remain", s.Len(), len(s.counts))
	}
}
