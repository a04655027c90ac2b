package wording

import (
	"os"
	"regexp"
	"testing"

	"matriarch/fsm"
)

func TestEveryHintHasAText(t *testing.T) {
	source, err := os.ReadFile("../../fsm/hint.go")
	codes := regexp.MustCompile(`HintCode = "(\w+)"`).FindAllStringSubmatch(string(source), -1)
	if err != nil || len(codes) != len(hintTexts) {
		t.Fatalf("%d codes, %d texts, error %v", len(codes), len(hintTexts), err)
	}
	for _, code := range codes {
		if Hint(fsm.Hint{Code: fsm.HintCode(code[1])}) == "" {
			t.Errorf("%s has no text", code[1])
		}
	}
}

func TestRefusal(t *testing.T) {
	for want, hint := range map[string]fsm.Hint{
		"no primary; use 'matriarch failover --group 2' instead": {Code: fsm.HintFailOver, Arg: "2"},
		"no primary": {Code: "from a newer node", Arg: "2"},
	} {
		if got := Refusal(fsm.Result{Reason: "no primary", Hint: hint}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
