//go:build bench

package e2e

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
)

// TestSiteCosts measures what a standby site costs a Citus cluster, and how long both kinds of move take.
func TestSiteCosts(t *testing.T) {
	needsRealCitus(t)
	l := newSiteLab(t)
	if l == nil {
		return
	}
	const pointEvery = 15 * time.Second
	l.startCitusSites(pointEvery.String())
	waitBackups(l.Cluster, 1)
	waitRestorePoint(l.Cluster, time.Now())
	a0 := l.Named("a0")
	measureTransfers(t, a0, "one site", 2*pointEvery)
	for group := range 3 {
		l.add(fsm.GroupID(group), fmt.Sprint("b", group))
	}
	l.waitReady("main")
	measureTransfers(t, a0, "two sites", 2*pointEvery)

	var writers []*cluster.Writer
	for group := range 3 {
		writers = append(writers, l.Write(group))
	}
	began := time.Now()
	l.switchOver("b")
	for group, w := range writers {
		gap, _ := w.Gap(began)
		t.Logf("RESULT write gap of group %d in a site switchover: %s", group, gap)
	}

	l.link.Cut(cluster.AllPorts)
	l.powerOff("b")
	began = time.Now()
	l.failOver("main")
	for group, w := range writers {
		w.WaitAck()
		first, _ := w.FirstOn(l.WaitPrimary(group), began)
		t.Logf("RESULT first write of group %d after the command: %s", group, first.Sub(began))
	}
	// The site was lost just after it had become ready. Up to one interval later, the point would be the same.
	loss := began.Sub(l.State().Cluster.Sites.Failover.Point.At)
	t.Logf("RESULT loss: %s, and at worst %s more", loss, pointEvery)
}

func measureTransfers(t *testing.T, n *cluster.Node, what string, length time.Duration) {
	conn, err := n.Connect(t.Context(), cluster.Database)
	var took []time.Duration
	for end := time.Now().Add(length); err == nil && time.Now().Before(end); {
		began := time.Now()
		err = transfer(t.Context(), conn)
		took = append(took, time.Since(began))
	}
	require.NoError(t, err)
	defer conn.Close(t.Context())
	slices.Sort(took)
	t.Logf("RESULT a transfer with %s: median %s, mean %s, slowest %s", what, took[len(took)/2],
		length/time.Duration(len(took)), took[len(took)-1])
}
