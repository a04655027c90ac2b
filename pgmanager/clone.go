package pgmanager

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// ErrRunning means that the server has to be stopped first.
var ErrRunning = errors.New("PostgreSQL is running")

// ErrOtherSystem means that the other server belongs to another cluster.
var ErrOtherSystem = errors.New("another system identifier")

// CloneMethod says how a clone is made. The zero value is pg_basebackup at full speed, beside the old data.
type CloneMethod struct {
	Backup  *CloneBackup // in place of pg_basebackup
	MaxRate int64        // of pg_basebackup, in bytes a second; 0: no limit
	OneCopy OneCopy
	Primary *Upstream // of the group, with this node's slot; nil: it is the source
	Asked   string    // the source that an operator chose: recorded for the next agent
}

// Clone replaces the data directory by a base backup of up, which is made beside it, on the same disk. The log and tablespaces that lie elsewhere get
// new folders where the old ones lie. Until the backup is complete the old directory stays as it is, and can be started, which ends the clone; then it is renamed to
// <DataDir>.set-aside-<UTC time>. progress (may be nil) gets bytes. up.Method chooses other ways.
//
// prefix says that every byte of the old directory came from the present primary. Only such directories are ever deleted, the oldest first, when
// more than Config.SetAsideLimit are kept; while all of them may hold the only copy of something, ErrAsideFull is returned. ErrNoRoom means that the
// backup would not fit, ErrMountPoint that nothing could take the old directory's place. All of these come before anything is touched.
func (m *Manager) Clone(ctx context.Context, up Upstream, prefix bool, progress func(done, total int64)) error {
	m.copying.Lock() // a restored copy ends soon, as no server runs here
	defer m.copying.Unlock()
	err := m.clone(ctx, up, prefix, progress)
	if err == nil {
		return nil
	}
	if ctx.Err() == nil { // it failed: what this node has is worth more than another try
		err = errors.Join(err, m.forgetClone())
	}
	if errors.Is(err, ErrFromBackup) {
		return err
	}
	return fmt.Errorf("clone from %s: %w", up.address(), err)
}

func (m *Manager) clone(ctx context.Context, up Upstream, prefix bool, progress func(done, total int64)) error {
	if pid, ok := m.RunningPostmaster(); ok {
		return fmt.Errorf("%w (pid %d): stop it first", ErrRunning, pid)
	}
	if done, err := m.Resume(); done {
		return err
	}
	src, err := m.askSource(ctx, up)
	if err != nil {
		return err
	}
	if err := m.sweep(true); err != nil {
		return fmt.Errorf("remove the rest of an interrupted clone: %w", err)
	}
	if err := m.finishDelete(); err != nil {
		return err
	}
	l, err := m.makeRoom(ctx, src, up.Method.OneCopy)
	if err != nil {
		return err
	}
	if l.deletes { // Also before a clone from a backup, which turns to this source if the backup fails.
		if err := m.checkSourceReadable(ctx, up, src); err != nil {
			return err
		}
	}
	note, err := m.beginClone(up, prefix, l)
	if err != nil {
		return err
	}
	if l.deletes {
		if err := m.deleteOld(ctx, up.primary(), l, note); err != nil {
			return err
		}
	}
	if err := m.freshSibling(l.dir); err != nil {
		return err
	}
	tl, err := m.fillClone(ctx, up, src, l, progress)
	if err != nil {
		return err
	}
	if err := m.makeStandby(l.dir); err != nil {
		return err
	}
	if err := m.replaceData(Swap{From: l.dir, Stamp: l.stamp, Note: note, SystemID: src.systemID, Lineage: up.Lineage}); err != nil {
		return err
	}
	m.log.Info("data directory cloned", "from", up.address(), "timeline", tl, "by_backup", up.Method.Backup != nil)
	return nil
}

func (u Upstream) primary() Upstream { return *cmp.Or(u.Method.Primary, &u) }

// fillClone writes the new data directory, and says which timeline it is on.
func (m *Manager) fillClone(ctx context.Context, up Upstream, src source, l layout, progress func(done, total int64)) (fsm.Timeline, error) {
	if b := up.Method.Backup; b != nil {
		if err := m.fromBackup(ctx, up.primary(), *b, l, progress); err != nil {
			return 0, fmt.Errorf("%w: %w", ErrFromBackup, err)
		}
		return b.Past.Timeline, nil
	}
	if err := m.baseBackup(ctx, up, src.slotFree, l, progress); err != nil {
		return 0, err
	}
	if err := m.takeOver(ctx, up, l.dir); err != nil { // a copy without it is better than none
		m.log.Warn("could not copy the source's unarchived WAL: the archive has a gap if the source is lost before it archives that WAL", "from", up.address(), "error", err)
	}
	return m.backupTimeline(l.dir)
}

func (m *Manager) baseBackup(ctx context.Context, up Upstream, useSlot bool, l layout, progress func(done, total int64)) error {
	pass, done, err := m.toolPass(up, m.cfg.ReplicationUser)
	if err != nil {
		return err
	}
	defer done()
	args := append([]string{
		"-D", l.dir, "-X", "stream", "-c", "fast", "-w", "-P",
		"-h", up.Host, "-p", strconv.Itoa(up.Port), "-U", m.cfg.ReplicationUser,
	}, l.args()...)
	if rate := up.Method.MaxRate; rate > 0 {
		args = append(args, fmt.Sprintf("--max-rate=%dk", rate>>10))
	}
	if useSlot {
		args = append(args, "-S", up.Slot)
	}
	env := append(m.linkEnv(up, m.cfg.tls().Replication), pass...)
	_, err = m.run(ctx, tool{name: "pg_basebackup", args: args, env: env, onLine: progressLines(progress), end: syscall.SIGKILL}) // an election may wait for its end
	return err
}

// linkEnv makes a tool prove itself to the source, and check it, as the walreceiver does.
func (m *Manager) linkEnv(up Upstream, as pgconf.KeyPair) []string {
	env := []string{"PGCONNECT_TIMEOUT=5"}
	if !m.cfg.certificates(up.Security) {
		return append(env, "PGSSLMODE=prefer")
	}
	for key, v := range m.cfg.tls().Link(as) {
		env = append(env, "PG"+strings.ToUpper(key)+"="+v)
	}
	return env
}

// progressLines hands the figures in a tool's lines to progress, which may be nil.
func progressLines(progress func(done, total int64)) func(string) {
	return func(line string) {
		if d, t, ok := ParseProgress(line); ok && progress != nil {
			progress(d, t)
		}
	}
}

var progressPattern = regexp.MustCompile(`^\s*(\d+)/(\d+) kB \(`)

// ParseProgress reads a progress line of pg_basebackup or pg_rewind; the numbers are bytes.
func ParseProgress(line string) (done, total int64, ok bool) {
	f := progressPattern.FindStringSubmatch(line)
	if f == nil {
		return 0, 0, false
	}
	done, err1 := strconv.ParseInt(f[1], 10, 50)
	total, err2 := strconv.ParseInt(f[2], 10, 50)
	return done << 10, total << 10, err1 == nil && err2 == nil
}

// backupTimeline reads from backup_label which timeline a base backup starts on.
func (m *Manager) backupTimeline(dir string) (fsm.Timeline, error) {
	v, err := m.backupLabel(dir, "START TIMELINE")
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(v, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("read backup_label: %w", err)
	}
	return fsm.Timeline(n), nil
}

// backupLabel reads one value of backup_label.
func (m *Manager) backupLabel(dir, key string) (string, error) {
	b, err := m.os.ReadFile(filepath.Join(dir, "backup_label"), mostSmall)
	if err != nil {
		return "", fmt.Errorf("read backup_label: %w", err)
	}
	for line := range strings.SplitSeq(string(b), "\n") {
		if v, ok := strings.CutPrefix(line, key+": "); ok {
			return strings.TrimSpace(v), nil
		}
	}
	return "", fmt.Errorf("read backup_label: it does not name %s", key)
}

// source is what a clone or rewind has to know about the other server.
type source struct {
	systemID   string
	inRecovery bool
	timeline   fsm.Timeline // of a primary; 0 in recovery
	checkpoint fsm.Timeline // of the last checkpoint
	slotFree   bool
	size       int64  // bytes of a base backup without its log and its tablespaces
	role       string // that the superuser's session was let in as
	database   string // and where
	spaces     []tablespace
}

// tablespace is one that lies outside of the source's data directory.
type tablespace struct {
	oid  string
	path string
	size int64 // bytes
}

// askSource looks at the other server as superuser and refuses one of another cluster. A just promoted primary gets a
// checkpoint: pg_rewind takes the timeline from the control file and else finds nothing to do.
func (m *Manager) askSource(ctx context.Context, up Upstream) (source, error) {
	var s source
	c, err := m.connect(ctx, up)
	if err != nil {
		return s, err
	}
	defer closeConn(c)
	s.role, s.database = c.Config().User, c.Config().Database
	var segment string
	err = c.QueryRow(ctx, `SELECT s.system_identifier::text, pg_is_in_recovery(), c.timeline_id,
		CASE WHEN pg_is_in_recovery() THEN '' ELSE substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END,
		EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND slot_type = 'physical' AND NOT active
			AND wal_status IS DISTINCT FROM 'lost'),
		pg_tablespace_size('pg_default') + pg_tablespace_size('pg_global')
		FROM pg_control_system() s, pg_control_checkpoint() c`, up.Slot).
		Scan(&s.systemID, &s.inRecovery, &s.checkpoint, &segment, &s.slotFree, &s.size)
	if err != nil {
		return s, fmt.Errorf("ask the source: %w", err)
	}
	if want := cmp.Or(up.SystemID, m.cfg.SystemID); want != "" && want != s.systemID {
		return s, fmt.Errorf("%w: %s there, %s expected here; check the address", ErrOtherSystem, s.systemID, want)
	}
	if s.spaces, err = tablespaces(ctx, c); err != nil {
		return s, fmt.Errorf("ask the source for its tablespaces: %w", err)
	}
	if segment != "" {
		n, err := strconv.ParseUint(segment, 16, 32)
		if err != nil {
			return s, fmt.Errorf("ask the source for its timeline: %w", err)
		}
		s.timeline = fsm.Timeline(n)
		if s.timeline != s.checkpoint {
			if _, err := c.Exec(ctx, "CHECKPOINT"); err != nil {
				return s, fmt.Errorf("checkpoint the source: %w", err)
			}
		}
	}
	return s, nil
}

func tablespaces(ctx context.Context, c *pgx.Conn) ([]tablespace, error) {
	rows, err := c.Query(ctx, `SELECT oid::text, pg_tablespace_location(oid), coalesce(pg_tablespace_size(oid), 0) FROM pg_tablespace
		WHERE starts_with(pg_tablespace_location(oid), '/')`)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var out []tablespace
	for rows.Next() {
		var t tablespace
		if err := rows.Scan(&t.oid, &t.path, &t.size); err != nil {
			return nil, err
		}
		out = append(out, t)
	}
	return out, rows.Err()
}
