package settings

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// Applier writes the desired configuration and makes the running server load it.
type Applier struct {
	Host     *host.Host
	Sessions *host.Sessions
	Files    *Files
	Startup  *Startup
	Access   *AccessRules

	isOpen            atomic.Bool               // the last Apply had the phase Open
	hadReaders        atomic.Bool               // see TerminateSecondaryReaders
	reloaded          atomic.Bool               // the server has read its files since the last audit
	reloadSignalledAt atomic.Pointer[time.Time] // when Reload last sent SIGHUP
	syncResets        atomic.Uint64             // counts the resets of synchronous_standby_names
}

// ErrUnverified means that the query that verifies a reload has failed, so it is unknown whether the server uses the
// new settings.
var ErrUnverified = errors.New("could not verify which configuration PostgreSQL is using")

// Apply writes Matriarch's PostgreSQL settings, pg_hba.conf and pg_ident.conf for a desired state, and reports whether
// any file has changed. Each file is replaced atomically. The server loads the files at the next Reload.
func (a *Applier) Apply(w Desired) (changed bool, err error) {
	defer errutil.WrapResult(&err, "could not apply the PostgreSQL configuration")
	record, err := host.ReadAdoptionRecord(a.Host.Config)
	if err != nil {
		return false, err
	}
	err = errors.Join(a.Host.MakeRunDirs(), WriteMainConf(a.Host), a.Files.storeClusterParameters(w.Cluster))
	if err != nil {
		return false, err
	}
	s := a.Files.Effective(w)
	s.ReadOnly = s.ReadOnly && record.HBAFile == "" // An adopted server keeps accepting writes.
	s.StaysStandby = s.StaysStandby && (record.HBAFile == "" || w.Upstream != nil)
	if s.StaysStandby && s.HasStandbyOnlyParameters() {
		a.hadReaders.Store(true)
	}
	hba := a.Files.memberRules(w)
	// An invalid line of the user's may have made the last start fail, so the next start omits these lines.
	hba.OmitClientRules = w.Phase == pgformat.Closed && a.Startup.startUnconfirmed.Load() &&
		len(a.Files.ConfiguredRules()) > 0
	if w.SlotSync {
		hba.SlotDatabase = host.MaintenanceDB
	}
	c1, err1 := a.Access.write(&hba, replaceFailing)
	c2, err2 := a.Host.UpdateRunFile(a.Host.ManagedFile(), pgformat.RenderManaged(s), host.PostgresReadable)
	var err3 error
	if record.HBAFile != "" { // An adopted server reads the managed file only through its postgresql.conf.
		err3 = ensureInclude(a.Host, a.Host.DataDir)
	}
	a.isOpen.Store(w.Phase == pgformat.Open)
	a.Sessions.IsPasswordless.Store(a.Host.UsesCertificates(w.Security) && !w.Security.AllowsPasswords())
	return c1 || c2, errors.Join(err1, err2, err3)
}

// verifiedAfterReload lists the settings on which the safety of data depends.
var verifiedAfterReload = []string{
	"primary_conninfo", "primary_slot_name", "synchronous_standby_names", "restore_command",
}

const (
	reloadPoll      = 2 * time.Millisecond
	reloadSlowAfter = 100 * time.Millisecond // after this time the files are searched for refused lines
)

// Reload makes the running server load the configuration files that Apply wrote, and waits until the new values are in
// effect. If invalid lines make PostgreSQL reject the whole reload, Reload comments them out and tries again. If
// another source overrides one of Matriarch's values, the error names that source. If the server does not answer, the
// error wraps ErrUnverified. Reload does nothing if the server is not running.
func (a *Applier) Reload(ctx context.Context) error {
	pid, ok := a.Host.Postmaster.Running()
	if !ok {
		return nil
	}
	if err := RestoreInclude(a.Host); err != nil {
		a.Host.Log.Warn("could not restore Matriarch's include line at the end of postgresql.conf; "+
			"other lines may override the managed parameters", "error", err)
	}
	c, giveBack, connErr := a.Sessions.Borrow(ctx)
	var ended error
	stripErr := connErr
	if connErr == nil {
		defer func() { giveBack(ended) }()
		_, stripErr = a.ResetAlterSystem(ctx, c)
	}
	if stripErr != nil {
		removed, err := stripAutoConf(a.Host, a.Host.DataDir)
		if err != nil {
			return fmt.Errorf("reload failed: %w", err)
		}
		a.countSyncReset(removed)
	}
	before, loadErr := loadTime(ctx, c, connErr)
	now := time.Now()
	a.reloadSignalledAt.Store(&now)
	if err := a.Host.Postmaster.SendSIGHUP(pid); err != nil {
		return fmt.Errorf("reload failed: %w", err)
	}
	if loadErr != nil {
		ended = loadErr
		return fmt.Errorf("reload not verified: %w: %w", ErrUnverified, loadErr)
	}
	ended = a.awaitReload(ctx, c, pid, before)
	a.reloaded.Store(true)
	return ended
}

// ReloadIfConfigured is Reload, but does nothing before the first Apply. Until then, an adopted server has its own
// settings and reads none of Matriarch's files.
func (a *Applier) ReloadIfConfigured(ctx context.Context) error {
	if !a.Host.Exists(a.Host.ManagedFile()) {
		return nil
	}
	return a.Reload(ctx)
}

func loadTime(ctx context.Context, c *pgx.Conn, connErr error) (t time.Time, err error) {
	if connErr != nil {
		return t, connErr
	}
	return t, c.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&t)
}

// awaitReload waits until the session has reloaded its configuration, and then verifies the effective values.
func (a *Applier) awaitReload(ctx context.Context, c *pgx.Conn, pid int, before time.Time) error {
	tick := time.NewTicker(reloadPoll)
	defer tick.Stop()
	begun := time.Now()
	for {
		now, err := loadTime(ctx, c, nil)
		if err != nil {
			return fmt.Errorf("reload not verified: %w: %w", ErrUnverified, err)
		}
		if now.After(before) {
			return errors.Join(a.checkEffective(ctx, c), a.Access.check(ctx, c, pid, replaceFailing))
		}
		if time.Since(begun) > reloadSlowAfter {
			begun = time.Now()
			if err := a.Files.unblockReload(ctx, c, pid); err != nil {
				return fmt.Errorf("reload failed: %w", err)
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("PostgreSQL has not reloaded its configuration files: %w", context.Cause(ctx))
		case <-tick.C:
		}
	}
}

func (a *Applier) checkEffective(ctx context.Context, c *pgx.Conn) error {
	want := a.Files.LastApplied()
	rows, _ := c.Query(ctx, `SELECT name, coalesce(setting, ''), source, coalesce(sourcefile, '')
		FROM pg_settings WHERE name = ANY($1)`, verifiedAfterReload)
	var errs []error
	var name, value, source, file string
	_, err := pgx.ForEachRow(rows, []any{&name, &value, &source, &file}, func() error {
		if value != want[name] {
			errs = append(errs, notEffectiveError(name, source, file))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("reload not verified: %w: %w", ErrUnverified, err)
	}
	return errors.Join(errs...)
}

// notEffectiveError reports that a managed parameter does not have Matriarch's value after a reload. The source and
// file arguments are pg_settings.source and pg_settings.sourcefile. The value is omitted because it may be a secret.
func notEffectiveError(name, source, file string) error {
	if source == "default" {
		return message.Errorf("parameter %s still has its default value after a reload, not the value that "+
			"Matriarch set:"+
			"\nHINT: check that the last line of postgresql.conf includes Matriarch's file", name)
	}
	return message.Errorf("parameter %s is overridden by %s, so the value that Matriarch set has no effect:"+
		"\nHINT: remove the override", name, strings.TrimSpace(source+" "+file))
}

// ClearUpstream makes a standby stop streaming. It applies the desired configuration without primary_conninfo, verifies
// the reload, and terminates the walreceiver. The caller must first remove the replication credentials of old epochs,
// so that no walreceiver can reconnect. If the server does not answer, the walreceiver is still terminated, and the
// error wraps ErrUnverified.
func (a *Applier) ClearUpstream(ctx context.Context, w Desired) error {
	w.Upstream = nil
	_, err := a.Apply(w)
	if err == nil {
		err = errors.Join(a.Reload(ctx), a.Host.Postmaster.TerminateWALReceiver(ctx))
	}
	return errutil.Wrap(err, "could not stop streaming replication on this standby")
}

// ResetAlterSystem runs ALTER SYSTEM RESET for each setting in postgresql.auto.conf that would override Matriarch's,
// and returns their names. It does not edit the file directly, because a concurrent ALTER SYSTEM may be rewriting it.
// The change takes effect at the next reload.
func (a *Applier) ResetAlterSystem(ctx context.Context, c *pgx.Conn) (removed []string, err error) {
	b, err := a.Host.ReadConfFile(a.Host.DataPath(host.AutoConfName))
	if err != nil {
		return nil, fmt.Errorf("could not read the parameters set with ALTER SYSTEM: %w", err)
	}
	_, removed = pgformat.StripManaged(b)
	a.countSyncReset(removed)
	return removed, ResetParameters(ctx, a.Host, c, removed, "these parameters would override the values that "+
		"Matriarch manages")
}

// countSyncReset counts how often Matriarch has undone an ALTER SYSTEM SET synchronous_standby_names. The argument
// lists the parameters that were just removed from postgresql.auto.conf. The count is reported in Findings.SyncResets.
func (a *Applier) countSyncReset(removed []string) {
	if slices.Contains(removed, "synchronous_standby_names") {
		a.syncResets.Add(1)
	}
}

// ResetParameters runs ALTER SYSTEM RESET for the named parameters, and logs the reason.
func ResetParameters(ctx context.Context, h *host.Host, c *pgx.Conn, names []string, why string) error {
	if len(names) == 0 {
		return nil
	}
	h.Log.Warn("resetting parameters that were set with ALTER SYSTEM", "settings", names, "reason", why)
	if err := pgxutil.ResumeLogging(ctx, c); err != nil {
		return err
	}
	for _, name := range names {
		if _, err := c.Exec(ctx, "ALTER SYSTEM RESET "+name); err != nil {
			return fmt.Errorf("could not reset parameter %s: %w", name, err)
		}
	}
	return nil
}
