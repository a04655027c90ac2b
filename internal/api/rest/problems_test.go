package rest

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestProblemsMatchClusterView(t *testing.T) {
	read := func(st view.Status) (out problemList) {
		if err := json.Unmarshal(requestWithToken(t, st, http.MethodGet, "/problems").Body.Bytes(), &out); err != nil {
			t.Fatal(err)
		}
		return out
	}
	notInJSON := cmp.Options{ // JSON has Step as one string, which is compared.
		cmpopts.IgnoreFields(view.Problem{}, "Headline", "Help", "Step"),
		cmpopts.IgnoreFields(view.Summary{}, "Help", "Key", "Step"),
	}
	for name, st := range viewtest.States() {
		got, want := read(st), view.NewCluster(st)
		diff := cmp.Diff(want.Problems, got.Problems, notInJSON) + cmp.Diff(&want.Summary, got.Summary, notInJSON)
		if diff != "" || got.Complete != st.Raft.Leads {
			t.Errorf("%s: complete %v\n%s", name, got.Complete, diff)
		}
	}
	if got := read(viewtest.Status(viewtest.Coord2)); got.Complete || got.Leader != "10.0.0.1:8008" ||
		got.Summary != nil || len(got.Problems) > 0 {
		t.Errorf("a follower of a healthy cluster: %+v", got)
	}
}
