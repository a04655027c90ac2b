package discovery

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestCheckFilesApplied(t *testing.T) {
	answer := func(f Files) Answer { return Answer{Host: "b", Files: f} }
	applied := answer(Files{Digest: "new"})
	for _, tc := range []struct {
		other   Answer
		isFinal bool
		want    string
	}{
		{applied, true, "<nil>"},
		{answer(Files{Digest: "old"}), false, "another declaration or password: b"},
		{answer(Files{Digest: "old", Obstacle: "bad value", HasFailed: true}), false, "another declaration"},
		{answer(Files{Digest: "new", Obstacle: "bad value", HasFailed: true}), true, "bad value"},
		{answer(Files{Digest: "new", Obstacle: "restarting"}), false, "restarting"},
		{Answer{Err: io.EOF}, false, "does not answer"},
	} {
		isFinal, err := CheckFilesApplied("new", []Answer{applied, tc.other})
		if isFinal != tc.isFinal || !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%+v: got %t, %v", tc.other, isFinal, err)
		}
	}
}

func TestCheckNoRollingUpdate(t *testing.T) {
	answers := []Answer{
		{Host: "a"},
		{Host: "b", IsTerminating: true},
		{Host: "c", Err: io.EOF},
		{Host: "d", HasStartedRecently: true},
	}
	if err := CheckNoRollingUpdate(answers); !strings.HasSuffix(fmt.Sprint(err), ": b, c, d") {
		t.Error(err)
	}
}
