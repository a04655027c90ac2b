package admin

import (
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
