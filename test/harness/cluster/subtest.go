package cluster

import (
	"testing"

	"matriarch/test/harness/full"
)

// Subtest is a subtest that does not depend on the others, because it starts and ends with a healthy cluster.
type Subtest struct {
	Name string
	Run  func(t *testing.T)
}

// RunAll runs the subtests in order.
func (c *Cluster) RunAll(subtests ...Subtest) {
	for _, s := range subtests {
		c.Run(s.Name, s.Run)
	}
}

// RunLimited runs the first count subtests in order, or all of them in `make test-full`.
func (c *Cluster) RunLimited(count int, subtests ...Subtest) {
	c.RunAll(full.Limit(c.T, count, subtests)...)
}
