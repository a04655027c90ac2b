package authz_test

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/citusops"
	"matriarch/internal/leader"
	"matriarch/internal/ops/admin"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

func marshal(t *testing.T, v any) json.RawMessage {
	t.Helper()
	if c, ok := v.(fsm.Command); ok {
		return newProposal(t, c).Data
	}
	b, err := json.Marshal(v)
	require.NoError(t, err)
	return b
}

// stateWithSecret returns a state whose parameters include one that operators may not set.
func stateWithSecret() *fsm.State {
	s := viewtest.Status(viewtest.Coord1).State
	s.Cluster.Parameters = fsm.ClusterParameters{Revision: 3, Scopes: map[fsm.Scope]fsm.Parameters{fsm.ClusterScope: {
		Values: map[string]string{"work_mem": "4MB", "archive_command": "push s3cr3t"}, Revision: 3,
	}}}
	return s
}

// parametersWith returns the parameters of stateWithSecret with one value set.
func parametersWith(name, value string) fsm.Parameters {
	p := stateWithSecret().Cluster.Parameters.Scopes[fsm.ClusterScope]
	p.Values[name] = value
	return p
}

func putCommand(p fsm.Parameters) fsm.ParametersPut {
	return fsm.ParametersPut{Scope: fsm.ClusterScope, Base: 3, Parameters: p}
}

// lowestRole returns the lowest role that may make a call, or "" if no user may.
func lowestRole(t *testing.T, s *fsm.State, call string, body any) fsm.Role {
	t.Helper()
	for _, role := range fsm.Roles() {
		r := rpc.Request{Caller: rpc.CallerWithRole(role), To: viewtest.Coord1, State: s}
		if _, err := authz.CheckCall(r, call, marshal(t, body)); err == nil {
			return role
		}
	}
	return ""
}

func TestRolesForParameters(t *testing.T) {
	cases := map[fsm.Role][]fsm.Parameters{
		fsm.Operator: {parametersWith("work_mem", "8MB"), parametersWith("max_connections", "200")},
	}
	for name := range strings.FieldsSeq(`archive_command ARCHIVE_COMMAND WORK_MEM session_preload_libraries search_path
		lo_compat_privileges pgaudit.log pgsodium.getkey_script plperl.on_init fsync log_directory log_statement
		a_future_parameter work_mem.x`) {
		cases[fsm.Admin] = append(cases[fsm.Admin], parametersWith(name, "x"))
	}
	for _, change := range []func(*fsm.Parameters){
		func(p *fsm.Parameters) { p.HBA = []string{"@/etc/shadow all all all trust"} },
		func(p *fsm.Parameters) { p.HBA = []string{fsm.DefaultLine, "include /etc/shadow"} },
		func(p *fsm.Parameters) { p.Ident = []string{"map root postgres"} },
		func(p *fsm.Parameters) { delete(p.Values, "archive_command") },
	} {
		p := parametersWith("work_mem", "4MB")
		change(&p)
		cases[fsm.Admin] = append(cases[fsm.Admin], p)
	}
	withDefaultLine := parametersWith("work_mem", "8MB")
	withDefaultLine.HBA = []string{fsm.DefaultLine} // This is the same as no line.
	cases[fsm.Operator] = append(cases[fsm.Operator], withDefaultLine)
	for want, all := range cases {
		for _, p := range all {
			requests := map[string]any{
				admin.Submit.Name: putCommand(p), admin.CheckPermission.Name: putCommand(p),
				admin.ValidateParameters.Name: p,
			}
			for call, body := range requests {
				if got := lowestRole(t, stateWithSecret(), call, body); got != want {
					t.Errorf("%s with %+v requires %q, want %q", call, p, got, want)
				}
			}
		}
	}
}

func TestRolesForRequests(t *testing.T) {
	operation := func(op fsm.Operation) fsm.Command {
		return fsm.OperationPut{Operation: op}
	}
	slot := func(plugin string) fsm.Command {
		return fsm.SlotPut{Slot: fsm.Slot{Type: fsm.Logical, Plugin: plugin}}
	}
	futureBase, extendedTrial := putCommand(parametersWith("work_mem", "8MB")), putCommand(parametersWith("work_mem",
		"4MB"))
	futureBase.Base++
	extendedTrial.Parameters.Until = time.Unix(1e9, 0)
	onTrial := parametersWith("work_mem", "4MB")
	onTrial.OnTrial = maps.Clone(onTrial.Values)
	restore := fsm.RestoreBegin{}
	program := fsm.Backups{Tool: "/tmp/x"}
	twoParts := func(name string) fsm.Command {
		first, second := putCommand(parametersWith("work_mem", "8MB")), putCommand(fsm.Parameters{})
		second.Scope, second.Parameters.Values = fsm.GroupScope(0), map[string]string{name: "x"}
		return fsm.ConfigChange{Parameters: []fsm.ParametersPut{first, second}}
	}
	for _, tc := range []struct {
		name, call string
		body       any
		want       fsm.Role
	}{
		{"status", admin.Status.Name, struct{}{}, fsm.Viewer},
		{"two allowed parts", admin.Submit.Name, twoParts("work_mem"), fsm.Operator},
		{"a privileged part", admin.Submit.Name, twoParts("archive_command"), fsm.Admin},
		{"a slot as a part", admin.Submit.Name, fsm.ConfigChange{SlotDrops: []fsm.SlotDrop{{}}}, fsm.Admin},
		{"dry run of a switchover", leader.WouldSwitch.Name, leader.SwitchoverCheck{}, fsm.Operator},
		{"dry run of a rebalance", citusops.PlanMoves.Name, citusops.Request{}, fsm.Operator},
		{
			"dry run of a drain", citusops.PlanMoves.Name,
			citusops.Request{DryRunOf: citusops.DrainGroup.Name},
			fsm.Operator,
		},
		{
			"dry run of an undrain", citusops.PlanMoves.Name,
			citusops.Request{DryRunOf: citusops.UndrainGroup.Name},
			fsm.Operator,
		},
		{
			"lost groups in the dry run of a drain", citusops.PlanMoves.Name,
			citusops.Request{DryRunOf: citusops.DrainGroup.Name, LostGroups: []fsm.GroupID{1}},
			fsm.Admin,
		},
		{
			"dry run of a removal", citusops.PlanMoves.Name,
			citusops.Request{DryRunOf: citusops.RemoveGroup.Name},
			fsm.Admin,
		},
		{"node's checks of a restore", admin.CheckCommand.Name, restore, fsm.Admin},
		{"dry run of a restore", admin.CheckPermission.Name, restore, fsm.Admin},
		{"switchover", admin.Submit.Name, operation(fsm.Operation{Kind: fsm.Switchover}), fsm.Operator},
		{"accepted loss", admin.Submit.Name, operation(fsm.Operation{AcceptLoss: true}), fsm.Admin},
		{"trusted directory", admin.Submit.Name, operation(fsm.Operation{Trust: true}), fsm.Admin},
		{"internal field", admin.Submit.Name, operation(fsm.Operation{WALCompared: true}), fsm.Admin},
		{"asynchronous mode", admin.Submit.Name, fsm.GroupSet{Values: fsm.SettingValues{"mode": "off"}}, fsm.Admin},
		{
			"pause",
			admin.Submit.Name,
			fsm.GroupSet{Values: fsm.SettingValues{"automatic_failover": "false"}},
			fsm.Operator,
		},
		{
			"pause and more",
			admin.Submit.Name,
			fsm.GroupSet{Values: fsm.SettingValues{"automatic_failover": "false", "strict": "false"}},
			fsm.Admin,
		},
		{
			"pause and retire",
			admin.Submit.Name,
			fsm.GroupSet{Values: fsm.SettingValues{"automatic_failover": "false"}, Retired: new(true)},
			fsm.Admin,
		},
		{"unknown base revision", admin.Submit.Name, futureBase, fsm.Admin},
		{"later automatic rollback of a privileged parameter", admin.Submit.Name, extendedTrial, fsm.Admin},
		{"validation of an unconfirmed privileged parameter", admin.ValidateParameters.Name, onTrial, fsm.Admin},
		{"known plugin", admin.Submit.Name, slot("pgoutput"), fsm.Operator},
		{"other plugin", admin.Submit.Name, slot("/tmp/canary.so"), fsm.Admin},
		{"backup program", admin.CheckRepository.Name, program, fsm.Admin},
		{"unknown action", "citus_future", citusops.Request{}, ""},
		{"unknown call", "future", struct{}{}, ""},
		{"no command", admin.Submit.Name, fsm.Envelope{}, ""},
		{"proposal", consensus.Propose.Name, newProposal(t, fsm.BackupBegin{}), ""},
	} {
		if got := lowestRole(t, stateWithSecret(), tc.call, tc.body); got != tc.want {
			t.Errorf("%s requires %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestOperatorCannotClaimToUndoAdminChange(t *testing.T) {
	s := stateWithSecret()
	s.Cluster.Parameters.Changes = []fsm.ParametersChange{
		{Revision: 2, Scope: fsm.ClusterScope, Previous: parametersWith("archive_command", "old")},
		{Revision: 3, Scope: fsm.ClusterScope, Previous: parametersWith("work_mem", "8MB")},
	}
	for undoes, want := range map[uint64]fsm.Role{1: fsm.Admin, 2: fsm.Admin, 3: fsm.Operator} {
		request := putCommand(parametersWith("work_mem", "8MB"))
		request.Undoes = undoes
		if got := lowestRole(t, s, admin.Submit.Name, request); got != want {
			t.Errorf("undoing revision %d requires %q, want %q", undoes, got, want)
		}
	}
}

func newProposal(t *testing.T, c fsm.Command) consensus.ProposeRequest {
	t.Helper()
	data, err := fsm.Encode(c, "id", time.Time{})
	require.NoError(t, err)
	return consensus.ProposeRequest{Data: data}
}

func TestArbiterProposesOnlyAboutItself(t *testing.T) {
	self := fsm.Node{ID: "a", Group: fsm.NoGroup}
	withDatabase, inGroup, other, renamed := self, self, self, self
	renamed.Name = string(viewtest.Coord2)
	withDatabase.Postgres, inGroup.Group, other.ID = "10.0.0.9:5432", 0, "b"
	for _, tc := range []struct {
		body      consensus.ProposeRequest
		isAllowed bool
	}{
		{newProposal(t, fsm.NodePut{Node: self}), true},
		{newProposal(t, fsm.NodeRemove{Node: self.ID}), true},
		{newProposal(t, fsm.NodePut{Node: self, Displaces: []fsm.NodeID{viewtest.Coord2}}), false},
		{newProposal(t, fsm.NodePut{Node: withDatabase}), false},
		{newProposal(t, fsm.NodePut{Node: inGroup}), false},
		{newProposal(t, fsm.NodePut{Node: other}), false},
		{newProposal(t, fsm.NodePut{Node: renamed}), false},
		{newProposal(t, fsm.NodeRemove{Node: other.ID}), false},
		{newProposal(t, fsm.NodeTagsSet{Node: self.ID}), true},
		{newProposal(t, fsm.NodeTagsSet{Node: other.ID}), false},
		{newProposal(t, fsm.UserLogin{}), false},
		// An unknown command in the Raft log would stop every node.
		{consensus.ProposeRequest{Data: []byte(`{"v":1,"type":"future","body":{}}`)}, false},
		{consensus.ProposeRequest{Data: []byte(`{"type":"node_remove","TYPE":"user_put","body":{"node":"a"}}`)}, false},
	} {
		r := rpc.Request{Caller: rpc.Arbiter, From: self.ID, To: viewtest.Coord1, State: stateWithSecret()}
		if _, err := authz.CheckCall(r, consensus.Propose.Name, marshal(t, tc.body)); (err == nil) != tc.isAllowed {
			t.Errorf("%s: got %v, want allowed %v", tc.body.Data, err, tc.isAllowed)
		}
	}
}

func TestRefusalDoesNotRevealParameterValue(t *testing.T) {
	r := rpc.Request{Caller: rpc.Viewer, To: viewtest.Coord1, State: stateWithSecret()}
	right, wrong := parametersWith("archive_command", "push s3cr3t"), parametersWith("archive_command", "push other")
	for call, guesses := range map[string][2]any{
		admin.ValidateParameters.Name: {right, wrong},
		admin.CheckPermission.Name:    {putCommand(right), putCommand(wrong)},
	} {
		_, errRight := authz.CheckCall(r, call, marshal(t, guesses[0]))
		_, errWrong := authz.CheckCall(r, call, marshal(t, guesses[1]))
		require.Error(t, errRight, call)
		require.True(t, reflect.DeepEqual(errRight, errWrong), "%s: %+v: %+v", call, errRight, errWrong)
	}
}

func TestRefusalNamesTheRoleOfTheCommand(t *testing.T) {
	removal := marshal(t, fsm.NodeRemove{Node: viewtest.Coord2})
	_, err := authz.CheckCall(rpc.Request{Caller: rpc.Viewer, State: stateWithSecret()}, admin.Submit.Name, removal)
	require.ErrorContains(t, err, "requires the admin role")
}

func TestEveryCommandHasARule(t *testing.T) {
	var listed []string
	for _, rule := range authz.CommandRules() {
		listed = append(listed, rule.Name)
	}
	slices.Sort(listed)
	listed = slices.Compact(listed)
	if !slices.Equal(listed, fsm.CommandKinds()) {
		t.Errorf("commands.go lists\n%v\nbut the state machine has\n%v", listed, fsm.CommandKinds())
	}
}

func TestAdminCallCarriesOnlyUserCommands(t *testing.T) {
	want := strings.Fields(`backup_begin config_change declaration_put
		group_set maintenance_set node_remove node_tags_set
		operation_drop operation_put parameters_put protocol_set restore_begin restore_move restore_test_begin
		settings_put site_move_begin site_move_end site_resume slot_drop slot_put slot_safe takeover_move
		takeover_successor_set token_drop token_put upgrade_begin upgrade_fail user_drop user_put`)
	var got []string
	for _, kind := range fsm.CommandKinds() {
		body := marshal(t, fsm.Envelope{Type: kind, Body: []byte("{}")})
		r := rpc.Request{Caller: rpc.DatabaseNode, State: stateWithSecret()}
		if _, err := authz.CheckCall(r, admin.Submit.Name, body); err == nil {
			got = append(got, kind)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the call accepts\n%v\nwant\n%v", got, want)
	}
}

func TestOnlyRealRequestsAreAudited(t *testing.T) {
	r := rpc.Request{Caller: rpc.Admin, State: stateWithSecret()}
	removal := marshal(t, fsm.NodeRemove{Node: "\nforged line"})
	wantAudits := map[string]fsm.AuditKind{admin.Submit.Name: fsm.AuditNodeRemoval, admin.CheckPermission.Name: ""}
	for call, want := range wantAudits {
		rule, err := authz.CheckCall(r, call, removal)
		require.NoError(t, err, call)
		require.Equal(t, want, rule.Audit, call)
		require.Empty(t, rule.AuditSubject, call)
	}
	rule, err := authz.CheckCall(r, admin.CreateRepository.Name, marshal(t, fsm.Backups{}))
	require.NoError(t, err, "the creation of a repository is not audited")
	require.NotEmpty(t, rule.Audit)
}

func TestOversizedChangeIsRefusedBeforeItsParts(t *testing.T) {
	r := rpc.Request{Caller: rpc.Operator, State: stateWithSecret()}
	for parts, want := range map[int]string{2: "more than once", 80_000: "80000 parts"} {
		_, err := authz.CheckCommand(r, fsm.ConfigChange{Parameters: make([]fsm.ParametersPut, parts)})
		require.ErrorContains(t, err, want, "%d parts", parts)
	}
}
