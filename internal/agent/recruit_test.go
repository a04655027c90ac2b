package agent

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
)

func TestRecruitCancelsRoutineJob(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.obs.Conf.Phase = decide.Closed // This gives the agent something to configure.
		b.hooks["configure"] = hang
	}, func(b *fixture) {
		time.Sleep(time.Second)
		r, err := b.agent.Recruit(context.Background(), epochN(2))
		require.NoError(b.t, err)
		if want := (decide.Recruit{
			Node: "b", Instance: "i", Promise: epochN(2), Timeline: 2, Lineage: epochN(1), LSN: 100,
			ReadLeaseLeft: decide.ReadLeaseTTL(fsm.DefaultSettings()) - time.Second,
		}); r != want {
			b.t.Errorf("answered %+v, want %+v", r, want)
		}
		b.assertOrder("configure", "promise 1.2", "flushed")
		time.Sleep(5 * time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		if n := len(b.callTimes["configure"]); n != 1 {
			b.t.Errorf("followed the old epoch again after answering in the election (%d times): %v", n, b.calls)
		}
	})
}

func TestAnswerHasCollationMismatchBeforeItIsReported(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		mismatch := fsm.CollationMismatch.With("app", coded.AsFormer("2.36"), "2.41")
		b.update(func() { b.obs.Conditions.Add(mismatch) })
		r, err := b.agent.Recruit(context.Background(), epochN(2))
		require.NoError(b.t, err)
		require.Equal(b.t, mismatch, r.HostFault)
	})
}

func TestRunningStandbyWithDamagedVersionFile(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		b.update(func() { b.local.Damage = "PG_VERSION is damaged" })
		time.Sleep(3 * time.Second)
		if got := b.agent.Snapshot().Report.Conditions; !got.Has(fsm.DataDamaged) {
			b.t.Errorf("the damage is not reported: %v", got)
		}
		if _, err := b.agent.Recruit(context.Background(), epochN(2)); err != nil {
			b.t.Error(err)
		}
	})
}

func TestRecruitRefusals(t *testing.T) {
	for _, tc := range []struct {
		name    string
		prepare func(*fixture)
		e       fsm.Epoch
		why     string
	}{
		{"primary", func(b *fixture) {
			b.sentinel.Primary, b.sentinel.Epoch = true, epochN(1)
			b.hooks["stop"], b.hooks["reset"] = hang, hang
		}, epochN(2), "in progress"},
		{"stopped", func(b *fixture) { b.sentinel.Postmaster = 0; b.hooks["start"] = hang }, epochN(2), "not running"},
		{
			"no data", func(b *fixture) { b.local, b.sentinel.Postmaster = decide.Local{}, 0; b.hooks["clone"] = hang },
			epochN(2), "in progress: creating replica",
		},
		{
			"damaged control file", func(b *fixture) { b.local.Damage, b.sentinel.Postmaster = "is damaged", 0 },
			epochN(2), "is damaged",
		},
		{
			"running with a damaged control file",
			func(b *fixture) { b.local.Damage, b.local.SystemID = "is damaged", "" }, epochN(2), "is damaged",
		},
		{"foreign data", func(b *fixture) { b.local.SystemID = "x"; b.hooks["stop"] = hang }, epochN(2), "in progress"},
		{
			"already answered for a later epoch",
			func(b *fixture) { b.local.Promise = epochN(9) }, epochN(2), "has already taken part",
		},
		{"stale local state", func(*fixture) {}, epochN(7), "differs from the state on which this election is based"},
		{
			"the epoch already has a lease",
			func(*fixture) {}, epochN(1), "differs from the state on which this election is based",
		},
		{"a silent sentinel", func(b *fixture) { b.sentinelSilent = true }, epochN(2), "is not responding"},
		{
			"the promise fails",
			func(b *fixture) { b.hooks["promise"] = func(context.Context) error { return errors.New("disk full") } },
			epochN(2), "disk full",
		},
		{"endless replay", func(b *fixture) { b.hooks["flushed"] = hang }, epochN(2), "replay"},
	} {
		withAgent(t, "b", asStandby, func(b *fixture) {
			time.Sleep(time.Second)
			b.update(func() { tc.prepare(b) })
			time.Sleep(1500 * time.Millisecond)
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			if _, err := b.agent.Recruit(ctx, tc.e); err == nil ||
				(!strings.Contains(err.Error(), tc.why) && !errors.Is(err, context.DeadlineExceeded)) {
				b.t.Errorf("%s: %v, want %q", tc.name, err, tc.why)
			}
			if tc.why != "disk full" && tc.why != "replay" && b.count("promise") != 0 {
				b.t.Errorf("%s: the node promised the epoch despite the refusal", tc.name)
			}
		})
	}
}

// TestRecruitRecordsInterruptedPromotion checks that an election records the timeline of a node that died right after
// its promotion.
func TestRecruitRecordsInterruptedPromotion(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.updateGroup(func(g *fsm.Group) {
			g.Epoch, g.Lease, g.LastHolder = epochN(2), fsm.Lease{}, "b"
			g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
		})
		b.local.Lineage[0] = epochN(2)
		b.obs.PG.Timeline, b.obs.PG.Streaming, b.obs.Conf.Upstream = 3, false, ""
	}, func(b *fixture) {
		time.Sleep(time.Second)
		r, err := b.agent.Recruit(context.Background(), epochN(3))
		require.NoError(b.t, err)
		require.Equal(b.t, epochN(2), r.Lineage)
		b.assertOrder("promise 1.3", "flushed", "origin 3", "lineage 3=1.2",
			"submit-promoted {Group:0 Epoch:1.2 Timeline:3 Parent:2")
	})
}

// TestElectionCancelsClone checks that an election cancels a clone that has not changed the data directory yet. If the
// primary's disk is lost, the standby's old data may be the only copy.
func TestElectionCancelsClone(t *testing.T) {
	for _, broken := range []bool{false, true} {
		withAgent(t, "b", func(b *fixture) {
			asStandby(b)
			b.hooks["clone"] = hang
		}, func(b *fixture) {
			time.Sleep(time.Second)
			require.NoError(b.t, b.agent.Reinit(context.Background(), ReinitRequest{}))
			time.Sleep(time.Second)
			b.update(func() {
				b.updateGroup(func(g *fsm.Group) { g.Lease = fsm.Lease{} })
				b.sentinel.Postmaster = 0
				if broken { // The clone has begun to replace the data directory.
					b.local.Unfinished = "unfinished clone"
				}
			})
			if _, err := b.agent.Recruit(context.Background(), epochN(2)); err == nil {
				b.t.Error("recruited without a server")
			}
			time.Sleep(time.Second)
			if started := b.count("start") > 0; started == broken {
				b.t.Errorf("broken %v: %v", broken, b.calls)
			}
		})
	}
}
