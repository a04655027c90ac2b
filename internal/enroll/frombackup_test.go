package enroll

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestTimelineNeedsNoGroup(t *testing.T) {
	for _, first := range []string{"9", "0=9"} {
		opts, err := ParseFromBackupOptions(fsm.Source{Name: "shop-0"}, fsm.Latest, []string{first, "2=5"})
		require.NoError(t, err)
		require.Equal(t, map[fsm.GroupID]fsm.Timeline{0: 9, 2: 5}, opts.timelines)
	}
}
