package inspect

import (
	"strings"
	"testing"

	"matriarch/internal/tty"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestHistoryExplainsAtLeast(t *testing.T) {
	var out strings.Builder
	renderChanges(tty.Of(&out), []view.Change{{Done: true, Timed: true, AtLeast: true, GapMS: 563}}, view.Cluster{At: viewtest.Now, ShowsGroups: true})
	clitest.WantPhrases(t, out.String(), "at least 563 ms", "does not include the time until Matriarch detected the failure")
}
