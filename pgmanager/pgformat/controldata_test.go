package pgformat

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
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
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Fatalf("%v\n%s", err, diff)
	}
	if !got.Clean() || got.LastTimeline() != 3 || (ControlData{State: "in production"}).Clean() {
		t.Error("Clean or LastTimeline returned a wrong result")
	}
	for line := range strings.Lines(controlSample) {
		if strings.HasPrefix(line, "pg_control version") {
			continue
		}
		if _, err := ParseControlData([]byte(strings.Replace(controlSample, line, "", 1))); err == nil {
			t.Errorf("accepted without %q", line)
		}
	}
	if _, err := ParseControlData([]byte(strings.Replace(controlSample, "7575", "\n7575", 1))); err == nil {
		t.Error("accepted without a system identifier")
	}
	if _, err := ParseControlData([]byte(strings.Replace(controlSample, "16777216", "17", 1))); err == nil {
		t.Error("accepted segment size 17")
	}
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
