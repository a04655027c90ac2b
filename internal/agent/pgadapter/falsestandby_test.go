package pgadapter

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
)

func TestSelectFalseSenders(t *testing.T) {
	topology := agent.Topology{Members: []fsm.Node{{ID: "b", Name: "b"}}}
	name := pgformat.AppName(topology.Members[0], topology.Group.Epoch)
	for what, tc := range map[string]struct {
		sender  pgmanager.Sender
		isFalse bool
	}{
		"a member that has no slot yet":        {pgmanager.Sender{AppName: name, Role: "repl"}, false},
		"a client that the parameter omits":    {pgmanager.Sender{AppName: name}, false},
		"a standby from before the adoption":   {pgmanager.Sender{AppName: "walreceiver", Role: "old"}, false},
		"another role with a member's slot":    {pgmanager.Sender{AppName: name, Role: "cdc", SlotName: "m_b_b"}, true},
		"another role with the name, in caps":  {pgmanager.Sender{AppName: strings.ToUpper(name), Role: "cdc"}, true},
		"another role with the name of nobody": {pgmanager.Sender{AppName: placeholderStandby, Role: "cdc"}, true},
	} {
		found := selectFalseSenders(topology, []pgmanager.Sender{tc.sender}, "repl")
		require.Equal(t, tc.isFalse, len(found) == 1, what)
	}
}

func TestCommitsAreTestedOnlyWhileStandbysLackOne(t *testing.T) {
	var v commitVerifier
	now := time.Now()
	require.False(t, v.admitTest(now, 10, true), "the standbys have everything")
	require.False(t, v.admitTest(now, 10, false), "the missing WAL has no transaction")
	require.True(t, v.admitTest(now, 11, false))
	require.False(t, v.admitTest(now.Add(time.Hour), 12, false), "the first test still waits")
	v.isTesting.Store(false)
	require.False(t, v.admitTest(now, 12, false), "the first test was too recent")
	require.True(t, v.admitTest(now.Add(commitTestInterval), 12, false))
	v.isTesting.Store(false)
	require.False(t, v.admitTest(now.Add(time.Hour), 16, true), "only the test and a restore point have committed")
	require.True(t, v.admitTest(now.Add(time.Hour), 12+maxUntestedTransactions, true), "the standbys never lag")
}
