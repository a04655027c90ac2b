package message

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestList(t *testing.T) {
	require.Empty(t, List([]string{}))
	require.Equal(t, `a, "b\nc\x1b"`, List([]string{"a", "b\nc\x1b"}))
	require.Equal(t, "t, t, t, t, t, t, t, t, t, t", List(strings.Fields(strings.Repeat("t ", 10))))
	require.Equal(t, "t, t, t, t, t, t, t, t, t, t and 4990 more", List(strings.Fields(strings.Repeat("t ", 5000))))
}

func TestListAll(t *testing.T) {
	require.Empty(t, ListAll([]string{}))
	require.Equal(t, "a, b, c, d, e, f, g, h, i, j,\n  k, l", ListAll(strings.Split("abcdefghijkl", "")))
}
