package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadSnapshotRefuses(t *testing.T) {
	for snapshot, want := range map[string]string{
		"":  "EOF",
		"{": "EOF",
		`{"format":2,"min_reader":99,"state":{}}`:          "requires protocol version 99",
		`{"format":2,"min_reader":1,"state":null}`:         "cannot read",
		`{"format":3,"min_reader":1,"state":{}}`:           "has format 3",
		`{"format":3,"min_reader":1,"state":{"nodes":[]}}`: "has format 3",
		`{"format":1,"min_reader":1,"state":{}}`:           "unreleased build",
		`{"state":{}}`:                                     "unreleased build",
	} {
		_, err := ReadSnapshot(strings.NewReader(snapshot))
		require.ErrorContains(t, err, want, snapshot)
	}
}

func TestLogOfAnotherFormatIsRefused(t *testing.T) {
	first, err := Encode(everyCommand()[0], "", testTime)
	must(t, err)
	running, _ := Apply(NewState(), 1, first)
	for format, want := range map[string]string{"": "unreleased build", `,"format":3`: "has format 3"} {
		entry := []byte(strings.Replace(string(first), `,"format":2`, format, 1))
		if _, res := Apply(NewState(), 1, entry); !res.Fatal || !strings.Contains(res.Reason, want) {
			t.Errorf("%q: got %+v, want %q", format, res, want)
		}
		if _, res := Apply(running, 2, entry); res.Fatal || res.OK {
			t.Errorf("%q: a later entry must be refused without stopping the cluster: %+v", format, res)
		}
	}
}
