package admin

import (
	"encoding/json"
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestSetAuthorReplacesForgedNames(t *testing.T) {
	const forged = "root@db1"
	for _, r := range []Request{
		{OperationPut: &fsm.OperationPut{Operation: fsm.Operation{By: forged}}},
		{OperationDrop: &fsm.OperationDrop{Reason: "cancelled by " + forged}},
		{GroupSet: &fsm.GroupSet{By: forged}},
		{ParametersPut: &fsm.ParametersPut{By: forged}},
		{UserPut: &fsm.UserPut{By: forged}},
		{UserDrop: &fsm.UserDrop{By: forged}},
	} {
		body, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		got, err := SetAuthor("anna", CallAdmin, body)
		if err != nil || strings.Contains(string(got), forged) || !strings.Contains(string(got), "anna") {
			t.Errorf("got %s and %v", got, err)
		}
	}
}
