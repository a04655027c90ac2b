package authz_test

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/api/admin"
	"matriarch/internal/security/authz"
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
	got, err := authz.RedactAnswer(rpc.Viewer, admin.Status.Name, marshal(t, st))
	if err != nil || strings.Contains(string(got), "s3cr3t") || !strings.Contains(string(got), "7MB") {
		t.Errorf("got %s and %v", got, err)
	}
}

func TestOperatorSeesNoValueFromTheNodeFile(t *testing.T) {
	changes := []settings.Change{{Name: "archive_command", NodeValue: "s3cr3t"}, {Name: "work_mem", Current: "7MB"}}
	got, err := authz.RedactAnswer(rpc.Operator, admin.ValidateParameters.Name, marshal(t, changes))
	if err != nil || strings.Contains(string(got), "s3cr3t") || !strings.Contains(string(got), "7MB") {
		t.Errorf("got %s and %v", got, err)
	}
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
