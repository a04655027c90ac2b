package rebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// Source describes the server that a clone copies, and the method of copying it.
type Source struct {
	host.Upstream
	Method CloneMethod
}

func (s Source) primary() host.Upstream { return *cmp.Or(s.Method.Primary, &s.Upstream) }

// SourceInfo holds the identity, timeline and size of the server from which a clone or rewind copies.
type SourceInfo struct {
	systemID           string
	inRecovery         bool
	Timeline           fsm.Timeline // of a primary; 0 in recovery
	checkpointTimeline fsm.Timeline // of the last checkpoint
	isSlotUsable       bool
	role               string // the role that the session logged in as
	database           string // the database of the session
	datadir.Footprint
}

// InspectSource queries the source server of a clone or rewind. It returns ErrOtherSystem if the server has an
// unexpected system identifier. On a primary that was just promoted it also runs CHECKPOINT, because pg_rewind reads
// the timeline from pg_control and would otherwise find nothing to do.
func InspectSource(ctx context.Context, s *host.Sessions, source host.Upstream) (SourceInfo, error) {
	var info SourceInfo
	c, err := s.ConnectTo(ctx, source)
	if err != nil {
		return info, err
	}
	defer pgxutil.Close(c)
	info.role, info.database = c.Config().User, c.Config().Database
	err = c.QueryRow(ctx, `SELECT s.system_identifier::text, pg_is_in_recovery(), c.timeline_id,
		`+host.CurrentTimelineSQL+`,
		EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND slot_type = 'physical' AND NOT active
			AND wal_status IS DISTINCT FROM 'lost'),
		pg_tablespace_size('pg_default') + pg_tablespace_size('pg_global')
		FROM pg_control_system() s, pg_control_checkpoint() c`, source.Slot).
		Scan(&info.systemID, &info.inRecovery, &info.checkpointTimeline, &info.Timeline, &info.isSlotUsable, &info.Size)
	if err != nil {
		return info, fmt.Errorf("could not query the source server: %w", err)
	}
	if want := cmp.Or(source.SystemID, s.Host.SystemID); want != "" && want != info.systemID {
		return info, message.Errorf("%w: found %s, expected %s;\nHINT: check the address",
			ErrOtherSystem, info.systemID,
			want)
	}
	rows, _ := c.Query(ctx, `SELECT oid::text, pg_tablespace_location(oid), coalesce(pg_tablespace_size(oid), -1)
		FROM pg_tablespace WHERE starts_with(pg_tablespace_location(oid), '/')`)
	info.Tablespaces, err = pgx.CollectRows(rows, pgx.RowToStructByPos[datadir.Tablespace])
	if err != nil {
		return info, fmt.Errorf("could not list the tablespaces of the source server: %w", err)
	}
	for _, t := range info.Tablespaces {
		if t.Size < 0 { // pg_basebackup would copy an empty location, and pg_rewind would delete the local files.
			return info, message.Errorf("the source server is missing the files of tablespace %s in %s:"+
				"\nHINT: mount its volume there, or switch over to a member that has them", t.OID, t.Path)
		}
	}
	if info.Timeline != 0 && info.Timeline != info.checkpointTimeline {
		_, err = c.Exec(ctx, "CHECKPOINT")
	}
	return info, errutil.Wrap(err, "could not run CHECKPOINT on the source server")
}

// ErrOtherSystem means that the source of a clone or rewind has a different system identifier than expected.
var ErrOtherSystem = errors.New("the source server has a different system identifier")

// connectionEnv returns the libpq environment variables for pg_basebackup and pg_rewind. The programs then use the same
// TLS options as the walreceiver, with keyPair as the client certificate.
func connectionEnv(c host.Config, up host.Upstream, keyPair pgformat.KeyPair) []string {
	env := []string{"PGCONNECT_TIMEOUT=5"}
	if c.BindsChannel(up) {
		env = append(env, "PGCHANNELBINDING=require")
	}
	if !c.UsesCertificates(up.Security) {
		return append(env, "PGSSLMODE=prefer")
	}
	for key, v := range c.TLSFilePaths().ClientConninfo(keyPair) {
		env = append(env, "PG"+strings.ToUpper(key)+"="+v)
	}
	return env
}

// ProgressFunc is called with the bytes that a clone or rewind has copied, and with their expected total.
type ProgressFunc func(done, total int64)

// newProgressParser returns a callback that parses the output lines of pg_basebackup or pg_rewind, and passes the byte
// counts to progress. progress may be nil.
func newProgressParser(progress ProgressFunc) func(string) {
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
