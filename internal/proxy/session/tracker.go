package session

import (
	"maps"
	"slices"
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
	// recordedChecksums identifies the last maxRecordedChecksums catalogs that were added to the history.
	recordedChecksums []string
	// lastChecks has an entry for each role, so that the slow or failing checks of one role do not affect the others.
	lastChecks map[string]*definitionCheck
}

const maxRecordedChecksums = 1000

func (t *Tracker) hasRecorded(checksum string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return checksum != "" && slices.Contains(t.recordedChecksums, checksum)
}

func (t *Tracker) hasAttemptedCheck() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.lastChecks) > 0
}

// tryBeginCheck returns a new check, which the caller must run and finish. It returns the role's last check instead if
// that check is still running or is younger than maxAge, or if the role's token bucket is empty. A maxAge of
// zero means that a change is likely, so a skipped check is made up at the next opportunity.
func (t *Tracker) tryBeginCheck(role string, now time.Time, maxAge time.Duration) (check *definitionCheck, isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	check = &definitionCheck{began: now, done: make(chan struct{}), budgetFullAt: now}
	switch last := t.lastChecks[role]; {
	case last == nil: // The roles that have stopped running queries make room for the new one.
		maps.DeleteFunc(t.lastChecks, func(_ string, c *definitionCheck) bool {
			return now.Sub(c.began) > trackerRetention
		})
	case !last.isDone() && now.Sub(last.began) > maxCheckTime: // Its client may have stopped reading notifications.
		check.budgetFullAt = now.Add(budgetRefillRatio * maxCheckBurst)
	case last.isDone() && !last.needsRepeating() && now.Sub(last.began) < maxAge:
		return last, false
	case !last.isDone(), last.budgetFullAt.Sub(now) > budgetRefillRatio*maxCheckBurst:
		last.isOutdated = last.isOutdated || maxAge == 0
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

// checkWithSpare reads changed definitions from a switchover's candidate, so that the pause needs only the checksum.
// All spare backends share the budget of the empty role name.
func (t *Tracker) checkWithSpare(b backend) error {
	check, isNew := t.tryBeginCheck("", time.Now(), checkRetryInterval)
	if !isNew {
		return nil
	}
	defer func() { check.finish(time.Now()) }()
	_, _, err := t.refreshCatalog(b)
	return err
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
	if t.recordedChecksums = append(t.recordedChecksums, t.checksum); len(t.recordedChecksums) > maxRecordedChecksums {
		t.recordedChecksums = t.recordedChecksums[1:]
	}
	return catalog, checksum, nil
}
