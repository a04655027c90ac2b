package pgmanager_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/soak"
)

// TestRoomForStandbys: programs that copy the log use up all walsenders, and a member wants to stream.
func TestRoomForStandbys(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t)
	_, err := p.Slots.EnsureMembers(p.Ctx(), []string{pgconf.SlotName(s.ID)})
	p.Must(err)
	up := p.Upstream(s, pgtest.Epoch(1))
	if why := pgmanager.ProbeReplication(s.Ctx(), s.Sessions, up); why != "" {
		t.Fatalf("refused: %s", why)
	}
	link := func(name string) *pgconn.PgConn {
		cfg, err := p.Sessions.ConnConfigAs(up, p.Host.ReplicationUser, p.Host.ReplicationPassword, pgconf.KeyPair{})
		p.Must(err)
		cfg.RuntimeParams = map[string]string{host.ReplicationParam: "true", "application_name": name}
		c, err := pgconn.ConnectConfig(p.Ctx(), &cfg.Config)
		p.Must(err)
		return c
	}
	for range pgtest.Value[int](p, "SELECT current_setting('max_wal_senders')::int") {
		defer link("copy").Close(p.Ctx())
	}
	if why := pgmanager.ProbeReplication(s.Ctx(), s.Sessions, up); !strings.Contains(why, "max_wal_senders") {
		t.Errorf("the reason is %q", why)
	}
	p.Must(pgmanager.ReserveWALSender(p.Server, p.Ctx()))
	for deadline := time.Now().Add(pgtest.Timeout); pgmanager.ProbeReplication(s.Ctx(), s.Sessions, up) != ""; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("no walsender is kept for the member")
		}
	}
	defer link(pgmanager.ReplicationProbeName).Close(p.Ctx()) // a member that asks takes nobody's place
	p.Must(pgmanager.ReserveWALSender(p.Server, p.Ctx()))
	if left := pgtest.Value[int](p, "SELECT count(*)::int FROM pg_stat_replication WHERE application_name = 'copy'"); left != pgtest.Value[int](p, "SELECT current_setting('max_wal_senders')::int - 1") {
		t.Errorf("%d links are left: one had to go", left)
	}
}
