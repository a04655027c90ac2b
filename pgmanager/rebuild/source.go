package rebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
)

// Source is the server that a clone copies, and the way to copy it.
type Source struct {
	host.Upstream
	Method CloneMethod
}

func (s Source) primary() host.Upstream { return *cmp.Or(s.Method.Primary, &s.Upstream) }

// SourceInfo is what a clone or rewind must know about the other server.
type SourceInfo struct {
	systemID   string
	inRecovery bool
	Timeline   fsm.Timeline // of a primary; 0 in recovery
	checkpoint fsm.Timeline // of the last checkpoint
	slotFree   bool
	role       string // the role that the session logged in as
	database   string // the database of the session
	datadir.Footprint
}

// InspectSource queries the other server, and refuses one that belongs to another cluster. It requests a checkpoint
// from a primary that was just promoted, because pg_rewind takes the timeline from the control file and would otherwise
// find nothing to do.
func InspectSource(ctx context.Context, s *host.Sessions, up host.Upstream) (SourceInfo, error) {
	var info SourceInfo
	c, err := s.ConnectTo(ctx, up)
	if err != nil {
		return info, err
	}
	defer pgsql.Close(c)
	info.role, info.database = c.Config().User, c.Config().Database
	err = c.QueryRow(ctx, `SELECT s.system_identifier::text, pg_is_in_recovery(), c.timeline_id,
		`+host.CurrentTimelineSQL+`,
		EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND slot_type = 'physical' AND NOT active
			AND wal_status IS DISTINCT FROM 'lost'),
		pg_tablespace_size('pg_default') + pg_tablespace_size('pg_global')
		FROM pg_control_system() s, pg_control_checkpoint() c`, up.Slot).
		Scan(&info.systemID, &info.inRecovery, &info.checkpoint, &info.Timeline, &info.slotFree, &info.Size)
	if err != nil {
		return info, fmt.Errorf("ask the source: %w", err)
	}
	if want := cmp.Or(up.SystemID, s.Host.SystemID); want != "" && want != info.systemID {
		return info, fmt.Errorf("%w: %s there, %s expected here; check the address", ErrOtherSystem, info.systemID,
			want)
	}
	rows, _ := c.Query(ctx, `SELECT oid::text, pg_tablespace_location(oid), coalesce(pg_tablespace_size(oid), 0)
		FROM pg_tablespace WHERE starts_with(pg_tablespace_location(oid), '/')`)
	if info.Tablespaces, err = pgx.CollectRows(rows, pgx.RowToStructByPos[datadir.Tablespace]); err != nil {
		return info, fmt.Errorf("ask the source for its tablespaces: %w", err)
	}
	if info.Timeline != 0 && info.Timeline != info.checkpoint {
		_, err = c.Exec(ctx, "CHECKPOINT")
	}
	return info, errutil.Wrap(err, "checkpoint the source")
}

// ErrOtherSystem means that the other server belongs to another cluster.
var ErrOtherSystem = errors.New("another system identifier")

// linkEnv returns the environment with which a program authenticates itself and the source, as the walreceiver does.
func linkEnv(c host.Config, up host.Upstream, as pgconf.KeyPair) []string {
	env := []string{"PGCONNECT_TIMEOUT=5"}
	if !c.UsesCertificates(up.Security) {
		return append(env, "PGSSLMODE=prefer")
	}
	for key, v := range c.TLSFilePaths().ClientConninfo(as) {
		env = append(env, "PG"+strings.ToUpper(key)+"="+v)
	}
	return env
}

// ProgressFunc is called with the bytes that a clone or rewind has copied, and with their expected total.
type ProgressFunc func(done, total int64)

// progressLines returns a function that passes the numbers in a program's progress lines to progress, which may be nil.
func progressLines(progress ProgressFunc) func(string) {
	return func(line string) {
		if d, t, ok := ParseProgress(line); ok && progress != nil {
			progress(d, t)
		}
	}
}

var progressPattern = regexp.MustCompile(`^\s*(\d+)/(\d+) kB \(`)

// ParseProgress parses a progress line of pg_basebackup or pg_rewind. The results are in bytes.
func ParseProgress(line string) (done, total int64, ok bool) {
	f := progressPattern.FindStringSubmatch(line)
	if f == nil {
		return 0, 0, false
	}
	done, err1 := strconv.ParseInt(f[1], 10, 50)
	total, err2 := strconv.ParseInt(f[2], 10, 50)
	return done << 10, total << 10, err1 == nil && err2 == nil
}

// poll calls ask until it returns true or an error.
func poll(ctx context.Context, ask func() (bool, error)) error {
	for {
		if yes, err := ask(); yes || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(100 * time.Millisecond):
		}
	}
}
