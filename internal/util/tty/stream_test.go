package tty

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"matriarch/internal/util/progress"
)

func TestText(t *testing.T) {
	for want, write := range map[string]func(Stream){
		"! it is down: see\n  'matriarch explain a'\n": func(s Stream) {
			s.Item(Red, "! ", "it is down: see 'matriarch explain a'")
		},
		"a log says  [2J\n": func(s Stream) { s.Linef("a log says \x1b[2J") },
		"in\n/var/lib/postgresql/15/main.set-aside\n": func(s Stream) {
			s.Linef("in /var/lib/postgresql/15/main.set-aside")
		},
		"   --yes  answers the question\n          with yes\n": func(s Stream) {
			s.Help("   --yes  answers the question with yes\n")
		},
		"      matriarch switchover \\\n        --group 1\n": func(s Stream) {
			s.Help("      matriarch switchover --group 1\n")
		},
		"   A sentence that was broken\n   for more columns.\n": func(s Stream) {
			s.Help("   A sentence that was broken for\n   more columns.\n")
		},
	} {
		var b strings.Builder
		write(Stream{Writer: &b, Width: 30})
		if b.String() != want {
			t.Errorf("got %q, want %q", b.String(), want)
		}
	}
}

func TestTablesFitAndLoseNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table, letters := Table{Header: rapid.SliceOfN(rapid.StringMatching(`H{1,12}`), 1, 9).Draw(t, "header")}, 0
		for range 3 {
			columns := len(table.Header)
			cells := rapid.SliceOfN(rapid.StringMatching(`(x{1,20} ){0,6}`), columns, columns).Draw(t, "cells")
			table.Rows = append(table.Rows, Row{Cells: cells})
			letters += strings.Count(strings.Join(cells, ""), "x")
		}
		var b strings.Builder
		width := rapid.IntRange(40, 200).Draw(t, "width")
		Stream{Writer: &b, Width: width}.Grid("", table, "")
		out := b.String()
		isTooWide := func(line string) bool { return len(line) > width }
		if strings.Count(out, "x") != letters || slices.ContainsFunc(strings.Split(out, "\n"), isTooWide) {
			t.Fatalf("\n%s", out)
		}
	})
}

func TestLive(t *testing.T) {
	var pipe, terminal strings.Builder
	for _, l := range []*Live{NewLive(&pipe), NewLive(Stream{Writer: &terminal, Width: 80, Cursor: true})} {
		for done := range int64(101) {
			l.Show(progress.Task{Activity: "cloning", Done: done, Total: 100, Name: "a"})
		}
		l.Show()
	}
	if out := pipe.String(); strings.Count(out, "\n") != 11 || strings.ContainsAny(out, "\x1b\r") {
		t.Errorf("want one line on a pipe for every 10 %%, got:\n%s", out)
	}
	if out := terminal.String(); strings.Count(out, " B\n\r\x1b[1A\x1b[J") != 101 {
		t.Errorf("want each line on a terminal to be erased, got %q", out)
	}
}
