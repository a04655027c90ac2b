package takeover

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// TestKeptKeysAreListed compares the rules with the list for which TestKeptKeys in test/takeover demands proofs.
func TestKeptKeysAreListed(t *testing.T) {
	var kept []string
	for _, rule := range slices.Concat(localRules, dynamicRules) {
		if rule.verdict == Kept {
			kept = append(kept, strings.Fields(rule.keys)...)
		}
	}
	slices.Sort(kept)
	listed, err := os.ReadFile("testdata/kept-keys.txt")
	kept = slices.Compact(kept)
	if !slices.Equal(kept, strings.Fields(string(listed))) {
		t.Errorf("the rules keep %v, but the list has %s (%v)", kept, listed, err)
	}
}
