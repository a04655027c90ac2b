package plan

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestAllowShards(t *testing.T) {
	for name, c := range map[string]struct {
		others    []int // the configured standbys of the workers that take shards
		confirmed int
		isOpened  bool // by an operator
		isAllowed bool
	}{
		"first worker":               {isAllowed: true},
		"one other has no standby":   {others: []int{2, 0}, isAllowed: true},
		"no standby":                 {others: []int{1}},
		"too few standbys":           {others: []int{2, 3}, confirmed: 1},
		"like the least protected":   {others: []int{2, 1}, confirmed: 1, isAllowed: true},
		"an operator has allowed it": {others: []int{1}, isOpened: true, isAllowed: true},
	} {
		want := Wanted{Protection: map[fsm.GroupID]Protection{9: {Configured: 3, Confirmed: c.confirmed}}}
		rows := []Row{
			{Group: 9, Role: RolePrimary, Rack: RackAwaitsStandbys, TakesShards: c.isOpened},
			{Group: 0, Role: RolePrimary, TakesShards: true},
			{Group: 8, Role: RolePrimary}, // drained
		}
		for i, configured := range c.others {
			want.Protection[fsm.GroupID(i+1)] = Protection{Configured: configured}
			rows = append(rows, Row{Group: fsm.GroupID(i + 1), Role: RolePrimary, TakesShards: true})
		}
		d := differ{want: want, coordinatorRows: rows}
		d.allowShards()
		require.Equal(t, c.isAllowed, len(d.steps) == 1, name)
		require.Equal(t, c.isAllowed, len(ListAwaitingStandbys(want, Actual{Rows: rows})) == 0, name)
	}
}
