package config

import (
	"strings"
	"testing"
)

func TestTagValues(t *testing.T) {
	for value, want := range map[string]int{
		"rack 7": 0, "one\ntwo": 1, "\x1b[2J": 1, strings.Repeat("x", 1025): 1,
		"\u2028": 1, "\u202e": 1, "\u2066": 1, "\u2069": 1, "Größe\u202f7": 0,
	} {
		var found problems
		if found.userTags(Tags{User: map[string]string{"location": value}}); len(found) != want {
			t.Errorf("%.20q: %v, want %d errors", value, found, want)
		}
	}
}
