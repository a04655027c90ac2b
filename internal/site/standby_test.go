package site

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestListWALFiles(t *testing.T) {
	const size = 16 << 20
	epoch := func(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }
	g := fsm.Group{Grants: []fsm.Grant{
		{Timeline: 1},
		{Epoch: epoch(1), Timeline: 2, Parent: 1, Fork: 2 * size},
		{Epoch: epoch(2), Timeline: 3, Parent: 2, Fork: 3*size + 8},
		{Epoch: epoch(3), Timeline: 4, Parent: 3, Fork: 3*size + 24}, // abandoned
		{Epoch: epoch(4), Timeline: 5, Parent: 3, Fork: 3*size + 16, From: epoch(2)},
	}}
	for _, c := range []struct {
		timeline    fsm.Timeline
		from, limit fsm.LSN
		want        string
	}{
		{1, size + 8, 2 * size, "000000010000000000000001"},
		{1, 2 * size, 2 * size, ""},
		{1, 2 * size, 3*size + 8, "00000002.history 000000020000000000000002"},
		{2, 3 * size, 4 * size, "00000003.history 00000005.history 000000050000000000000003"},
		{5, 5 * size, 4 * size, ""},
	} {
		var names []string
		for _, f := range listWALFiles(g, c.timeline, c.from, c.limit, size) {
			names = append(names, f.name)
		}
		if got := strings.Join(names, " "); got != c.want {
			t.Errorf("from %s to %s: got %q, want %q", c.from, c.limit, got, c.want)
		}
	}
}
