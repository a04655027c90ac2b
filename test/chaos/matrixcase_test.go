package main

import (
	"strings"
	"testing"
	"time"

	"matriarch/internal/cli/demo/workload"
)

func TestRotateHosts(t *testing.T) {
	const dsn = "dbname='app' host='n1,n2,n3' port='1,1,1'"
	for first, want := range map[string]string{"n2": "dbname='app' host='n2,n3,n1' port='1,1,1'", "n4": dsn} {
		if got := rotateHosts(dsn, first); got != want {
			t.Errorf("%s first: got %q, want %q", first, got, want)
		}
	}
}

func TestFindLongestGap(t *testing.T) {
	l := &libpqLoad{clients: []libpqClient{{proxyRoute, "lock", ""}}, acks: map[string][]workload.Ack{}}
	l.recordCommits(strings.NewReader(`00:00:01 1000000000 proxy-lock committed 1
00:00:10 10000000000 proxy-lock committed 2
00:00:12 12000000000 proxy-lock failed 3
00:00:14 14000000000 proxy-lock committed 4`))
	for now, want := range map[int64]string{15: "4.0 s (lock)", 30: ">16 s (lock)"} {
		got := l.findLongestGap(proxyRoute, time.Unix(11, 0), time.Unix(now, 0))
		if got.String() != want {
			t.Errorf("at second %d: got %s, want %s", now, got, want)
		}
		r := caseResult{matrixCase: matrixCase{system: matriarchSystem, failure: failure{limits: hostLimits}}}
		r.ViaProxy = got
		if r.failsRun() != got.IsBlocked {
			t.Errorf("a gap of %s has the misses %q", got, r.listMisses())
		}
	}
}
