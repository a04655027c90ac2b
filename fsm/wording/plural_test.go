package wording

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestElectionMessageCountsMembersAndStandbys(t *testing.T) {
	for _, tc := range []struct {
		answered, required, standbys int
		want                         string
	}{
		{1, 0, 0, "1 member answered; commits will not wait for a standby"},
		{2, 1, 1, "2 members answered; commits will wait for 1 of 1 standby"},
		{3, 1, 2, "3 members answered; commits will wait for 1 of 2 standbys"},
	} {
		best := fsm.ReasonBestRecruit.With()
		got := Describe(fsm.ReasonElected.With("db2", "0/130000A0", 2, best, tc.answered, tc.required, tc.standbys))
		if !strings.HasSuffix(got, tc.want) {
			t.Errorf("got %q, want the ending %q", got, tc.want)
		}
	}
}
