package session

import (
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy/sqlscan"
)

// trackerRetention is how long a Tracker outlives its last session, so that the next login need not read the whole
// catalog.
const trackerRetention = 10 * time.Minute

// Trackers has a Tracker for each database that the sessions of one listener use. The zero value is ready for use.
type Trackers struct {
	mu      sync.Mutex
	entries map[databaseKey]*trackerEntry
}

type databaseKey struct {
	group fsm.GroupID
	name  string
}

type trackerEntry struct {
	Tracker
	sessionCount int
	expiry       *time.Timer
}

// Acquire returns the tracker of a session's database. The caller must call release when the session has ended.
func (all *Trackers) Acquire(group fsm.GroupID, name string) (_ *Tracker, release func()) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.entries == nil {
		all.entries = map[databaseKey]*trackerEntry{}
	}
	key := databaseKey{group, name}
	entry := all.entries[key]
	if entry == nil {
		entry = &trackerEntry{expiry: time.AfterFunc(trackerRetention, func() { all.deleteIfUnused(key) })}
		all.entries[key] = entry
	}
	entry.sessionCount++
	return &entry.Tracker, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if entry.sessionCount--; entry.hasAttemptedCheck() {
			entry.expiry.Reset(trackerRetention)
		} else { // The client may have named a database that does not exist.
			entry.expiry.Reset(0)
		}
	}
}

func (all *Trackers) deleteIfUnused(key databaseKey) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if entry := all.entries[key]; entry != nil && entry.sessionCount == 0 {
		delete(all.entries, key)
	}
}

// Tracker records the versions of one database's definitions, because PostgreSQL keeps no record of replaced or dropped
// code. The proxy has no login of its own, so the sessions lend their backends: see definitionCheck.
type Tracker struct {
	history sqlscan.History

	mu       sync.Mutex
	catalog  *sqlscan.Catalog // the last one that was read
	checksum string           // of that catalog, or "" if the definitions changed during the read
	// lastChecks has an entry for each role, so that no role can use up the budget of another.
	lastChecks map[string]*definitionCheck
}

func (t *Tracker) hasAttemptedCheck() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.lastChecks) > 0
}

// tryBeginCheck returns a new check, which the caller must run and finish. It returns the role's last check instead if
// that check is still running or is younger than maxAge, or if the role's token bucket is empty.
func (t *Tracker) tryBeginCheck(role string, now time.Time, maxAge time.Duration) (check *definitionCheck, isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	check = &definitionCheck{began: now, done: make(chan struct{}), budgetFullAt: now}
	switch last := t.lastChecks[role]; {
	case last == nil:
	case !last.isDone(), now.Sub(last.began) < maxAge, last.budgetFullAt.Sub(now) > budgetRefillRatio*maxCheckBurst:
		return last, false
	case last.budgetFullAt.After(now):
		check.budgetFullAt = last.budgetFullAt
	}
	if t.lastChecks == nil {
		t.lastChecks = map[string]*definitionCheck{}
	}
	t.lastChecks[role] = check
	return check, true
}

// refreshCatalog returns the current catalog. If the checksum has changed, it reads the catalog and adds it to the
// history. The returned checksum is from before that read, and is valid even if the read fails.
func (t *Tracker) refreshCatalog(b backend) (_ *sqlscan.Catalog, checksum string, err error) {
	if checksum, err = readChecksum(b); err != nil {
		return nil, "", err
	}
	t.mu.Lock()
	catalog, isCurrent := t.catalog, t.checksum == checksum
	t.mu.Unlock()
	if isCurrent {
		return catalog, checksum, nil
	}
	var checksumAfter string
	if catalog, err = readCatalog(b); err == nil {
		checksumAfter, err = readChecksum(b)
	}
	if err != nil {
		return nil, checksum, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.history.Add(catalog, time.Now())
	t.catalog, t.checksum = catalog, checksum
	if checksumAfter != checksum {
		t.checksum = ""
	}
	return catalog, checksum, nil
}
