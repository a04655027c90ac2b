package session

import (
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/proxy/sqlscan"
	"matriarch/internal/proxy/wire"
)

const (
	// The checks at login may take 1/checkCostFactor of the time for each database, after a burst of maxCheckBurst.
	checkCostFactor = 100
	maxCheckBurst   = time.Second
	// databaseRetention is how long a Database outlives its last session, so that the next login need not read the
	// whole catalog.
	databaseRetention = 10 * time.Minute
)

// Databases has the databases that the sessions of one listener use. The zero value is ready for use.
type Databases struct {
	mu      sync.Mutex
	entries map[databaseKey]*databaseEntry
}

type databaseKey struct {
	group fsm.GroupID
	name  string
}

type databaseEntry struct {
	Database
	sessionCount int
	expiry       *time.Timer
}

// Acquire returns the database of a session. The caller must call release when the session has ended.
func (all *Databases) Acquire(group fsm.GroupID, name string) (_ *Database, release func()) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.entries == nil {
		all.entries = map[databaseKey]*databaseEntry{}
	}
	key := databaseKey{group, name}
	entry := all.entries[key]
	if entry == nil {
		entry = &databaseEntry{expiry: time.AfterFunc(databaseRetention, func() { all.deleteIfUnused(key) })}
		all.entries[key] = entry
	}
	entry.sessionCount++
	return &entry.Database, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if entry.sessionCount--; entry.wasChecked() {
			entry.expiry.Reset(databaseRetention)
		} else { // The client may have named a database that does not exist.
			entry.expiry.Reset(0)
		}
	}
}

func (all *Databases) deleteIfUnused(key databaseKey) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if entry := all.entries[key]; entry != nil && entry.sessionCount == 0 {
		delete(all.entries, key)
	}
}

// Database follows the definitions of one database, because PostgreSQL keeps no record of the code that it has replaced
// or dropped. Logins check for changes, and holds always read the definitions.
type Database struct {
	history sqlscan.History

	mu         sync.Mutex
	checksum   string // the result of checksumSQL before the last read, or "" if a hold made that read
	isChecking bool
	// budgetFullAt is when the time that the checks have taken no longer counts against maxCheckBurst.
	budgetFullAt time.Time
}

func (d *Database) wasChecked() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.budgetFullAt.IsZero()
}

// beginCheck reports whether a login may check the definitions now. If so, the caller must call endCheck.
func (d *Database) beginCheck(now time.Time) (lastChecksum string, mayCheck bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isChecking || d.budgetFullAt.Sub(now) > checkCostFactor*maxCheckBurst {
		return "", false
	}
	if d.isChecking = true; d.budgetFullAt.Before(now) {
		d.budgetFullAt = now
	}
	return d.checksum, true
}

func (d *Database) endCheck(duration time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isChecking, d.budgetFullAt = false, d.budgetFullAt.Add(checkCostFactor*duration)
}

// checkDefinitions reads the catalog with a new backend if the definitions have changed. It does nothing if another
// check is running, or if the checks have taken too much time.
func (d *Database) checkDefinitions(b backend, loginTime time.Time) error {
	lastChecksum, mayCheck := d.beginCheck(loginTime)
	if !mayCheck {
		return nil
	}
	defer func() { d.endCheck(time.Since(loginTime)) }()
	checksum, err := readChecksum(b)
	if err == nil && checksum != lastChecksum {
		_, err = d.recordCatalog(b, checksum, loginTime)
	}
	return err
}

// recordCatalog reads the catalog, and adds it to the history.
func (d *Database) recordCatalog(b backend, checksum string, began time.Time) (*sqlscan.Catalog, error) {
	catalog, err := readCatalog(b)
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.checksum = checksum
	d.history.Add(catalog, began)
	return catalog, nil
}

// finishLogin checks the database's definitions, and then admits the client's first message. The client gets its
// ReadyForQuery before the check, so that a large catalog cannot exceed its connection timeout.
func (s *Session) finishLogin() error {
	if err := s.toClient.Flush(); err != nil {
		return err
	}
	s.loginTime = time.Now()
	err := s.definitions.checkDefinitions(s.currentBackend(), s.loginTime)
	if _, isObstacle := errors.AsType[Obstacle](err); err == nil || isObstacle { // The next login tries again.
		s.update(func() { s.isFinishingLogin = false })
		return nil
	}
	if failure, isFromServer := errors.AsType[*pgconn.PgError](err); isFromServer {
		_ = wire.Write(s.toClient, wire.NewFatal(failure.Code, failure.Message, failure.Detail))
		s.mustOmitFinalError = true
	}
	return err
}
