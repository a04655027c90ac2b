package settings

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// Auditor periodically checks the running server for settings that are wrong or need a restart. It is not safe for
// concurrent use: callers hold the lock of the agent's monitoring session.
type Auditor struct {
	Host      *host.Host
	Files     *Files
	Collector *LogCollector
	Startup   *Startup
	Access    *AccessRules
	Applier   *Applier

	last        Findings
	polls       int
	hadUpstream bool      // the server had an upstream at the last observation
	detachedAt  time.Time // when the current session saw the server lose its upstream
	sources     sources   // from the last observation
	hasChanged  bool      // sources has changed since the last audit
	readOnly    readOnlyWatch
	audited     auditInputs // as of the last periodic audit
	auditedAt   time.Time

	dataDirFault atomic.Pointer[fsm.Condition] // the last result of RecheckDataDir
}

const (
	auditEvery = 20 // observations
	// maxAuditAge is the time after which an audit is repeated although its inputs have not changed. It finds what
	// PostgreSQL does not show, such as a library that was removed.
	maxAuditAge = 5 * time.Minute
	// auditDelay is how long audits pause after a standby has lost its upstream. An audit would slow down the failover
	// for which clients are waiting.
	auditDelay = 2 * time.Second
)

// valuesAreVisible is the last argument of a condition fsm.RestartPending that includes the values.
const valuesAreVisible = true

// auditSQL lists the settings that need a restart, and the subscriptions for which an operator has chosen not to wait
// for standbys. It skips changes that were reverted, for which pg_settings still shows pending_restart.
const auditSQL = `SELECT
  (SELECT array_agg(name::text ORDER BY name) FROM pg_settings s WHERE pending_restart
    AND NOT (setting = boot_val AND NOT EXISTS (SELECT FROM pg_file_settings f WHERE lower(f.name) = lower(s.name)))),
  (SELECT array_agg(format('%s in database %s', u.subname, d.datname) ORDER BY u.subname)
	FROM pg_subscription u JOIN pg_database d ON d.oid = u.subdbid
    WHERE u.subenabled AND lower(u.subsynccommit) = 'local' AND NOT pg_is_in_recovery())`

// isDue reports whether the server's settings should be checked now. It is called once for each poll of the server. A
// check is due periodically, and after each reload or other change of the sources. The check after a change is
// postponed until the server accepts writes, so that it does not prolong a failover. For the same reason, no check is
// due just after a standby has lost its upstream.
func (a *Auditor) isDue(hasUpstream bool, now time.Time) bool {
	if a.hadUpstream && !hasUpstream {
		a.detachedAt = now
	}
	a.hadUpstream = hasUpstream
	if now.Sub(a.detachedAt) < auditDelay {
		return false
	}
	periodic := a.polls%auditEvery == 0
	a.polls++
	return a.Applier.isOpen.Load() && (a.Applier.reloaded.Swap(false) || a.hasChanged) || periodic
}

// Findings is the result of checking a running server's settings. Most fields come from the last periodic audit, and
// may be some seconds old.
type Findings struct {
	PendingRestart     []string // the settings that take effect only after a restart
	LowersLimits       bool     // a restart of this primary would lower limits such as max_connections
	RaisesLimits       bool     // a restart of this primary would raise such limits
	AsyncSubscriptions []string // the subscriptions that have synchronous_commit=local
	Stale              bool     // the last audit is older than the last reload
	// SyncResets counts how often an ALTER SYSTEM SET synchronous_standby_names has been undone. Such a value may have
	// been in force between two observations.
	SyncResets uint64
	ReadOnly   ReadOnly // valid only on a primary

	Conditions fsm.Conditions
	Rules      []pgformat.Rule // the rules of pg_hba.conf if one of them trusts an address, and nil otherwise
}

// Audit returns the results of the latest check of the server's settings, and first repeats the check if one is due.
// The agent calls it at each poll of the server, and passes its monitoring session as conn, with the time at which that
// session last loaded the configuration files. While a lock keeps the check from reading a catalog, Audit returns the
// earlier results, so that no role can hide the server's state from the agent.
func (a *Auditor) Audit(
	ctx context.Context, conn *pgx.Conn, loadedAt time.Time, inRecovery, hasUpstream bool,
) (Findings, error) {
	if a.Startup.startUnconfirmed.Swap(false) || a.Startup.lastGood.Load() == nil {
		if len(a.last.PendingRestart) > 0 { // The primary's restart may be waiting for the audit of this start.
			a.polls = 0
		}
		if err := a.Startup.recordGoodStart(ctx, conn, inRecovery); err != nil {
			a.Host.Log.Warn("could not record the parameters that PostgreSQL started with; Matriarch cannot fall "+
				"back to these values if a later start fails", "error", err)
		}
	}
	if err := a.readCatalogs(ctx, conn, loadedAt, inRecovery, hasUpstream); err != nil && !host.IsLockTimeout(err) {
		return Findings{}, err
	}
	return a.LastFindings(inRecovery), nil
}

// SkipPoll replaces Audit for a server that has not changed since the last poll. It returns false if Audit is due.
func (a *Auditor) SkipPoll() bool {
	if a.polls%auditEvery == 0 || a.hasChanged || a.Applier.reloaded.Load() || a.Startup.startUnconfirmed.Load() {
		return false
	}
	a.polls++
	return true
}

// LastFindings returns the results of the latest check without a query.
func (a *Auditor) LastFindings(inRecovery bool) Findings {
	found := a.last
	found.ReadOnly.ServerWide = !inRecovery && *cmp.Or(a.sources.readOnlyForAllRoles, &a.readOnly.isOn)
	found.Stale, found.SyncResets = a.Applier.reloaded.Load(), a.Applier.syncResets.Load()
	found.Conditions = slices.Clone(found.Conditions)
	found.Conditions.Add(a.Startup.lastGood.Load().revertedSettings(a.Host.Config))
	if fault := a.dataDirFault.Load(); fault != nil {
		found.Conditions.Add(*fault)
	}
	if report := a.Access.report.Load(); report != nil {
		found.Conditions.Add(report.Invalid...)
		found.Conditions.Add(report.lockout)
		found.Rules = report.rules
	}
	return found
}

// readCatalogs reads the sources, and checks the settings if that is due.
func (a *Auditor) readCatalogs(
	ctx context.Context, conn *pgx.Conn, loadedAt time.Time, inRecovery, hasUpstream bool,
) error {
	current := sources{loadedAt: loadedAt}
	if err := conn.QueryRow(ctx, readOnlyForAllRolesSQL).Scan(&current.readOnlyForAllRoles); err != nil {
		return err
	}
	a.hasChanged = a.hasChanged || !current.equal(a.sources)
	a.sources = current
	wasStale := a.Applier.reloaded.Load()
	if a.isDue(hasUpstream, time.Now()) && (wasStale || a.hasChanged || a.mayHaveNewFindings(ctx, conn)) {
		if err := a.refresh(ctx, conn, inRecovery); err != nil {
			a.Applier.reloaded.CompareAndSwap(false, wasStale)
			a.audited = auditInputs{}
			return err
		}
		a.hasChanged, a.auditedAt = false, time.Now()
	}
	if inRecovery {
		return nil
	}
	return a.readOnly.update(ctx, conn, loadedAt)
}

// auditInputs changes whenever a catalog, a configuration file or the server's program may have changed.
type auditInputs struct {
	snapshot  string // Every commit changes it, also on a standby.
	files     string // a digest of all settings in the files
	installed pgformat.Version
}

const auditInputsSQL = `SELECT pg_current_snapshot()::text,
	(SELECT sha256(string_agg(textsend(f::text), ''))::text FROM pg_show_all_file_settings() f)`

// mayHaveNewFindings reports whether a periodic audit is worth its cost, which grows with the databases and roles. A
// server with findings is always audited, because an operator is waiting for the effect of a repair.
func (a *Auditor) mayHaveNewFindings(ctx context.Context, conn *pgx.Conn) bool {
	previous := a.audited
	err := conn.QueryRow(ctx, auditInputsSQL).Scan(&a.audited.snapshot, &a.audited.files)
	a.audited.installed = a.Host.ReadInstalledVersion()
	a.RecheckDataDir()
	return err != nil || a.audited != previous || len(a.last.Conditions) > 0 || time.Since(a.auditedAt) > maxAuditAge
}

// OnNewSession clears the auditor's record of when the standby lost its upstream, which postpones checks for a short
// time. The caller must call it whenever the agent's monitoring session reconnects.
func (a *Auditor) OnNewSession() { a.hadUpstream, a.detachedAt = false, time.Time{} }

// refresh checks the server's settings, and stores the results. It is expensive, because PostgreSQL parses all
// configuration files several times for it.
func (a *Auditor) refresh(ctx context.Context, conn *pgx.Conn, standby bool) error {
	// Each session reloads by itself, and this one may not have yet.
	if signalledAt := a.Applier.reloadSignalledAt.Load(); signalledAt != nil {
		if at, err := loadTime(ctx, conn, nil); err == nil && at.Before(*signalledAt) {
			a.Applier.reloaded.Store(true)
		}
	}
	var pending, unconfirmed []string
	err := conn.QueryRow(ctx, auditSQL).Scan(&pending, &unconfirmed)
	if err != nil {
		return err
	}
	pending, err = a.filterPending(ctx, conn, pending)
	if err != nil {
		return err
	}
	next, omitted := a.Files.planNextStart()
	pending = a.Files.compareCommandLine(next, pending)
	pending, change, err := a.Files.dropUnchangedLimits(ctx, conn, standby, pending)
	if err != nil {
		return err
	}
	a.Startup.lastPending.Store(&pending)
	values := a.pendingValues(ctx, conn, pending)
	running, _ := pgformat.ParseVersion(conn.PgConn().ParameterStatus(fsm.VersionParameter))
	if installed := a.Host.ReadInstalledVersion(); installed != running && installed.Major() == running.Major() {
		pending = append(slices.Clone(pending), fsm.VersionParameter)
		upgrade := fsm.RestartPending.With(fsm.VersionParameter, coded.Value(running.String()), installed.String(),
			valuesAreVisible)
		values.Add(upgrade)
	}
	if err := a.Startup.clearFailedSettings(ctx, conn); err != nil {
		return err
	}
	readOnly, err := queryReadOnlyByDatabase(ctx, conn)
	if err != nil {
		return err
	}
	a.last = Findings{PendingRestart: pending, AsyncSubscriptions: unconfirmed}
	a.last.LowersLimits, a.last.RaisesLimits = change.lowers, change.raises
	a.last.ReadOnly.ByDatabase = readOnly
	a.last.Conditions = a.checkSettings(ctx, conn)
	a.last.Conditions.Add(a.checkNextStart(ctx, conn))
	a.last.Conditions.Add(omitted...)
	a.last.Conditions.Add(values...)
	a.RecheckDataDir()
	return nil
}

// RecheckDataDir returns a condition if PostgreSQL would refuse the owner or the mode of an existing data directory,
// and otherwise the zero Condition. Audit reports the result until the next check. Unlike the other methods,
// RecheckDataDir is safe for concurrent use.
func (a *Auditor) RecheckDataDir() fsm.Condition {
	var fault fsm.Condition
	if err := a.Host.CheckOwnerAndMode(); errutil.IgnoreNotExist(err) != nil {
		fault = fsm.DataDirPermissions.With(err)
	}
	a.dataDirFault.Store(&fault)
	return fault
}

// filterPending corrects PostgreSQL's list of the parameters that wait for a restart. It removes the parameters that
// Matriarch overrides, because a restart would not change them. It adds ident_file if the server does not use the
// generated pg_ident.conf yet. It also adds the parameters that have changed in the files but are overridden on the
// running server's command line.
func (a *Auditor) filterPending(ctx context.Context, c *pgx.Conn, pending []string) ([]string, error) {
	safe := pgformat.SafeOverrides(a.Host.Tools().Version.Major())
	pending = slices.DeleteFunc(pending,
		func(name string) bool { _, never := safe[name]; return never || name == identSetting })
	if !a.Files.UsesManagedIdent() {
		pending = append(pending, identSetting)
	}
	later, err := heldByCommandLine(ctx, c)
	return slices.AppendSeq(pending, maps.Keys(later)), err
}

// pendingValues returns a condition for each named setting that needs a restart. The condition includes the current and
// the new value, unless the value must be redacted or the query fails.
func (a *Auditor) pendingValues(ctx context.Context, c *pgx.Conn, names []string) (found fsm.Conditions) {
	if len(names) == 0 {
		return nil
	}
	rows, _ := c.Query(ctx, `SELECT name, current_setting(name), coalesce((SELECT setting FROM pg_file_settings f
			WHERE lower(f.name) = lower(s.name) ORDER BY seqno DESC LIMIT 1), '')
		FROM pg_settings s WHERE name = ANY($1) ORDER BY name`, names)
	var name, current, pending string
	_, err := pgx.ForEachRow(rows, []any{&name, &current, &pending}, func() error {
		// The agent's session has its own value of synchronous_commit.
		if name == identSetting || name == syncCommitSetting ||
			a.Host.ReportableValue(strings.ToLower(name), current) != current {
			found.Add(fsm.RestartPending.With(coded.Parameter(name), "", "", false))
		} else {
			found.Add(fsm.RestartPending.With(coded.Parameter(name), coded.Value(current), pending, valuesAreVisible))
		}
		return nil
	})
	if err != nil {
		found = nil
		for _, name := range names {
			found.Add(fsm.RestartPending.With(coded.Parameter(name), "", "", false))
		}
	}
	return found
}
