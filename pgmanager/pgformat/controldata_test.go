package pgformat

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

func TestParseControlData(t *testing.T) {
	got, err := ParseControlData([]byte(controlSample))
	want := ControlData{
		SystemID: "7575757575757575757", State: "shut down in recovery", Checkpoint: 0x5000028, Redo: 0x5000000,
		Timeline:       2,
		MinRecoveryEnd: 0x50000D8, MinRecoveryTimeline: 3, SegmentSize: 16 << 20, WALLevel: "logical",
		WALLogHints: true, Checksums: true,
		MaxConnections: 200, MaxWorkerProcesses: 24, MaxWALSenders: 10, MaxPreparedXacts: 400, MaxLocksPerXact: 64,
	}
	diff := cmp.Diff(want, got)
	require.NoError(t, err)
	require.Empty(t, diff)
	require.True(t, got.Clean(), "Clean or LastTimeline returned a wrong result")
	require.EqualValues(t, 3, got.LastTimeline())
	require.False(t, (ControlData{State: "in production"}).Clean())
	for line := range strings.Lines(controlSample) {
		if strings.HasPrefix(line, "pg_control version") {
			continue
		}
		_, err := ParseControlData([]byte(strings.Replace(controlSample, line, "", 1)))
		require.Error(t, err, line)
	}
	_, err = ParseControlData([]byte(strings.Replace(controlSample, "7575", "\n7575", 1)))
	require.Error(t, err, "accepted without a system identifier")
	_, err = ParseControlData([]byte(strings.Replace(controlSample, "16777216", "17", 1)))
	require.Error(t, err, "accepted segment size 17")
}

func FuzzParseControlData(f *testing.F) {
	f.Add([]byte(controlSample))
	f.Add([]byte(strings.ReplaceAll(controlSample, "\n", "\r\n")))
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := ParseControlData(b)
		if err != nil {
			return
		}
		if !ValidSegmentSize(c.SegmentSize) || c.SystemID == "" {
			t.Fatalf("read as %+v", c)
		}
		// An unknown line, such as a newer version may print, changes nothing.
		more, err := ParseControlData(append([]byte("Something new:  1\n"), b...))
		if err != nil || !cmp.Equal(c, more) {
			t.Fatalf("an additional line changed %+v to %+v: %v", c, more, err)
		}
	})
}
