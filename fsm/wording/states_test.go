package wording_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/fsm/wording"
)

func TestNoNodeStateIsDisplayedAsACode(t *testing.T) {
	source, err := os.ReadFile("../../fsm/report.go")
	if err != nil {
		t.Fatal(err)
	}
	_, actions, _ := strings.Cut(string(source), "These states name the other actions")
	states := regexp.MustCompile(`NodeState = "(\w+)"`).FindAllStringSubmatch(actions, -1)
	if len(states) == 0 {
		t.Fatal("no states found")
	}
	for _, match := range states {
		state := fsm.NodeState(match[1])
		if text := wording.Describe(state); text != wording.NodeState(state) || text == match[1] {
			t.Errorf("state %s is displayed as %q", state, text)
		}
	}
}
