package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
)

// Probe runs a health check: it opens a new superuser session on the Unix socket, and runs a statement. If flushesWAL
// is set, the statement commits a WAL record without waiting for standbys. Probe calls onConnected once the session is
// open. Only ctx limits its duration.
func (m *Monitor) Probe(ctx context.Context, flushesWAL bool, onConnected func()) fsm.HealthCheck {
	defer m.logins.watch(ctx)()
	result := m.openTestSession(ctx, flushesWAL, onConnected)
	for result.Errno == "EAGAIN" && poll.Sleep(ctx, poll.Interval) { // The socket's queue is full, so the login waits.
		result = m.openTestSession(ctx, flushesWAL, onConnected)
	}
	if result.IsLockTableFull {
		go m.logins.inspect(context.WithoutCancel(ctx), m.logins.handleFullLockTable)
	}
	return result
}

// ReadActivity returns the signs that a slow health check makes progress, except for the WAL position. It accesses
// neither the server nor a disk.
func (m *Monitor) ReadActivity() fsm.ServerActivity {
	children, _ := host.ListChildren(m.host.Postmaster.LastPID()) // Without /proc, there is no sign of progress.
	postmaster, _ := host.ReadProcess(m.host.Postmaster.LastPID())
	isWaitingForDisk := slices.ContainsFunc(children, func(p host.Process) bool { return p.IsWaitingForDisk })
	return fsm.ServerActivity{
		PostmasterWakeups: m.host.CountWakeups(postmaster.PID), IsPostmasterRunnable: postmaster.IsRunnable,
		IsPostmasterWaitingForDisk: postmaster.IsWaitingForDisk,
		WALDiskWrites:              m.data.WALDisk().CountWrites(),
		CheckedDiskWrites:          m.data.CheckedDisk().CountWrites(),
		IsWaitingForDisk:           isWaitingForDisk,
		IsWaitingForLock:           m.logins.isOwnLoginWaiting(), IsCheckingWALDisk: m.data.IsWritingTestFile(),
		NewBackends: m.describeNewBackends(children),
	}
}

func (m *Monitor) describeNewBackends(children []host.Process) (backends []fsm.BackendActivity) {
	const maxAge = 2 * time.Minute // Progress does not excuse a login for so long.
	for _, p := range children {
		if age := p.Age(); age < maxAge {
			backends = append(backends, fsm.BackendActivity{
				PID: p.PID, Age: age, Wakeups: m.host.CountWakeups(p.PID), IsBusy: p.IsRunnable || p.IsWaitingForDisk,
			})
		}
	}
	return backends
}

// limitLockWaits makes a session's statements fail instead of waiting for a locked catalog.
func limitLockWaits(cfg *pgx.ConnConfig) { cfg.RuntimeParams["lock_timeout"] = "1s" }

func (m *Monitor) openTestSession(ctx context.Context, flushesWAL bool, onConnected func()) fsm.HealthCheck {
	c, err := m.sessions.Connect(ctx, host.Quiet, limitLockWaits, func(cfg *pgx.ConnConfig) {
		cfg.ConnectTimeout = 0
		cfg.RuntimeParams["application_name"] = "matriarch probe"
	})
	if err != nil {
		return newHealthCheck(err, false)
	}
	defer pgxutil.Close(c)
	onConnected()
	statement := "SELECT 1"
	if flushesWAL {
		statement = writeSQL
	}
	_, err = c.Exec(ctx, statement)
	if err == nil {
		m.logins.readSuperusers(ctx, c)
	}
	return newHealthCheck(err, true)
}

// isLockTableFull reports whether PostgreSQL had no room for another lock. The SQLSTATE alone can also mean that the
// host is out of memory.
func isLockTableFull(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "53200" && pg.File == "lock.c"
}

// newHealthCheck converts a probe's error, which may be nil, into a result with the message, SQLSTATE and errno.
func newHealthCheck(err error, connected bool) fsm.HealthCheck {
	if err == nil {
		return fsm.HealthCheck{Connected: connected}
	}
	t := fsm.HealthCheck{Failed: true, Connected: connected, Text: err.Error(), Errno: datadir.ErrnoName(err)}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		t.Code, t.Text = pg.Code, fmt.Sprintf("%s (%s)", pg.Message, pg.Code)
		t.IsLockTableFull = isLockTableFull(err)
	}
	if host.IsFileAccessDenied(err) {
		t.Errno = "EACCES"
	}
	return t
}
