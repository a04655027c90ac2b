package fence

import (
	"os"
	"strconv"
	"strings"
	"testing"
)

func readResidentFileKB(t *testing.T) int {
	t.Helper()
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, "RssFile:"); ok {
			n, err := strconv.Atoi(strings.Fields(rest)[0])
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
	}
	t.Fatal("no RssFile in /proc/self/status")
	return 0
}

func TestReleaseStartupPagesReducesResidentMemory(t *testing.T) {
	before := readResidentFileKB(t)
	n, err := ReleaseStartupPages()
	if err != nil {
		t.Fatal(err)
	}
	if after := readResidentFileKB(t); n == 0 || after >= before {
		t.Errorf("released mappings of %d bytes; %d kB were resident before, %d after", n, before, after)
	}
}
