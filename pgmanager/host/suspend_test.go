package host_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/test/harness/pgtest"
)

// queryWhileSuspended suspends a new server, sends a query in an older session, and calls resume. It returns the
// query's error. The session's process title resembles that of PostgreSQL's archiver.
func queryWhileSuspended(t *testing.T, resume func(n *pgtest.Node, postmaster int) error) error {
	n := pgtest.Primary(t)
	n.SQL("CREATE ROLE archiver LOGIN PASSWORD 'secret'")
	conn, err := pgx.Connect(n.Ctx(), fmt.Sprintf("host=%s port=%d dbname=postgres user=archiver password=secret",
		n.Host.Address, n.Host.Port))
	require.NoError(t, err)
	defer pgxutil.Close(conn)
	postmaster, _ := n.Host.Postmaster.Running()

	require.NoError(t, n.Host.Suspend(postmaster))
	for _, pid := range []int{postmaster, int(conn.PgConn().PID())} {
		require.NoError(t, poll.Until(n.Ctx(), poll.Interval, func() (bool, error) {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
			return strings.Contains(string(stat), ") T "), err
		}))
	}
	pending := conn.PgConn().Exec(context.Background(), "SELECT 1")
	require.NoError(t, resume(n, postmaster))
	_, err = pending.ReadAll()
	return err
}

func TestSessionSurvivesSuspension(t *testing.T) {
	require.NoError(t, queryWhileSuspended(t, func(n *pgtest.Node, pid int) error { return n.Host.Resume(pid) }))
}

func TestShutdownOfSuspendedServerAnswersNoQuery(t *testing.T) {
	err := queryWhileSuspended(t, func(n *pgtest.Node, pid int) error { return n.Host.ResumeForShutdown(pid) })
	require.ErrorContains(t, err, "57P01")
}

func TestShutdownOfSuspendedServerArchivesTheLastSegment(t *testing.T) {
	n := pgtest.NewForeignNode(t, "archive_mode = on", "archive_command = 'true'")
	n.StartUnmanaged()
	n.SQLAsOwner("CREATE TABLE public.orders ()")
	segment := n.SQLAsOwner("SELECT pg_walfile_name(pg_current_wal_lsn())")
	postmaster, _ := n.Host.Postmaster.Running()

	require.NoError(t, n.Host.Suspend(postmaster))
	require.NoError(t, n.Host.ResumeForShutdown(postmaster))
	n.Stop(syscall.SIGINT)

	_, _, isClean, err := n.Host.ReadShutdownState(n.Ctx())
	require.NoError(t, err)
	require.True(t, isClean)
	require.NoFileExists(t, n.Host.WALPath("archive_status/"+segment+".ready"))
}
