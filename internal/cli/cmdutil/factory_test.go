package cmdutil

import (
	"strings"
	"testing"
)

func TestYesSkipsOnlyTheQuestion(t *testing.T) {
	var stderr strings.Builder
	f := &Factory{AssumeYes: true}
	f.Err = &stderr
	const plan = "All sessions end.\nWarning: a slot is lost."
	if err := f.Confirm("yes", plan); err != nil || stderr.String() != plan+"\n" {
		t.Errorf("got %v and %q, want only the plan", err, &stderr)
	}
}
