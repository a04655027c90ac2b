package pgmanager

import "testing"

func TestSourceCheckDoesNotWaitForArchive(t *testing.T) {
	p := primary(t)
	p.restartWith("archive_mode = on", "archive_command = 'false'")
	if mode := value[string](p, "SHOW archive_mode"); mode == "off" {
		t.Fatal("the source does not archive")
	}
	p.must(p.checkSourceReadable(p.ctx(), p.upstream(p, epoch(1)), source{}))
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
