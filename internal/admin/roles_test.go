package admin_test

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
	"matriarch/pgmanager"
)

func body(t *testing.T, v any) json.RawMessage {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestEveryCommandHasARole: a new field of Request needs a line in the table of roles, and a client cannot say who asks.
func TestEveryCommandHasARole(t *testing.T) {
	s := viewtest.Status(viewtest.Coord1).State
	for f := range reflect.TypeFor[admin.Request]().Fields() {
		var r admin.Request
		reflect.ValueOf(&r).Elem().FieldByIndex(f.Index).Set(reflect.New(f.Type.Elem()))
		if takes, err := admin.TakesCall(s, admin.CallAdmin, body(t, r)); err != nil || !fsm.Admin.Covers(takes.Role) || takes.Role == fsm.Viewer {
			t.Errorf("%s takes %+v, %v: add it to commands in roles.go", f.Name, takes, err)
		}
	}
}

func TestRolesOfCalls(t *testing.T) {
	s := viewtest.Status(viewtest.Coord1).State
	s.Cluster.Tuning = fsm.Tuning{Revision: 3, Scopes: map[fsm.Scope]fsm.Parameters{fsm.EveryServer: {
		Values: map[string]string{"work_mem": "4MB", "archive_command": "push --key s3cr3t %p"}, HBA: []string{"host all all all scram-sha-256"}, Revision: 3,
	}}}
	set := func(name, value string) *fsm.ParametersPut {
		p := s.Cluster.Tuning.Scopes[fsm.EveryServer]
		p.Values = map[string]string{"work_mem": "4MB", "archive_command": "push --key s3cr3t %p", name: value}
		return &fsm.ParametersPut{Scope: fsm.EveryServer, Base: 3, Parameters: p}
	}
	lines := set("work_mem", "4MB")
	lines.Parameters.HBA = []string{"host all all all trust"}
	std := set("work_mem", "8MB") // the default lines, written in two ways
	std.Scope, std.Parameters.HBA = fsm.AllWorkers, nil
	std.Parameters.Values = map[string]string{"work_mem": "8MB"}
	s.Cluster.Tuning.Scopes[fsm.AllWorkers] = fsm.Parameters{HBA: []string{fsm.DefaultLine}}
	early := set("work_mem", "8MB")
	early.Base = 4
	operation := func(op fsm.Operation) admin.Request {
		return admin.Request{OperationPut: &fsm.OperationPut{Operation: op}}
	}
	for name, tt := range map[string]struct {
		call string
		req  any
		want fsm.Role // empty: for nodes only
	}{
		"status":                 {admin.CallStatus, struct{}{}, fsm.Viewer},
		"dry run":                {admin.CallWouldSwitch, admin.SwitchQuestion{}, fsm.Viewer},
		"restart":                {admin.CallRestart, struct{}{}, fsm.Operator},
		"switchover":             {admin.CallAdmin, operation(fsm.Operation{Kind: fsm.Switchover}), fsm.Operator},
		"accepts loss":           {admin.CallAdmin, operation(fsm.Operation{Kind: fsm.Failover, AcceptLoss: true}), fsm.Admin},
		"trusts a directory":     {admin.CallAdmin, operation(fsm.Operation{Kind: fsm.Failover, Trust: true}), fsm.Admin},
		"pause":                  {admin.CallAdmin, admin.Request{GroupSet: &fsm.GroupSet{Group: 1, Paused: new(true), By: "x"}}, fsm.Operator},
		"no standby confirms":    {admin.CallAdmin, admin.Request{GroupSet: &fsm.GroupSet{Group: 1, Mode: fsm.Off}}, fsm.Admin},
		"harmless parameter":     {admin.CallAdmin, admin.Request{ParametersPut: set("work_mem", "8MB")}, fsm.Operator},
		"beside default lines":   {admin.CallAdmin, admin.Request{ParametersPut: std}, fsm.Operator},
		"search_path":            {admin.CallAdmin, admin.Request{ParametersPut: set("search_path", "app")}, fsm.Operator},
		"runs a program":         {admin.CallAdmin, admin.Request{ParametersPut: set("archive_command", "x")}, fsm.Admin},
		"loads a library":        {admin.CallAdmin, admin.Request{ParametersPut: set("session_preload_libraries", "x")}, fsm.Admin},
		"names a file":           {admin.CallAdmin, admin.Request{ParametersPut: set("ssl_crl_dir", "/x")}, fsm.Admin},
		"runs code of a library": {admin.CallAdmin, admin.Request{ParametersPut: set("plperl.on_init", "x")}, fsm.Admin},
		"loses commits":          {admin.CallAdmin, admin.Request{ParametersPut: set("fsync", "off")}, fsm.Admin},
		"lines of hba":           {admin.CallAdmin, admin.Request{ParametersPut: lines}, fsm.Admin},
		"ahead of its base":      {admin.CallAdmin, admin.Request{ParametersPut: early}, fsm.Admin},
		"a new user":             {admin.CallAdmin, admin.Request{UserPut: &fsm.UserPut{}}, fsm.Admin},
		"looks at citus":         {admin.CallCitus, admin.CitusRequest{Do: admin.CitusPlan}, fsm.Viewer},
		"rebalance":              {admin.CallCitus, admin.CitusRequest{Do: admin.CitusRebalance}, fsm.Operator},
		"ends a group":           {admin.CallCitus, admin.CitusRequest{Do: admin.CitusRemove}, fsm.Admin},
		"looks at keys":          {admin.CallKeys, admin.KeysRequest{Do: admin.KeysShow}, fsm.Viewer},
		"takes keys":             {admin.CallKeys, admin.KeysRequest{Do: admin.KeysHand}, fsm.Admin},
		"raft's proposals":       {"propose", struct{}{}, ""},
		"no command":             {admin.CallAdmin, admin.Request{}, ""},
	} {
		takes, err := admin.TakesCall(s, tt.call, body(t, tt.req))
		if takes.Role != tt.want || (err != nil) != (tt.want == "") {
			t.Errorf("%s: %+v, %v", name, takes, err)
		}
	}
}

// TestInNameOf: what the client writes of who asks never reaches the log.
func TestInNameOf(t *testing.T) {
	const forged = "root@db1"
	for _, r := range []admin.Request{
		{OperationPut: &fsm.OperationPut{Operation: fsm.Operation{By: forged, Sick: true}}},
		{OperationDrop: &fsm.OperationDrop{Reason: "cancelled by " + forged}},
		{GroupSet: &fsm.GroupSet{By: forged}},
		{ParametersPut: &fsm.ParametersPut{By: forged}},
		{UserPut: &fsm.UserPut{By: forged}},
		{UserDrop: &fsm.UserDrop{By: forged}},
	} {
		got, err := admin.InNameOf("anna", admin.CallAdmin, body(t, r))
		if err != nil || strings.Contains(string(got), forged) || !strings.Contains(string(got), "anna") || strings.Contains(string(got), `"sick"`) {
			t.Errorf("%s, %v", got, err)
		}
	}
}

func TestViewersSeeNoSecrets(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	p := fsm.Parameters{Values: map[string]string{"archive_command": "s3cr3t", "work_mem": "4MB"}, HBA: []string{`host all all all ldap ldapserver=x ldapbindpasswd="s3cr3t word"`}}
	st.State.Cluster.Tuning = fsm.Tuning{Revision: 2, Scopes: map[fsm.Scope]fsm.Parameters{fsm.EveryServer: p}, Past: []fsm.ParametersChange{{Was: p}}}
	got, err := admin.ForViewer(admin.CallStatus, body(t, st))
	if err != nil || strings.Contains(string(got), "s3cr3t") {
		t.Fatalf("%v: %s", err, got)
	}
	var seen view.Status
	if err := json.Unmarshal(got, &seen); err != nil {
		t.Fatal(err)
	}
	if now := seen.State.Cluster.Tuning.Scopes[fsm.EveryServer]; now.Values["work_mem"] != "4MB" || now.HBA[0] != "host all all all ldap ldapserver=x ldapbindpasswd=hidden" {
		t.Errorf("%+v", now)
	}
	// What a viewer tries on top of what it was shown changes only what it changed.
	got, err = admin.ForViewer(admin.CallJudge, body(t, []pgmanager.Change{{Name: "archive_command", Now: "s3cr3t", Then: "hidden"}, {Name: "restore_command", Now: "s3cr3t", Then: "x"}, {Name: "work_mem", Now: "4MB"}}))
	if err != nil || strings.Contains(string(got), "s3cr3t") || strings.Contains(string(got), "archive_command") || !strings.Contains(string(got), "4MB") {
		t.Errorf("%v: %s", err, got)
	}
}

func TestCreationOfRepositoryIsAudited(t *testing.T) {
	request := body(t, admin.BackupsRequest{Do: admin.BackupsPrepare})
	takes, err := admin.TakesCall(fsm.NewState(), admin.CallBackups, request)
	if err != nil || takes.Role != fsm.Admin || takes.What == "" {
		t.Errorf("%+v, %v; want the admin role and a line for the history", takes, err)
	}
}
