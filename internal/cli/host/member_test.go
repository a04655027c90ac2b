package host

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/local/statedir"
)

func TestBootstrapOnMemberSuggestsNextStep(t *testing.T) {
	dir := statedir.Dir(t.TempDir())
	require.NoError(t, dir.Save(statedir.Identity{ClusterID: "c", NodeID: "n", Name: "db1", Incarnation: 1}))
	err := checkNotMember(dir)
	for _, want := range []string{"already node db1 of cluster c", "matriarch status", "for a new cluster"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("checkNotMember() = %v, want an error that contains %q", err, want)
		}
	}
}
