package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRotateHosts(t *testing.T) {
	const dsn = "dbname='app' host='n1,n2,n3' port='1,1,1'"
	for first, want := range map[string]string{"n2": "dbname='app' host='n2,n3,n1' port='1,1,1'", "n4": dsn} {
		if got := rotateHosts(dsn, first); got != want {
			t.Errorf("%s first: got %q, want %q", first, got, want)
		}
	}
}

func TestCountErrors(t *testing.T) {
	l := newLibpqLoad()
	l.recordOutcomes(strings.NewReader(`00:00:01 1000000000 proxy-lock failed connection refused
00:00:03 3000000000 proxy-lock connected 10.77.0.2
00:00:04 4000000000 proxy-lock committed 1
00:00:05 5000000000 proxy-lock failed server closed the connection
00:00:06 6000000000 gateway-lock failed server closed the connection`))
	require.Equal(t, 1, l.countErrors(time.Unix(2, 0), gatewayRoute))
	require.Equal(t, 2, l.countErrors(time.Unix(2, 0), gatewayRoute, proxyRoute))
}

func TestGatewayMisses(t *testing.T) {
	r := caseResult{system: matriarchSystem, failure: failure{limits: hostLimits}}
	require.Empty(t, r.listMisses())
	r.ViaGateway = routeGap{Took: 6 * time.Second, Workload: "lock"}
	r.NeedlessErrors = 1
	require.Contains(t, formatMatrix(failureMatrix, []caseResult{r}),
		"| 6.0 s (lock) | - | - | 5 / 5 / 12 s | 0 | gateway over limit, needless errors through the gateway |")
}

func TestOnlyMatriarchHasGatewayClients(t *testing.T) {
	require.Len(t, routes{viaGateway: "g", viaProxy: "p", viaString: "s"}.listClients(), 3*len(libpqWorkloads))
	require.Len(t, routes{viaProxy: "p", viaString: "s"}.listClients(), 2*len(libpqWorkloads))
}

func TestLoadMissesFailOnlyMatriarch(t *testing.T) {
	r := caseResult{system: matriarchSystem, load: &loads[0]}
	r.ViaProxy.Took = time.Minute
	require.False(t, r.failsRun(), "slow commits are no miss")
	for _, miss := range []loadResult{
		{Failovers: 1}, {WithoutStandby: time.Second}, {ClientErrors: 1}, {IsBlocked: true}, {WorkError: "refused"},
	} {
		r.Load = miss
		r.system = matriarchSystem
		require.True(t, r.failsRun(), r.formatLine())
		r.system = patroniSystem
		require.False(t, r.failsRun(), r.formatLine())
	}
}

func TestFindLongestGap(t *testing.T) {
	l := newLibpqLoad(libpqClient{proxyRoute, "lock", ""})
	l.recordOutcomes(strings.NewReader(`00:00:01 1000000000 proxy-lock committed 1
00:00:10 10000000000 proxy-lock committed 2
00:00:12 12000000000 proxy-lock failed 3
00:00:14 14000000000 proxy-lock committed 4`))
	for now, want := range map[int64]string{15: "4.0 s (lock)", 30: ">16 s (lock)"} {
		got := l.findLongestGap(proxyRoute, time.Unix(11, 0), time.Unix(now, 0))
		if got.String() != want {
			t.Errorf("at second %d: got %s, want %s", now, got, want)
		}
		r := caseResult{system: matriarchSystem, failure: failure{limits: hostLimits}, ViaProxy: got}
		if r.failsRun() != got.IsBlocked {
			t.Errorf("a gap of %s has the misses %q", got, r.listMisses())
		}
	}
}
