package fsm

import (
	"bytes"
	"testing"
)

func TestReadSnapshotRefuses(t *testing.T) {
	for _, s := range []string{
		"", "{", `{"format":9,"min_reader":99,"state":{}}`,
		`{"format":1,"min_reader":1,"state":null}`,
	} {
		if _, err := ReadSnapshot(bytes.NewBufferString(s)); err == nil {
			t.Errorf("%q was read", s)
		}
	}
}
