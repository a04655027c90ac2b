package plan

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestChooseOwner(t *testing.T) {
	both := []string{"postgres", "admin"}
	for name, tc := range map[string]struct {
		owner  string
		worker Ownership
		want   string
	}{
		"the initial superuser gets the extension": {"", Ownership{Superusers: both}, "postgres"},
		"another superuser keeps it":               {"admin", Ownership{Superusers: both}, "admin"},
		"the owner cannot log in to a worker":      {"admin", Ownership{Superusers: both[:1]}, "postgres"},
		"no superuser can log in to a worker":      {"postgres", Ownership{}, ""},
		"only a worker is exposed":                 {"postgres", Ownership{Superusers: both, IsExposed: true}, ""},
	} {
		actual := map[fsm.GroupID]Actual{
			0: {Extension: "14.0-1", Ownership: Ownership{Owner: tc.owner, Initial: "postgres", Superusers: both}},
			1: {Extension: "14.0-1", Ownership: tc.worker},
			2: {Missing: true},
		}
		require.Equal(t, tc.want, chooseOwner(0, actual), name)
		require.Empty(t, chooseOwner(1, actual), name)
	}
}
