package admin

import (
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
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
		got, err := SetAuthor("anna", Submit.Name, body)
		if err != nil || strings.Contains(string(got), forged) || !strings.Contains(string(got), "anna") {
			t.Errorf("got %s and %v", got, err)
		}
	}
}
