package cluster

import (
	"testing"

	"matriarch/test/harness/soak"
)

// Chapter is one that stands alone: it begins and ends with a healthy cluster.
type Chapter struct {
	Name string
	Play func(t *testing.T)
}

// RunSome runs the first count chapters in order, or all chapters if soak testing is enabled.
func (c *Cluster) RunSome(count int, chapters ...Chapter) {
	for _, ch := range soak.Limit(c.T, count, chapters) {
		c.Run(ch.Name, ch.Play)
	}
}
