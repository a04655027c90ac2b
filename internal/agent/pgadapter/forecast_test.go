package pgadapter

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/agent/forecast"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/wraparound"
)

func TestExhaustedMultixactsAreReported(t *testing.T) {
	p := pgtest.NewNode(t)
	p.Host.Parameters["max_prepared_transactions"] = "2"
	p.CopyDB()
	p.Start()
	p.Promote()
	p.SQL("CREATE TABLE public.t AS SELECT generate_series(1, 2) AS a")
	// Without this prepared transaction, autovacuum would cure the wraparound within seconds.
	p.SQL("BEGIN; SELECT FROM public.t WHERE a = 1 FOR SHARE; PREPARE TRANSACTION 'old'")
	p.Stop(syscall.SIGINT)
	wraparound.ExhaustMultixacts(t, p.Host.Tools().Dir, p.Host.DataDir,
		&syscall.SysProcAttr{Credential: p.Host.Account.Credential()})
	p.Start()
	p.Promote()

	c, err := p.Sessions.Connect(p.Ctx())
	p.Must(err)
	defer pgxutil.Close(c)
	const programLimitExceeded = "54000"
	_, err = c.Exec(p.Ctx(), "SELECT FROM public.t WHERE a = 1 FOR SHARE") // A second locker needs a multixact.
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != programLimitExceeded {
		t.Errorf("PostgreSQL does not refuse a multixact: %v", err)
	}
	s, err := forecast.Measure(p.Ctx(), p.Instance)
	want := fsm.Conditions{fsm.MultixactsExhausted.With(coded.Database(s.Multixacts.Database), true, "", "")}
	got := s.CheckWraparound()
	require.NoError(t, err)
	require.NotEmpty(t, s.Multixacts.Database, s)
	require.True(t, slices.Equal(got, want), "%+v: %+v", got, want)
}

func TestUnusedSlotIsReported(t *testing.T) {
	p := pgtest.Primary(t)
	check := func(t *testing.T, want ...fsm.Condition) {
		t.Helper()
		s, err := forecast.Measure(p.Ctx(), p.Instance)
		slots := translateSlots(p.Observe().Slots)
		got := s.CheckSlots(slots)
		require.NoError(t, err, s)
		require.Len(t, slots, 1, s)
		require.True(t, slices.Equal(got, want), "%+v: %+v: %+v", s, got, want)
	}
	p.SQL("ALTER SYSTEM SET max_slot_wal_keep_size = '128MB'")
	p.SQL("SELECT pg_reload_conf()")
	p.Eventually("has the limit", func(pgmanager.Observation) bool {
		return pgtest.Value[string](p, "SHOW max_slot_wal_keep_size") == "128MB"
	})
	p.SQL("SELECT pg_create_physical_replication_slot('unused', true)")
	check(t)
	for range 5 { // The slot then retains between 64 MB and 80 MB.
		p.SQL("SELECT pg_logical_emit_message(false, 'test', ''), pg_switch_wal()")
	}
	check(t, fsm.SlotNearLimit.With("unused", false))

	t.Run("small disk", func(t *testing.T) {
		full.Only(t)
		pgtest.SkipUnlessRoot(t)
		disk, wal := p.MakeDir("disk"), filepath.Join(p.Host.DataDir, "pg_wal")
		if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=192m"); err != nil {
			t.Skipf("cannot mount a tmpfs: %v", err)
		}
		defer func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) }()
		p.Stop(syscall.SIGINT)
		p.Must(exec.CommandContext(t.Context(), "mv", wal, disk).Run())
		p.Must(os.Symlink(filepath.Join(disk, "pg_wal"), wal))
		p.Start()
		p.Promote()
		check(t, fsm.SlotFillsDisk.With("unused", false))
	})
}
