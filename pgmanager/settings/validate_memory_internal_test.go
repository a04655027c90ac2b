package settings

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFindMemoryCauses(t *testing.T) {
	const overflow = math.MaxUint64
	for name, c := range map[string]struct {
		sizes map[string]uint64 // the size with only the named change; without any change, it is 100
		want  []string
	}{
		"one overflows":        {map[string]uint64{"a": overflow, "b": 100}, []string{"a"}},
		"each overflows alone": {map[string]uint64{"a": overflow, "b": overflow}, []string{"a", "b"}},
		"already too large":    {map[string]uint64{"a": 100, "b": 100}, nil},
	} {
		sizeWithout := func(except ...string) (uint64, error) {
			size := uint64(100)
			for parameter, alone := range c.sizes {
				if !slices.Contains(except, parameter) {
					size = max(size, alone)
				}
			}
			return size, nil
		}
		need, _ := sizeWithout()
		got, err := findMemoryCauses([]string{"a", "b"}, need, sizeWithout)
		require.NoError(t, err, name)
		require.True(t, slices.Equal(got, c.want), "%s: %+v: %+v", name, got, c.want)
	}
}
