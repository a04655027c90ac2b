package pgformat

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

func TestParsePidFile(t *testing.T) {
	full := "4711\n/data\n1763843000\n5432\n/run/pg\n127.0.0.1\n 131085 7\nready   \n"
	want := PidFile{
		PID: 4711, DataDir: "/data", Started: time.Unix(1763843000, 0).UTC(), Port: 5432,
		SocketDir: "/run/pg", Status: "ready",
	}
	got, err := ParsePidFile([]byte(full))
	require.NoError(t, err)
	require.True(t, cmp.Equal(got, want), got)
	got, err = ParsePidFile([]byte("-12\n/data\n"))
	require.NoError(t, err, "incomplete file")
	require.Equal(t, 12, got.PID, "incomplete file: %+v", got)
	require.Equal(t, "/data", got.DataDir, "incomplete file")
	require.True(t, got.Started.IsZero(), "incomplete file: %+v", got)
	for _, bad := range []string{"", "x\n", "0\n", "1\n/d\nsoon\n", "1\n/d\n5\nport\n"} {
		got, err := ParsePidFile([]byte(bad))
		require.Error(t, err, "%q: %+v", bad, got)
	}
}
