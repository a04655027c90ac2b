package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

func TestRefusedCommandChangesNothingAndListsAllErrors(t *testing.T) {
	withoutCitus := func(f *clitest.Fake) {
		f.Leader.State.Cluster.Settings.Citus = false
		delete(f.Leader.State.Groups, 1)
	}
	// The first scope of the import is valid, and the second is not.
	filesWithTypo := func(f *clitest.Fake) {
		f.FileParameters = map[fsm.NodeID]fsm.Parameters{}
		for id, n := range f.Leader.State.Nodes {
			values := map[string]string{"work_mem": "8MB"}
			if n.Group == 1 {
				values["wrk_mem"] = "8MB"
			}
			f.FileParameters[id] = fsm.Parameters{Values: values}
		}
	}
	withoutPrimaryAgent := func(f *clitest.Fake) { delete(f.Nodes, viewtest.Coord1) }
	inMaintenance := func(f *clitest.Fake) { f.EditGroup(0, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} }) }
	failingOver := func(f *clitest.Fake) {
		f.EditGroup(0, func(g *fsm.Group) { g.Op, g.Lease.Revoked = &fsm.Operation{Kind: fsm.Failover}, true })
	}
	for _, tc := range []struct {
		args    string
		prepare func(*clitest.Fake)
		want    []string
	}{
		{"config set ttl=1s tll=5s degrade_after=x", nil, []string{"3 errors", "for ttl", `"tll"`, "degrade_after"}},
		{"config set --group 1 mode=sync strict=yes ttl=5s", nil, []string{"3 errors", "mode", "strict", "combine"}},
		{"config set ttl=5s mode=on -p work_mem=8MB", nil, []string{"use two commands"}},
		{"config set -p a -p b", nil, []string{"2 errors", `-p "a"`, `-p "b"`}},
		{
			"config set -p work_mem=8MB -p wrk_mem=1 --add-hba nonsense --drop-hba x --drop-hba y", nil,
			[]string{"4 errors", "set wrk_mem", "nonsense", `rule "x"`, `rule "y"`},
		},
		{"config set --workers -p work_mem=8MB", withoutCitus, []string{"omit --workers"}},
		{"config set --group 7 -p work_mem=null", nil, []string{"group 7 does not exist"}},
		{"config set --group 7 strict=true", withoutCitus, []string{"group 7 does not exist"}},
		{"config import", filesWithTypo, []string{"set wrk_mem"}},
		{
			"config set backup=pgbackrest citus_pool_port=6432",
			func(f *clitest.Fake) { f.CheckErr = rpc.Refusef("no pool answers") },
			[]string{"no pool answers"},
		},
		{"token create --ttl 1s --uses 0", nil, []string{"2 errors", "--ttl", "--uses"}},
		{
			"restart --yes --all --role primary --at 03:00",
			func(f *clitest.Fake) {
				f.EditGroup(1, func(g *fsm.Group) { g.Scheduled = &fsm.Operation{ID: "x", Kind: fsm.Switchover} })
			},
			[]string{"already has a switchover scheduled"},
		},
		{
			"restart --yes --all",
			func(f *clitest.Fake) {
				delete(f.Nodes, viewtest.Coord2)
				delete(f.Nodes, viewtest.Coord3)
			},
			[]string{"2 errors", "node coord-2 did not", "node coord-3 did not"},
		},
		{"restart --all --node x --role y --older-than z --at w", nil, []string{"5 errors", "--all", "--role y"}},
		{"restart -g 0 --older-than z", inMaintenance, []string{"--older-than", "maintenance mode"}},
		{"restart --node x --role y", nil, []string{"2 errors", `node "x"`, "--role y"}},
		{"switchover -g 7 --candidate x --at y --wait-moves 48h", nil, []string{"4 errors", "group 7", "--wait-moves"}},
		{"failover -g 7 --trust --accept-data-loss", nil, []string{"3 errors", "--trust requires", "group 7"}},
		{"failover -g 7 --candidate x", nil, []string{"2 errors", "group 7", `node "x"`}},
		{
			"failover -g 0 --candidate coord-1 --trust --dry-run",
			func(f *clitest.Fake) { f.EditGroup(0, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} }) },
			[]string{"3 errors", "maintenance mode", "--trust", "already the primary"},
		},
		{"reinit x --from y", nil, []string{"2 errors", `node "x"`, `node "y"`}},
		{
			"reinit coord-1 --from coord-2 --from-backup", withoutPrimaryAgent,
			[]string{"3 errors", "not both", "is the primary", "connection refused"},
		},
		{"restore -g 7 --to 1x", nil, []string{"2 errors", "group 7", "1x"}},
		{
			"restore -g 1 --to nowhere",
			func(f *clitest.Fake) {
				f.Leader.State.Cluster.Settings.Backups.Tool = "pgbackrest"
				f.EditGroup(1, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} })
			},
			[]string{"3 errors", "group 1 alone", `point "nowhere"`, "maintenance mode"},
		},
		{"maintenance begin -g 7 --for 0s", nil, []string{"2 errors", "group 7", "--for"}},
		{"maintenance begin -g 0 --for 0s", withoutPrimaryAgent, []string{"2 errors", "--for", "unreachable"}},
		{"maintenance end -g 7 --primary x", nil, []string{"2 errors", "group 7", `node "x"`}},
		{"maintenance end -g 1 --primary coord-2", nil, []string{"2 errors", "not in maintenance", "to group 0"}},
		{"user add a@b --role boss --for 1s", nil, []string{"3 errors", "user name", "--role", "--for"}},
		{"user set-role x boss", nil, []string{"2 errors", `no user "x"`, `role "boss"`}},
		{"config try -p a --node x --for 0s", nil, []string{"3 errors", `-p "a"`, `node "x"`, "--for"}},
		{"config try -p work_mem=1MB --node coord-1 --for 0s", nil, []string{"2 errors", "--for", "is a primary"}},
		{"config try -p wrk_mem=1MB --node coord-2 --for 0s", nil, []string{"2 errors", "--for", "wrk_mem"}},
		{"slots add A -g 7", nil, []string{"2 errors", `name "A"`, "group 7"}},
		{"config set -g 7 --workers mode=x", nil, []string{"3 errors", "mode", "--workers", "group 7"}},
		{"config set -p a -p wrk_mem=1 -p work_mem=8MB ttl=5s", nil, []string{"3 errors", `"a"`, "wrk_mem", "ttl"}},
		{"config set -p a -p work_mem=8MB", nil, []string{`-p "a"`}},
		{
			"remove a b --yes=perhaps -o xml --color", nil,
			[]string{"4 errors", "perhaps", "xml", "--color needs", `argument "b"`},
		},
		{"remove a --foo b -x", nil, []string{"2 errors", "--foo", "-x"}},
		{"switchover -g x --wait y --yes", nil, []string{"2 errors", `"x"`, `"y"`}},
		{"list --columns a,b --foo", nil, []string{"3 errors", `column "a"`, `column "b"`, "--foo"}},
		{
			"switchover -g 0 --candidate coord-1 --at 2020-01-01T00:00:00Z", nil,
			[]string{"2 errors", "in the past", "already the primary"},
		},
		{"switchover -g 0 --candidate work1-1 --at 03:00 --wait-moves 48h", nil, []string{"2 errors", "not a member"}},
		{
			"config set ttl=1s degrade_after=x foo=1 -p wrk_mem=1", nil,
			[]string{"5 errors", "two commands", "for ttl", "degrade_after", `"foo"`, "wrk_mem"},
		},
		{"config set --bogus=1 mode=banana -o xml", nil, []string{"2 errors", "--bogus", "xml"}},
		{"config set ttl=5s --yes --bogus", nil, []string{"matriarch: unknown flag --bogus"}},
		{"config set -p work_mem=8MB --yes --bogus", nil, []string{"matriarch: unknown flag --bogus"}},
		{"switchover -g 0 --yes --bogus", nil, []string{"matriarch: unknown flag --bogus"}},
		{"restart --all --yes --bogus", nil, []string{"matriarch: unknown flag --bogus"}},
		{"remove a b --bogus", nil, []string{"2 errors", "--bogus", `argument "b"`}},
		{"token create --bogus", nil, []string{"matriarch: unknown flag --bogus"}},
		{"user add ann --role viewer --bogus", nil, []string{"matriarch: unknown flag --bogus"}},
		{"slots add a -g 0 --yes --bogus", nil, []string{"matriarch: unknown flag --bogus"}},
		{"user set-role", nil, []string{"2 errors", "NAME is missing", "ROLE is missing"}},
		{"switchover -g 0 --candidate x", inMaintenance, []string{"2 errors", `node "x"`, "maintenance mode"}},
		{"failover -g 0 --trust", inMaintenance, []string{"2 errors", "--trust requires", "maintenance mode"}},
		{"maintenance begin -g 0 --for 0s", failingOver, []string{"3 errors", "--for", "no primary", "in progress"}},
		{"maintenance end -g 0 --primary x", nil, []string{"2 errors", `node "x"`, "not in maintenance"}},
		{"reinit coord-1 --from y", nil, []string{"2 errors", `node "y"`, "is the primary"}},
		{"restore --abort --to x", nil, []string{"2 errors", "--abort and --to", "no restore"}},
		{"restore --abort --to x -g 7", nil, []string{"2 errors", "--abort and --to", "group 7"}},
		{"restore --to 1x", nil, []string{"2 errors", "1x", "backup"}},
		{"citus remove-group x 99 0", nil, []string{"4 errors", `"x"`, "several groups", "group 99", "coordinator"}},
		{"citus drain x --mode y --interval 0", nil, []string{"3 errors", `"x"`, `"y"`, "--interval"}},
		{"citus drain 99 --mode y", nil, []string{"2 errors", "group 99", `"y"`}},
		{"citus rebalance --plan --stop --mode y", nil, []string{"2 errors", "--stop", `"y"`}},
		{"slots add A --type logical --plugin /x", nil, []string{"3 errors", `name "A"`, "a database", `"/x"`}},
	} {
		t.Run(tc.args, func(t *testing.T) {
			f := newParameterFake(t)
			if tc.prepare != nil {
				tc.prepare(f)
			}
			got := clitest.Invoke(t, f, "", strings.Fields(tc.args)...)
			if got.Code == 0 || len(f.Submitted)+len(f.Actions)+len(f.BackupCalls) > 0 {
				t.Errorf("exit %d, submitted %v, actions %v %v", got.Code, f.Submitted, f.Actions, f.BackupCalls)
			}
			clitest.WantPhrases(t, got.Err, tc.want...)
		})
	}
}

func TestRefusalByStateMachineListsAllErrors(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(0, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{} })
	f.OnSubmit = func(c fsm.Command) (fsm.Result, error) { return f.Leader.State.Simulate(viewtest.Now, c) }
	got := clitest.Invoke(t, f, "", "switchover", "-g", "0", "--candidate", "coord-1", "--yes")
	clitest.WantPhrases(t, got.Err, "switchover refused: 2 errors", "maintenance mode", "already the primary")
}

func TestChangeOfSeveralScopesIsOneCommand(t *testing.T) {
	workMem := func(scope fsm.Scope) fsm.ParametersPut {
		return fsm.ParametersPut{Scope: scope, Parameters: fsm.Parameters{Values: map[string]string{"work_mem": "8MB"}}}
	}
	f := newParameterFake(t, workMem(fsm.ClusterScope), workMem(fsm.GroupScope(1)))
	got := clitest.Invoke(t, f, "", "config", "rollback", "0")
	require.Zero(t, got.Code, got)
	require.Len(t, f.Submitted, 1)
	require.Len(t, fsm.Parts(f.Submitted[0]), 2)
}
