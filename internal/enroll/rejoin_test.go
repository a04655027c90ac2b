package enroll

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
)

func TestDescribeNodeOmitsGroupWithoutCitus(t *testing.T) {
	n := config.Node{Name: "n2"}
	if plain, citus := DescribeNode(n, false), DescribeNode(n, true); plain != "n2" || citus != "n2 of group 0" {
		t.Errorf("without Citus: %q, with Citus: %q", plain, citus)
	}
}

// TestCopyOfHostIsNotToldToRemoveOriginal checks the hint for a host that has the files of a node.
func TestCopyOfHostIsNotToldToRemoveOriginal(t *testing.T) {
	old := config.Config{StateDir: "/state", Node: config.Node{Name: "n2"}}
	hint := suggestNewJoin("/n2.yml", old)
	require.Contains(t, hint, "move /state and /n2.yml away")
	require.NotContains(t, hint, "matriarch remove")
}
