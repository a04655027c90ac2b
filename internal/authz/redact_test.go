package authz_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/ops/admin"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

func TestViewerSeesOnlyAllowListedValues(t *testing.T) {
	values := map[string]string{"archive_command": "s3cr3t", "app.endpoint": "s3cr3t", "work_mem": "7MB"}
	lines := []string{`host all all all radius radiussecrets="a,s3cr3t"`}
	p := fsm.Parameters{Values: values, OnTrial: values, HBA: lines}
	st := viewtest.Status(viewtest.Coord1)
	st.State.Cluster.Parameters = fsm.ClusterParameters{
		Revision: 2, Scopes: map[fsm.Scope]fsm.Parameters{fsm.ClusterScope: p},
		Changes: []fsm.ParametersChange{{Previous: p}},
	}
	before := string(marshal(t, st))
	authz.RedactStatus(st)
	if string(marshal(t, st)) != before {
		t.Error("RedactStatus has modified the shared state")
	}
	for _, caller := range []rpc.Caller{rpc.Viewer, rpc.Operator} {
		got, err := authz.RedactAnswer(caller, admin.Status.Name, marshal(t, st))
		require.NoError(t, err)
		require.NotContains(t, string(got), "s3cr3t", got)
		require.Contains(t, string(got), "7MB")
	}
}

func TestOperatorKeepsHiddenValuesAndCannotGuessThem(t *testing.T) {
	r := rpc.Request{Caller: rpc.Operator, To: viewtest.Coord1, State: stateWithSecret()}
	stored := fsm.Parameters{
		Revision: 3, Values: map[string]string{"app.key": "s3cr3t"},
		HBA: []string{"# a comment", "host all all all ldap ldapbindpasswd=s3cr3t"},
	}
	r.State.Cluster.Parameters.Scopes[fsm.ClusterScope] = stored
	for _, value := range []string{authz.Hidden, "s3cr3t", "wrong"} {
		p := authz.RedactParameters(stored)
		p.Values["work_mem"], p.Values["app.key"] = "9MB", value
		require.NoError(t, p.Validate())
		put, _ := fsm.Wrap(putCommand(p))
		change, _ := fsm.Wrap(fsm.ConfigChange{Parameters: []fsm.ParametersPut{putCommand(p)}})
		for call, request := range map[string]any{"admin": put, "check_command": change, authz.ValidationCall: p} {
			body := json.RawMessage(marshal(t, request))
			_, err := authz.CheckOperatorCall(r, call, &body)
			isComplete := strings.Count(string(body), "s3cr3t") == 2 && strings.Contains(string(body), "9MB")
			if (err == nil) != (value == authz.Hidden) || err == nil && !isComplete {
				t.Errorf("%s with %s: got %v and %s", call, value, err, body)
			}
		}
	}
}

func TestOperatorSeesNoValueFromTheNodeFile(t *testing.T) {
	changes := []settings.Change{{Name: "archive_command", NodeValue: "s3cr3t"}, {Name: "work_mem", Current: "7MB"}}
	got, err := authz.RedactAnswer(rpc.Operator, admin.ValidateParameters.Name, marshal(t, changes))
	require.NoError(t, err)
	require.NotContains(t, string(got), "s3cr3t", got)
	require.Contains(t, string(got), "7MB")
}

func TestRedactHBALine(t *testing.T) {
	for line, want := range map[string]string{
		"default":                                      "default",
		"host all all 10.0.0.0/8 scram-sha-256":        "host all all 10.0.0.0/8 scram-sha-256",
		"host all all ::1 ffff:: trust":                "host all all ::1 ffff:: trust",
		"local all all peer map=s3cr3t":                "local all all peer (hidden)",
		`host all all all radius radiussecrets="a, b"`: "host all all all radius (hidden)",
		"host all all all radius radiussecrets = a":    "host all all all radius (hidden)",
		"host all all all ldap,ldapbindpasswd=s3cr3t":  "host all all all (hidden)",
		"host all all all md5# the password is x":      "host all all all md5",
	} {
		if got := authz.RedactHBALine(line); got != want {
			t.Errorf("RedactHBALine(%q) = %q, want %q", line, got, want)
		}
	}
}
