package coded

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func newTestTable() *Table[string, []any] {
	return NewTable(func(code string, args ...any) []any { return append([]any{code}, args...) })
}

func TestLabelsAreNotStored(t *testing.T) {
	code := Declare2(newTestTable().Entry("behind"), func(Text[int], Text[Expected[int]]) string { return "" })
	require.Equal(t, []any{"behind", 1, 2}, code.With(1, AsExpected(2)))
}

func TestDescribeAcceptsAnyNumberOfArguments(t *testing.T) {
	table := newTestTable()
	Declare2(table.Entry("line"), func(file Text[File], line Text[int]) string {
		return fmt.Sprintf("%s:%s", file, line)
	})
	for want, args := range map[string][]string{
		":": nil, "a:": {"a"}, "a:1": {"a", "1"}, "b:2": append([]string{"b", "2"}, make([]string, 20)...),
	} {
		got, isKnown := table.Describe("line", args)
		require.True(t, isKnown)
		require.Equal(t, want, got)
	}
	_, isKnown := table.Describe("future", nil)
	require.False(t, isKnown)
}

func TestListAmbiguous(t *testing.T) {
	table := newTestTable()
	Declare2(table.Entry("distinct"), func(Text[File], Text[string]) string { return "" })
	Declare3(table.Entry("equal"), func(Text[string], Text[int], Text[string]) string { return "" })
	require.Equal(t, []string{"equal"}, table.ListAmbiguous())
	require.Panics(t, func() { table.Entry("equal") })
}
