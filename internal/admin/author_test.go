package admin

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

func TestSetAuthorReplacesForgedNames(t *testing.T) {
	const forged = "root@db1"
	for _, r := range []fsm.Command{
		fsm.OperationPut{Operation: fsm.Operation{By: forged}},
		fsm.OperationDrop{Reason: "cancelled by " + forged},
		fsm.GroupSet{By: forged},
		fsm.ParametersPut{By: forged},
		fsm.UserPut{By: forged},
		fsm.UserDrop{By: forged},
	} {
		body, err := fsm.Encode(r, "", time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		got, err := rpc.Lookup(Submit.Name).SetAuthor("anna", body)
		if err != nil || strings.Contains(string(got), forged) || !strings.Contains(string(got), "anna") {
			t.Errorf("got %s and %v", got, err)
		}
	}
}

func TestUsersLogInAsThemselves(t *testing.T) {
	got, err := rpc.Lookup(Page.Name).SetAuthor("anna", []byte(`{"by":"root@h1","user":false}`))
	if err != nil || string(got) != `{"by":"anna","user":true}` {
		t.Errorf("%s, %v", got, err)
	}
}

// A user chooses the type and the body of a command, and nothing else of its envelope. The node that carries the
// command out receives the command that the permission check has seen, without ambiguous keys.
func TestSetAuthorRebuildsEnvelope(t *testing.T) {
	body := []byte(`{"type":"user_put","TYPE":"group_set","id":"forged","ignore":true,"at":"2001-01-01T00:00:00Z",
		"body":{"retired":true},"Body":{"group":1,"by":"root","BY":"root"}}`)
	m := rpc.Lookup(Submit.Name)
	checked, err := m.Command(body)
	if want := (fsm.GroupSet{Group: 1, By: "root"}); err != nil || !reflect.DeepEqual(checked, want) {
		t.Fatalf("the check sees %+v, %v; want %+v", checked, err, want)
	}
	want, _ := fsm.Encode(fsm.GroupSet{Group: 1, By: "anna"}, "", time.Time{})
	if got, err := m.SetAuthor("anna", body); err != nil || string(got) != string(want) {
		t.Errorf("the node receives %s, %v; want %s", got, err, want)
	}
}
