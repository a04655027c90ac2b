package ops

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQuoteForShell(t *testing.T) {
	words := []string{"", "a=b", "=ls", "a b", "it's", "$(id)`id`;|&*~!", "a\nb\x1b1'\\", "\u202ex", "\xff"}
	for _, word := range words {
		got, err := exec.CommandContext(t.Context(), "bash", "-c", "printf %s "+quoteForShell(word)).Output()
		require.NoError(t, err, word)
		require.Equal(t, word, string(got), word)
		require.False(t, HasUnprintable(quoteForShell(word)), word)
	}
}
