package agent

import (
	"testing"
	"time"

	"matriarch/fsm"
)

func TestTimelineEpochsAreStoredBeforeFollowing(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() {
			b.obs.PG.ReplayComplete, b.obs.PG.Streaming = true, false
			b.updateGroup(func(g *fsm.Group) {
				g.Epoch, g.Lease.Epoch = epochN(2), epochN(2)
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 100})
			})
		})
		time.Sleep(time.Second)
		b.assertOrder("configure open from= ", "lineage 1=0.0 2=1.1 3=1.2", "configure open from=a 1.2")
	})
}
