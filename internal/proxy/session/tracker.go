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

	mu     sync.Mutex
	latest checksummedCatalog // the last one that was added to the history
	// prefetched comes from a standby, which may lag. It enters the history only when the primary has its checksum.
	prefetched     checksummedCatalog
	nextPrefetchAt time.Time
	// latestConfirmedAt is when the primary last reported the checksum of latest.
	latestConfirmedAt time.Time
	// recordedAt maps a checksum to when its catalog was last added to the history, or confirmed.
	recordedAt map[string]time.Time
	// lastChecks has an entry for each role, so that the slow or failing checks of one role do not affect the others.
	lastChecks map[string]*definitionCheck
}

const (
	maxRecordedChecksums = 1000
	// prefetchInterval keeps the many spare backends of one switchover from all reading the catalog.
	prefetchInterval = 5 * time.Second
)

type checksummedCatalog struct {
	*sqlscan.Catalog
	checksum string // empty if the definitions changed during the read
}

func (t *Tracker) hasRecordedSince(checksum string, since time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return checksum != "" && t.recordedAt[checksum].After(since)
}

// isLatest reports whether a checksum is that of the history's latest catalog.
func (t *Tracker) isLatest(checksum string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return checksum != "" && checksum == t.latest.checksum
}

// getRecentChecksum is for logins that must skip their check. It returns the checksum of the latest catalog if the
// primary has confirmed that checksum within checkInterval, and otherwise reads the current one.
func (t *Tracker) getRecentChecksum(b backend) (checksum string, err error) {
	t.mu.Lock()
	checksum, isRecent := t.latest.checksum, time.Since(t.latestConfirmedAt) < checkInterval
	t.mu.Unlock()
	if isRecent && checksum != "" {
		return checksum, nil
	}
	readStart := time.Now()
	checksum, err = readChecksum(b)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && checksum == t.latest.checksum {
		t.latestConfirmedAt = readStart
	}
	return checksum, err
}

func (t *Tracker) hasAttemptedCheck() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.lastChecks) > 0
}

// tryBeginCheck returns a new check, which the caller must run and finish. It returns the role's last check instead if
// that check is still running or is younger than maxAge, or if the role's token bucket is empty. A maxAge of
// zero means that a change is likely, so a skipped check runs at the next opportunity.
func (t *Tracker) tryBeginCheck(role string, now time.Time, maxAge time.Duration) (check *definitionCheck, isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	check = &definitionCheck{began: now, done: make(chan struct{}), budgetFullAt: now}
	switch last := t.lastChecks[role]; {
	case last == nil: // Deleting the inactive roles here keeps the map from growing forever.
		maps.DeleteFunc(t.lastChecks, func(_ string, c *definitionCheck) bool {
			return now.Sub(c.began) > trackerRetention
		})
	case !last.isDone() && now.Sub(last.began) > overdueAfter: // Its client may have stopped reading notifications.
		check.budgetFullAt = now.Add(budgetRefillRatio * maxCheckBurst)
	case last.isDone() && !last.needsRepeating() && now.Sub(last.began) < maxAge:
		return last, false
	case !last.isDone(), last.budgetFullAt.Sub(now) > budgetRefillRatio*maxCheckBurst:
		last.hasSkippedSuccessor = last.hasSkippedSuccessor || maxAge == 0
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

// prefetchCatalog reads changed definitions from a switchover's candidate, so that the pause needs only the checksum.
func (t *Tracker) prefetchCatalog(spare backend) error {
	t.mu.Lock()
	isDue := time.Now().After(t.nextPrefetchAt)
	if isDue {
		t.nextPrefetchAt = time.Now().Add(prefetchInterval)
	}
	t.mu.Unlock()
	if !isDue {
		return nil
	}
	catalog, _, err := t.loadCatalog(spare)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		t.prefetched = catalog
	}
	return err
}

// refreshCatalog calls loadCatalog for a backend of the primary, and adds the result to the history.
func (t *Tracker) refreshCatalog(b backend) (_ *sqlscan.Catalog, checksumBefore string, _ error) {
	readStart := time.Now()
	catalog, checksumBefore, err := t.loadCatalog(b)
	if err != nil {
		return nil, checksumBefore, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.recordedAt == nil {
		t.recordedAt = map[string]time.Time{}
	}
	t.latest, t.recordedAt[catalog.checksum] = catalog, time.Now()
	t.latestConfirmedAt = readStart
	t.history.Add(catalog.Catalog, readStart, time.Now())
	if len(t.recordedAt) > maxRecordedChecksums {
		oldest := slices.MinFunc(slices.Collect(maps.Values(t.recordedAt)), time.Time.Compare)
		maps.DeleteFunc(t.recordedAt, func(_ string, at time.Time) bool { return at.Equal(oldest) })
	}
	return catalog.Catalog, checksumBefore, nil
}

// loadCatalog reads the backend's catalog, unless the tracker has one with the same checksum. The second result is the
// checksum from before that read, and is valid even if the read fails.
func (t *Tracker) loadCatalog(b backend) (catalog checksummedCatalog, checksumBefore string, err error) {
	if checksumBefore, err = readChecksum(b); err != nil {
		return checksummedCatalog{}, "", err
	}
	t.mu.Lock()
	cached := []checksummedCatalog{t.latest, t.prefetched}
	t.mu.Unlock()
	if i := slices.IndexFunc(cached, func(c checksummedCatalog) bool { return c.checksum == checksumBefore }); i >= 0 {
		return cached[i], checksumBefore, nil
	}
	if catalog.Catalog, err = readCatalog(b); err == nil {
		catalog.checksum, err = readChecksum(b)
	}
	if err != nil {
		return checksummedCatalog{}, checksumBefore, err
	}
	if catalog.checksum != checksumBefore {
		catalog.checksum = ""
	}
	return catalog, checksumBefore, nil
}
