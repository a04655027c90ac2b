package rest

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestProblemsMatchClusterView(t *testing.T) {
	read := func(st view.Status) (out problemList) {
		require.NoError(t, json.Unmarshal(requestWithToken(t, st, http.MethodGet, "/problems").Body.Bytes(), &out))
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
	got := read(viewtest.Status(viewtest.Coord2))
	require.False(t, got.Complete, "a follower of a healthy cluster: %+v", got)
	require.Equal(t, "10.0.0.1:8008", got.Leader)
	require.Nil(t, got.Summary)
	require.Empty(t, got.Problems)
}
