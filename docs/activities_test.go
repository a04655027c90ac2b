package docs_test

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestManualShowsTheTableOfActivities(t *testing.T) {
	join := func(activities []fsm.Activity) string {
		var names []string
		for _, a := range activities {
			names = append(names, string(a))
		}
		return strings.Join(names, ", ")
	}
	var want strings.Builder
	for _, a := range slices.Sorted(maps.Keys(fsm.Exclusions)) {
		fmt.Fprintf(&want, "| %s | %s | %s |\n", a, join(fsm.Exclusions[a].InGroup), join(fsm.Exclusions[a].Anywhere))
	}
	page, err := os.ReadFile("reference/activities.md")
	if err != nil || !strings.Contains(string(page), "---|\n"+want.String()+"\n") {
		t.Errorf("reference/activities.md must have these rows (%v):\n%s", err, &want)
	}
}
