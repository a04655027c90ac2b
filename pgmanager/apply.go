package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/pgconf"
)

// ErrUnverified means that the server could not be asked whether it took the new settings.
var ErrUnverified = errors.New("the effective settings could not be read")

// Conf is what changes while PostgreSQL runs. The zero value is closed, without upstream and without synchronous standbys.
type Conf struct {
	Phase      pgconf.Phase
	SyncNames  string            // as pgconf.SyncNames renders it
	Upstream   *Upstream         // nil for none
	Nodes      []string          // addresses of the nodes that need the superuser, own included
	Standbys   []string          // addresses of the group's nodes, own included; nil: as Nodes
	Security   pgconf.Security   // how nodes prove themselves
	Databases  int               // Citus databases
	Links      uint64            // see pgconf.Settings
	Parameters map[string]string // the cluster's settings, over the node's own
	SlotSync   bool              // standbys may ask for slots, from PostgreSQL 17
	Given      Given             // the cluster's parameters; ignored if a newer state has been applied
	Archive    string            // the cluster's backup tool, which takes the log; empty: it has none
	Fetch      bool              // a standby gets log from there that its upstream has no more
	NoStream   bool              // it gets all WAL from there
}

// Apply writes the managed settings and the hba file, each by rename, and reports whether one changed. It does not tell
// the server: see Reload.
func (m *Manager) Apply(w Conf) (changed bool, err error) {
	a, err := readAdopted(m.cfg)
	if err != nil {
		return false, fmt.Errorf("apply settings: %w", err)
	}
	if err := errors.Join(m.makeRunDirs(), m.writeMainConf(), m.storeClusterParameters(w.Given)); err != nil {
		return false, fmt.Errorf("apply settings: %w", err)
	}
	s := m.settings(w)
	s.ReadOnly = s.ReadOnly && a.HBAFile == "" // clients write to an adopted server all the time
	hba := m.hba(w)
	// A mistake in the user's lines keeps a server from starting: the next try goes without. The default ones have none.
	hba.Apart = w.Phase == pgconf.Closed && m.unanswered.Load() && len(m.configuredRules()) > 0
	if w.SlotSync {
		hba.SlotDatabase = MaintenanceDB
	}
	c1, err1 := m.writeAccessRules(&hba, replaceFailing)
	c2, err2 := m.keepIfChanged(m.cfg.managedFile(), pgconf.RenderManaged(s), readable)
	c3, err3 := m.keepAdopted(w)
	changed = c1 || c2 || c3
	m.opened.Store(w.Phase == pgconf.Open)
	m.passwordless.Store(m.cfg.certificates(w.Security) && !w.Security.PasswordLinks())
	if err := errors.Join(err1, err2, err3); err != nil {
		return changed, fmt.Errorf("apply settings: %w", err)
	}
	return changed, nil
}

// hba is who may enter, but for the user's lines.
func (m *Manager) hba(w Conf) pgconf.HBA {
	h := pgconf.HBA{
		Phase: w.Phase, Superuser: m.cfg.Superuser, ReplicationUser: m.cfg.ReplicationUser, Mapped: m.mapped(), Nodes: w.Nodes, Standbys: w.Standbys, Links: m.cfg.Citus,
		ClosedByDefault: m.clusterParameters().ClosedByDefault, NoTLS: m.cfg.noTLS(),
	}
	if w.Standbys == nil {
		h.Standbys = w.Nodes
	}
	if m.cfg.TLS {
		h.Security = w.Security
	}
	return h
}

// noTLS reports whether the operator's own ssl settings leave the server without.
func (c Config) noTLS() bool { return !c.TLS && !pgconf.SameValue(c.Parameters["ssl"], "on") }

// lastApplied reads back what Apply wrote last.
func (m *Manager) lastApplied() map[string]string {
	out := map[string]string{}
	b, err := readOurs(m.cfg.managedFile())
	if err != nil {
		return out
	}
	for _, s := range pgconf.ParseFile(b) {
		out[s.Name] = s.Value
	}
	return out
}

// reloaded are the settings whose effective value decides over data.
var reloaded = []string{"primary_conninfo", "primary_slot_name", "synchronous_standby_names", "restore_command"}

const (
	reloadPoll  = 2 * time.Millisecond
	reloadDoubt = 100 * time.Millisecond // after that the configuration files are searched for mistakes
)

// Reload makes the running server read what Apply wrote and returns once its effective values agree. Lines of other origin that keep it from
// reading any are put out of force. The error names what beats a value; ErrUnverified means that the server does not answer. Without a server it
// is done.
func (m *Manager) Reload(ctx context.Context) error {
	pid, ok := m.RunningPostmaster()
	if !ok {
		return nil
	}
	if err := m.includeLast(); err != nil {
		m.log.Warn("the managed settings may not be the last ones of postgresql.conf", "error", err)
	}
	c, giveBack, connErr := m.borrow(ctx)
	var ended error
	stripErr := connErr
	if connErr == nil {
		defer func() { giveBack(ended) }()
		_, stripErr = m.resetSystem(ctx, c)
	}
	if stripErr != nil {
		removed, err := m.stripAutoConf(m.cfg.DataDir)
		if err != nil {
			return fmt.Errorf("reload: %w", err)
		}
		m.countSyncReset(removed)
	}
	before, loadErr := loadTime(ctx, c, connErr)
	told := time.Now()
	m.told.Store(&told)
	if err := m.hangUp(pid); err != nil {
		return fmt.Errorf("reload: %w", err)
	}
	if loadErr != nil {
		ended = loadErr
		return fmt.Errorf("reload: %w: %w", ErrUnverified, loadErr)
	}
	ended = m.awaitReload(ctx, c, pid, before)
	m.reloaded.Store(true)
	return ended
}

// Notify tells a server that may still be starting to read what Apply wrote. It does not wait: Observe shows later what is in force.
func (m *Manager) Notify() error {
	if pid, ok := m.RunningPostmaster(); ok {
		return m.hangUp(pid)
	}
	return nil
}

func loadTime(ctx context.Context, c *pgx.Conn, connErr error) (t time.Time, err error) {
	if connErr != nil {
		return t, connErr
	}
	return t, c.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&t)
}

// awaitReload waits until the session has read the files again, and judges the values it then has.
func (m *Manager) awaitReload(ctx context.Context, c *pgx.Conn, pid int, before time.Time) error {
	tick := time.NewTicker(reloadPoll)
	defer tick.Stop()
	begun := time.Now()
	for {
		now, err := loadTime(ctx, c, nil)
		if err != nil {
			return fmt.Errorf("reload: %w: %w", ErrUnverified, err)
		}
		if now.After(before) {
			return errors.Join(m.checkEffective(ctx, c), m.checkAccessRules(ctx, c, pid, replaceFailing))
		}
		if time.Since(begun) > reloadDoubt {
			begun = time.Now()
			if err := m.unblock(ctx, c, pid); err != nil {
				return fmt.Errorf("reload: %w", err)
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("reload: the server has not read its files: %w", context.Cause(ctx))
		case <-tick.C:
		}
	}
}

func (m *Manager) checkEffective(ctx context.Context, c *pgx.Conn) error {
	want := m.lastApplied()
	rows, err := c.Query(ctx, `SELECT name, coalesce(setting, ''), source, coalesce(sourcefile, '') FROM pg_settings WHERE name = ANY($1)`, reloaded)
	if err != nil {
		return fmt.Errorf("reload: %w: %w", ErrUnverified, err)
	}
	defer rows.Close()
	var errs []error
	for rows.Next() {
		var name, value, source, file string
		if err := rows.Scan(&name, &value, &source, &file); err != nil {
			return fmt.Errorf("reload: %w: %w", ErrUnverified, err)
		}
		if value != want[name] {
			errs = append(errs, fmt.Errorf("reload: %s is overridden by %s %s: remove it there", name, source, file))
		}
	}
	if err := rows.Err(); err != nil {
		return fmt.Errorf("reload: %w: %w", ErrUnverified, err)
	}
	return errors.Join(errs...)
}

// ClearUpstream makes a standby stop following: w without upstream is written, loaded and verified, and the walreceiver
// ended. The credentials of the old epochs have to be dropped before, so that none comes back. The receiver is ended even
// when the server cannot be asked; the error is then ErrUnverified.
func (m *Manager) ClearUpstream(ctx context.Context, w Conf) error {
	w.Upstream = nil
	if _, err := m.Apply(w); err != nil {
		return fmt.Errorf("clear the upstream: %w", err)
	}
	if err := errors.Join(m.Reload(ctx), m.EndReceiver(ctx)); err != nil {
		return fmt.Errorf("clear the upstream: %w", err)
	}
	return nil
}
