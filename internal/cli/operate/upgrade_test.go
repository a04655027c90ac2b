package operate

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestUpgradeFinish(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "upgrade", "finish")
	require.Zero(t, got.Code, got.Err)
	require.Contains(t, got.Out, "nothing to finish", got.Err)
	require.Empty(t, f.Submitted, got.Err)
	for _, id := range f.Leader.State.NodeIDs() {
		f.EditNode(id, func(n *fsm.Node) { n.Protocol = fsm.Protocol + 1 })
	}
	clitest.Golden(t, "upgrade-status", clitest.Invoke(t, f, "", "upgrade", "status").Out)
	if got := clitest.Invoke(t, f, "", "list"); !strings.Contains(got.Out, "the upgrade is not finished") {
		t.Errorf("list does not mention the unfinished upgrade: %s", got.Out)
	}
	got = clitest.Invoke(t, f, "", "upgrade", "finish")
	require.Zero(t, got.Code, "%s: %s", got.Out, got.Err)
	require.Len(t, f.Submitted, 1, "%s: %s", got.Out, got.Err)
	require.Equal(t, fsm.Protocol+1, f.Submitted[0].(fsm.ProtocolSet).Version, "%s: %s", got.Out, got.Err)
	f.EditNode(viewtest.Work1, func(n *fsm.Node) { n.Protocol = f.Leader.State.Cluster.ActiveProtocol })
	if got := clitest.Invoke(t, f, "", "upgrade", "finish"); !strings.Contains(got.Out, "nothing to finish") {
		t.Errorf("with an older node: %s", got.Out)
	}
}
