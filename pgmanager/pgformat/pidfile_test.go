package pgformat

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestParsePidFile(t *testing.T) {
	full := "4711\n/data\n1763843000\n5432\n/run/pg\n127.0.0.1\n 131085 7\nready   \n"
	want := PidFile{
		PID: 4711, DataDir: "/data", Started: time.Unix(1763843000, 0).UTC(), Port: 5432,
		SocketDir: "/run/pg", Status: "ready",
	}
	if got, err := ParsePidFile([]byte(full)); err != nil || !cmp.Equal(got, want) {
		t.Errorf("%+v %v", got, err)
	}
	got, err := ParsePidFile([]byte("-12\n/data\n"))
	if err != nil || got.PID != 12 || got.DataDir != "/data" || !got.Started.IsZero() {
		t.Errorf("incomplete file: %+v %v", got, err)
	}
	for _, bad := range []string{"", "x\n", "0\n", "1\n/d\nsoon\n", "1\n/d\n5\nport\n"} {
		if got, err := ParsePidFile([]byte(bad)); err == nil {
			t.Errorf("%q was accepted as %+v", bad, got)
		}
	}
}
