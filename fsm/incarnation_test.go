package fsm

import (
	"math"
	"strings"
	"testing"
	"time"
)

// TestNewIncarnationRevokesLeases covers both sides of a recovery: the survivor and the cluster that it replaces.
func TestNewIncarnationRevokesLeases(t *testing.T) {
	paused := seq(withSyncSet, MaintenanceSet{Group: 0, On: true, For: time.Hour})
	for name, before := range map[string][]Command{"granted": granted, "open": withSyncSet, "maintenance": paused} {
		for _, c := range []Command{Recovered{Incarnation: 2}, Superseded{2, "n-a", "a:7400", "a"}} {
			s, res := applyAll(t, NewState(), seq(before, c)...)
			if g := s.Groups[0]; !res.OK || !g.Lease.Revoked || g.Maintenance != nil {
				t.Errorf("%s, %s: %+v, lease %+v, maintenance %v", name, c.Kind(), res, g.Lease, g.Maintenance)
			}
		}
	}
}

func TestNoPrimaryFromBeforeRecovery(t *testing.T) {
	s, _ := applyAll(t, NewState(), withSyncSet...)
	if s.AwaitsFirstPrimary(0) || s.AwaitsFirstPrimary(1) {
		t.Error("a group awaits its first primary although there was no recovery")
	}
	s, _ = applyAll(t, s, Recovered{Incarnation: 2})
	_, open := s.Primary(0)
	_, promoted := s.PromotedPrimary(0)
	if open || promoted {
		t.Errorf("the holder of incarnation 1 counts: primary %v, promoted %v", open, promoted)
	}
	epoch := Epoch{Inc: 2, N: 2}
	s, _ = applyAll(t, s, Expire{0, ep(1)}, grantTo("b", 1), Promoted{Group: 0, Epoch: epoch, Timeline: 3, Parent: 2})
	if !s.AwaitsFirstPrimary(0) {
		t.Error("the group does not await its first primary, which has not opened yet")
	}
	s, _ = applyAll(t, s, SyncConfirm{Group: 0, Epoch: epoch})
	if _, open := s.Primary(0); !open || s.AwaitsFirstPrimary(0) {
		t.Error("the primary of incarnation 2 does not count")
	}
}

func TestSupersededClusterRefuses(t *testing.T) {
	superseded, _ := applyAll(t, NewState(), seq(leaseExpired, Superseded{2, "n-a", "a:7400", "a"})...)
	for _, c := range []Command{grantTo("b", 1), Join{Node: node("d", 0), Token: "t"}} {
		if _, res := applyAll(t, superseded, c); res.OK || !strings.Contains(res.Reason, "(recovery number 2)") {
			t.Errorf("%s: %+v", c.Kind(), res)
		}
	}
	if _, res := applyAll(t, superseded, Recovered{Incarnation: 3}, grantTo("b", 1)); !res.OK {
		t.Errorf("grant after another recovery: %+v", res)
	}
	if _, res := applyAll(t, NewState(), boot, Superseded{2, "n-x", "x:7400", "x"}); res.OK {
		t.Error("the cluster was superseded by a node that is not a member")
	}
	if _, res := applyAll(t, NewState(), boot, Superseded{1, "n-a", "a:7400", "a"}); res.OK {
		t.Error("the cluster was superseded by its own incarnation")
	}
}

func TestSupersededIsValidated(t *testing.T) {
	for c, want := range map[Superseded]bool{
		{2, "db-1", "db_1.example.com.:7400", "a"}: true,
		{9, "db-1", "[fe80::1%eth0]:7400", "a"}:    true,
		{2, "db-1", "10.0.0.1:7400", "a"}:          true,
		{math.MaxUint64, "db-1", "a:7400", "a"}:    false,
		{2, "db-1; id", "a:7400", "a"}:             false,
		{2, "db-1", "$(id):7400", "a"}:             false,
		{2, "db-1", "a:7400\nid", "a"}:             false,
		{2, "db-1", "--config:7400", "a"}:          false,
		{2, "db-1", "a", "a"}:                      false,
	} {
		if _, res := applyAll(t, NewState(), boot, c); res.OK != want {
			t.Errorf("%+v: %+v", c, res)
		}
	}
}

func TestSiteFailoverRevokesJoinTokens(t *testing.T) {
	put := TokenPut{Token: Token{ID: "old", Uses: 1}}
	for site, isKept := range map[Site]bool{"": true, "b": false} {
		s, res := applyAll(t, NewState(), seq(withSyncSet, put, Recovered{Incarnation: 2, Site: site})...)
		if _, hasToken := s.Tokens["old"]; !res.OK || hasToken != isKept {
			t.Errorf("site %q: %+v, tokens %v", site, res, s.Tokens)
		}
	}
}
