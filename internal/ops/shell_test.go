package ops

import (
	"os/exec"
	"testing"
)

func TestQuoteForShell(t *testing.T) {
	words := []string{"", "a=b", "=ls", "a b", "it's", "$(id)`id`;|&*~!", "a\nb\x1b1'\\", "\u202ex", "\xff"}
	for _, word := range words {
		got, err := exec.CommandContext(t.Context(), "bash", "-c", "printf %s "+quoteForShell(word)).Output()
		if err != nil || string(got) != word || HasUnprintable(quoteForShell(word)) {
			t.Errorf("%q is quoted as %s, which bash reads as %q: %v", word, quoteForShell(word), got, err)
		}
	}
}
