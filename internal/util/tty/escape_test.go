package tty

import (
	"fmt"
	"strings"
	"testing"
)

func TestStreamEscapesControlCharacters(t *testing.T) {
	var b strings.Builder
	s := Stream{Writer: &b, Color: true}
	fmt.Fprintf(s, "a\t%s\n", "\x1b]0;title\a\r\u009b\u202eü")
	s.PrintSummaryAndDetails(func(s Stream) { s.Item(Red, "", "b\x1b[2J\u202e") }, func(Stream) {})
	want := "a\t" + `\u001b]0;title\u0007\u000d\u009b\u202eü` + "\n\x1b[31mb [2J\x1b[0m\n"
	if b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}
