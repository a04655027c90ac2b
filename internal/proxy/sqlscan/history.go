package sqlscan

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

// These limits bound the memory of a History, apart from the catalogs that may still be current.
const (
	maxFormerCatalogs = 100
	maxFormerEntries  = 200000 // see Catalog.countEntries
)

const tooManyChanges Risk = "is in a database whose definitions have changed too much since its login"

// History remembers the catalogs of one database. A session may have run code that was replaced, renamed or dropped
// afterwards, so the current catalog does not show all of its risks. The zero value is an empty history. The methods
// are safe for concurrent use.
type History struct {
	mu     sync.Mutex
	latest datedCatalog
	// former has the catalogs with a risk or a parameter that is missing from their successor, in order of arrival.
	former []datedCatalog
	// completeSince is when the last of the catalogs that were discarded to save memory was replaced.
	completeSince time.Time
}

type datedCatalog struct {
	*Catalog
	lastSeenAt time.Time
	replacedAt time.Time // zero while the catalog may still be current
}

// Add records a catalog whose risks have been propagated, or confirms the latest one. It replaces only the catalogs
// that were added before its read began, because concurrent reads can end in any order.
func (h *History) Add(c *Catalog, readStart, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	differsFromLatest := c != h.latest.Catalog
	if differsFromLatest && h.latest.Catalog != nil && !c.includesAllOf(h.latest.Catalog) {
		h.former = append(h.former, h.latest)
	}
	h.latest = datedCatalog{Catalog: c, lastSeenAt: now}
	entries := 0
	for i := range h.former {
		f := &h.former[i]
		// A catalog that was seen during the read is left unchanged, because it may be newer than c.
		if f.lastSeenAt.Before(readStart) && (differsFromLatest || f.replacedAt.IsZero()) {
			f.Catalog, f.replacedAt = f.withoutStatelessFunctions(c), cmp.Or(f.replacedAt, now)
		}
		entries += f.countEntries()
	}
	for entries > maxFormerEntries || len(h.former) > maxFormerCatalogs {
		oldest := h.former[0]
		if oldest.replacedAt.IsZero() { // The next read will replace this catalog, and can then discard it.
			break
		}
		entries, h.former = entries-oldest.countEntries(), slices.Delete(h.former, 0, 1)
		h.completeSince = oldest.replacedAt
	}
}

// ExamineSession checks a session against the former catalogs, except for those that were replaced before its login. It
// returns either a risk, or the custom parameters of those catalogs, which the session may have set.
func (h *History) ExamineSession(session *Effects, loginTime time.Time) (parameters []string, _ Risk) {
	h.mu.Lock()
	former, completeSince := slices.Clone(h.former), h.completeSince
	h.mu.Unlock()
	if completeSince.After(loginTime) {
		return nil, tooManyChanges
	}
	names := map[string]bool{}
	for _, f := range former {
		if !f.replacedAt.IsZero() && !f.replacedAt.After(loginTime) {
			continue
		}
		if risk := f.FindRisk(session); risk != "" {
			return nil, risk + ", according to definitions that have since changed"
		}
		if maps.Copy(names, f.Shared.Parameters); len(names) > maxParameters {
			return nil, tooManyChanges
		}
	}
	return slices.Collect(maps.Keys(names)), ""
}

// includesAllOf reports whether c has all the causes, dependencies and parameters of another catalog.
func (c *Catalog) includesAllOf(other *Catalog) bool {
	for name := range other.Shared.Parameters {
		if !c.Shared.Parameters[name] {
			return false
		}
	}
	for _, d := range other.dependencies {
		if _, isFound := slices.BinarySearchFunc(c.dependencies, d, compareDependencies); !isFound {
			return false
		}
	}
	hasCause := map[cause]bool{}
	for _, o := range c.causes[:c.directCauseCount] {
		hasCause[o] = true
	}
	for _, o := range other.causes[:other.directCauseCount] {
		if !hasCause[o] {
			return false
		}
	}
	return other.Shared.Risk == "" || c.Shared.Risk != ""
}

// countEntries returns a measure of the catalog's memory.
func (c *Catalog) countEntries() int {
	return len(c.dependencies) + len(c.causes) + len(c.objectsWithComputedIdentifier) + len(c.statelessVersions) +
		len(c.Shared.Parameters)
}

// withoutStatelessFunctions returns c without the functions that a newer catalog declares stateless, if their bodies
// are unchanged. This lets an operator add that declaration after a dry run, for the sessions that exist already.
func (c *Catalog) withoutStatelessFunctions(newer *Catalog) *Catalog {
	isStateless := func(o cause) bool { return newer.statelessVersions[o.version] }
	isFromStateless := func(d dependency) bool { return newer.statelessVersions[d.version] }
	if !slices.ContainsFunc(c.causes, isStateless) && !slices.ContainsFunc(c.dependencies, isFromStateless) {
		return c
	}
	result := &Catalog{Shared: c.Shared}
	result.causes = slices.DeleteFunc(slices.Clone(c.causes[:c.directCauseCount]), isStateless)
	result.objectsWithComputedIdentifier = slices.DeleteFunc(slices.Clone(c.objectsWithComputedIdentifier), isStateless)
	result.dependencies = slices.DeleteFunc(slices.Clone(c.dependencies), isFromStateless)
	result.PropagateRisks()
	return result
}
