package pgadapter

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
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

func TestCommitsAreTestedAtOnceIfStandbysLackOne(t *testing.T) {
	var v commitVerifier
	now := time.Now()
	require.False(t, v.admitTest(now, 10, true), "the standbys have everything")
	require.False(t, v.admitTest(now, 10, false), "the missing WAL has no transaction")
	require.True(t, v.admitTest(now, 11, false))
	require.False(t, v.admitTest(now.Add(time.Hour), 12, false), "the first test still waits")
	v.isTesting.Store(false)
	require.False(t, v.admitTest(now, 12, false), "the first test was too recent")
	require.True(t, v.admitTest(now.Add(commitTestInterval), 12, false))
}

func TestEveryForeignTransactionLeadsToOneTest(t *testing.T) {
	var v commitVerifier
	var point time.Time
	now, xmax := time.Now(), int64(10)
	countTests := func(period time.Duration) (tests int) {
		for end := now.Add(period); !now.After(end); now = now.Add(time.Second) {
			v.discountRestorePoint(point, 30, xmax)
			if v.admitTest(now, xmax, true) {
				tests++
				xmax += pgmanager.TransactionsPerCommitTest
				v.isTesting.Store(false)
			}
		}
		return tests
	}
	require.Zero(t, countTests(time.Minute), "the server is idle")
	xmax++
	require.Equal(t, 1, countTests(maxUntestedTime))
	require.Zero(t, countTests(time.Minute), "only the test has committed")

	xmax += citus.TransactionsPerRestorePoint(30)
	require.Zero(t, countTests(0))
	point = now
	require.Zero(t, countTests(time.Minute), "only a restore point has committed")
	xmax += citus.TransactionsPerRestorePoint(30) + 1
	point = now
	require.Equal(t, 1, countTests(time.Minute), "a client has committed beside a restore point")

	xmax = 5
	require.Zero(t, countTests(time.Minute), "a backup was restored")
	xmax++
	require.Equal(t, 1, countTests(time.Minute), "a client has committed after the restore")

	v.isRetestNeeded.Store(true)
	require.Equal(t, 1, countTests(time.Minute), "the last test had no result")
}
