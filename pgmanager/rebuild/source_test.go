package rebuild

import (
	"testing"
)

func TestProgress(t *testing.T) {
	for _, tc := range []struct {
		line        string
		done, total int64
		ok          bool
	}{
		{"      0/23104 kB (0%), 0/1 tablespace", 0, 23104 << 10, true},
		{"  23113/23104 kB (100%), 1/1 tablespace", 23113 << 10, 23104 << 10, true},
		{"waiting for checkpoint", 0, 0, false},
		{"99999999999999999999/1 kB (1%)", 0, 0, false},
	} {
		d, tot, ok := ParseProgress(tc.line)
		if ok != tc.ok || (ok && (d != tc.done || tot != tc.total)) {
			t.Errorf("%q: %d %d %v", tc.line, d, tot, ok)
		}
	}
}

func TestRemovedWALIsNoDamage(t *testing.T) {
	const removed = "ERROR:  requested WAL segment 000000010000000000000002 has already been removed"
	const checksum = `WARNING:  checksum verification failed in file "./base/5/1", block 0: calculated 1 but expected 2`
	for _, tc := range []struct {
		lines []string
		want  bool
	}{
		{[]string{removed}, true},
		{[]string{checksum, removed}, false},
		{[]string{`ERROR:  could not open file "./base/5/1": Permission denied`}, false},
	} {
		var output checkOutput
		for _, line := range tc.lines {
			output.addLine(line)
		}
		if got := output.failedOnlyOnRecycledWAL(); got != tc.want {
			t.Errorf("%q: got %v, want %v", tc.lines, got, tc.want)
		}
	}
}
