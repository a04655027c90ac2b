package pgmanager_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestWALSenderIsFreedForMember checks that a member can stream although third-party programs have used up all
// walsenders.
func TestWALSenderIsFreedForMember(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t)
	_, err := p.Slots.EnsureMembers(p.Ctx(), []string{pgformat.RetentionSlot})
	p.Must(err)
	up := p.Upstream(s, pgtest.Epoch(1))
	if refusal := pgmanager.ProbeReplication(s.Ctx(), s.Sessions, up); refusal != "" {
		t.Fatalf("the replication connection was refused: %s", refusal)
	}
	openWALSender := func(name string) *pgconn.PgConn {
		cfg, err := p.Sessions.ConnConfigAs(up, p.Host.ReplicationUser, p.Host.ReplicationPassword, pgformat.KeyPair{})
		p.Must(err)
		cfg.RuntimeParams = map[string]string{host.ReplicationParam: "true", "application_name": name}
		c, err := pgconn.ConnectConfig(p.Ctx(), &cfg.Config)
		p.Must(err)
		return c
	}
	for range pgtest.Value[int](p, "SELECT current_setting('max_wal_senders')::int") {
		defer openWALSender("copy").Close(p.Ctx())
	}
	p.Must(pgmanager.ReserveWALSender(p.Server, p.Ctx())) // The retention slot needs no walsender.
	_, err = p.Slots.EnsureMembers(p.Ctx(), []string{pgformat.SlotName(s.Member())})
	p.Must(err)
	if refusal := pgmanager.ProbeReplication(s.Ctx(), s.Sessions, up); !strings.Contains(refusal, "max_wal_senders") {
		t.Errorf("the refusal is %q, want it to mention max_wal_senders", refusal)
	}
	p.Must(pgmanager.ReserveWALSender(p.Server, p.Ctx()))
	deadline := time.Now().Add(pgtest.Timeout)
	for ; pgmanager.ProbeReplication(s.Ctx(), s.Sessions, up) != ""; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("no walsender was freed for the member")
		}
	}
	// A member's probe must not cause another walsender to be terminated.
	defer openWALSender(pgmanager.ReplicationProbeName).Close(p.Ctx())
	p.Must(pgmanager.ReserveWALSender(p.Server, p.Ctx()))
	left := pgtest.Value[int](p, "SELECT count(*)::int FROM pg_stat_replication WHERE application_name = 'copy'")
	if left != pgtest.Value[int](p, "SELECT current_setting('max_wal_senders')::int - 1") {
		t.Errorf("%d third-party walsenders are left, want exactly one to be terminated", left)
	}
}
