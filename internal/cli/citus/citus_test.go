package citus

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/test/harness/clitest"
)

func TestDrainAndRemove(t *testing.T) {
	hasShards := errors.New("group 1 holds the only copy of shards: database app: table facts shard 102008; " +
		"drain it first with 'matriarch citus drain 1'")
	for name, c := range map[string]struct {
		args      string
		typed     string
		err       error
		code      int
		wantCalls []string
		wantText  string
	}{
		"drain":   {"drain 1", "", nil, 0, []string{citusops.DrainGroup.Name}, "app: rebalance job 5 started"},
		"undrain": {"drain 1 --undo", "", nil, 0, []string{citusops.UndrainGroup.Name}, "can receive shards again"},
		"drain refused": {
			"drain 9", "", errors.New("there is no group 9"), 1,
			[]string{citusops.DrainGroup.Name},
			"drain: there is no group 9",
		},
		"remove": {
			"remove-group 1", "yes\n", nil, 0, []string{citusops.RemoveGroup.Name}, "'matriarch remove NODE'",
		},
		"remove, mistyped": {"remove-group 1", "y\n", nil, 1, nil, "nothing was changed"},
		"remove with shard": {
			"remove-group 1 --yes", "", hasShards, 1, []string{citusops.RemoveGroup.Name}, "table facts shard 102008",
		},
	} {
		f := clitest.NewFake()
		f.OnCitus = func(_ fsm.NodeID, call string, r citusops.Request) ([]citusops.Answer, error) {
			if want := fsm.GroupID(1); c.err == nil && r.Group != want {
				t.Errorf("%s: group %d", name, r.Group)
			}
			return []citusops.Answer{{Database: "app", Job: 5}}, c.err
		}
		got := clitest.Invoke(t, f, c.typed, append([]string{"citus"}, strings.Fields(c.args)...)...)
		require.Equal(t, c.code, got.Code, "%s: %+v", name, got)
		require.Contains(t, got.Out+got.Err, c.wantText, name)
		require.True(t, slices.Equal(f.CitusWrites, c.wantCalls), "%s: %+v", name, f.CitusWrites)
	}
}

func TestAddGroup(t *testing.T) {
	f := clitest.NewFake()
	polls := 0
	f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
		d := databaseStatus()
		polls++
		if polls == 1 {
			d.Nodes[0].Rows = d.Nodes[0].Rows[:1]
		}
		return statusAnswers(d), nil
	}
	got := clitest.Invoke(t, f, "", "citus", "add-group", "1")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "was not removed")
	require.Empty(t, f.Submitted)
	f.EditGroup(1, func(g *fsm.Group) { g.Retired = true })
	got = clitest.Invoke(t, f, "", "list")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Out, "group 1 is retired")
	got = clitest.Invoke(t, f, "", "citus", "add-group", "1")
	require.Zero(t, got.Code, got)
	require.Equal(t, 2, polls)
	require.Contains(t, got.Out, "group 1 is registered again")
	if diff := cmp.Diff(fsm.GroupSet{Group: 1, Retired: new(bool), By: cmdutil.Operator()},
		f.Submitted[0].(fsm.GroupSet)); diff != "" {
		t.Error(diff)
	}
	got = clitest.Invoke(t, f, "", "citus", "add-group", "9")
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "matriarch join --group 9")
}

func TestRemoveGroupDropsCopiesOnlyIfAsked(t *testing.T) {
	for args, want := range map[string]bool{"--yes": false, "--yes --drop-copies": true} {
		f := clitest.NewFake()
		f.OnCitus = func(_ fsm.NodeID, _ string, r citusops.Request) ([]citusops.Answer, error) {
			if r.DropCopies != want {
				t.Errorf("%s: request %+v", args, r)
			}
			return nil, nil
		}
		if got := clitest.Invoke(t, f, "", strings.Fields("citus remove-group 1 "+args)...); got.Code != 0 {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestMoveOptionsReachTheLeader(t *testing.T) {
	for _, args := range []string{
		"drain 1 2", "drain 1 2 --undo", "drain 1 2 --dry-run", "drain 1 --parallel", "rebalance --parallel",
	} {
		f := clitest.NewFake()
		var requests []citusops.Request
		f.OnCitus = func(_ fsm.NodeID, _ string, r citusops.Request) ([]citusops.Answer, error) {
			requests = append(requests, r)
			return []citusops.Answer{{Database: "app", Job: 5}}, nil
		}
		got := clitest.Invoke(t, f, "", strings.Fields("citus "+args)...)
		require.Zero(t, got.Code, "%s: %+v", args, got)
		last := requests[len(requests)-1]
		require.Equal(t, strings.Contains(args, "--parallel"), last.Options.Parallel, args)
		require.Equal(t, strings.Contains(args, "1 2"), slices.Equal(last.ListGroups(), []fsm.GroupID{1, 2}), args)
		require.Equal(t, !strings.Contains(args, "--undo"), strings.Contains(got.Err, "planning"), args)
	}
}
