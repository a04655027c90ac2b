package sqlscan

import (
	"slices"
	"sync"
	"time"
)

// These limits bound the memory of a History, apart from its latest catalog.
const (
	maxFormerCatalogs = 100
	maxFormerEntries  = 200000 // see Catalog.countEntries
)

const tooManyChanges Risk = "is in a database whose definitions have changed too often since its login"

// History remembers the catalogs of one database. A session may have run code that was replaced, renamed or dropped
// afterwards, so the current catalog does not show all of its risks. The zero value is an empty history. The methods
// are safe for concurrent use.
type History struct {
	mu       sync.Mutex
	latest   *Catalog
	latestAt time.Time
	// former has the catalogs with a risk or a parameter that their successor lacks, from the oldest to the newest.
	former []formerCatalog
	// completeSince is the replacedAt of the last catalog that was discarded to save memory.
	completeSince time.Time
}

type formerCatalog struct {
	*Catalog
	replacedAt time.Time
}

// Add records a catalog whose risks have been propagated. readAt is when the caller began to read it.
func (h *History) Add(c *Catalog, readAt time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if readAt.After(h.latestAt) { // Concurrent reads can end in any order.
		h.latestAt = readAt
	}
	if h.latest != nil && !c.includes(h.latest) {
		h.former = append(h.former, formerCatalog{h.latest, h.latestAt})
	}
	h.latest = c
	entries := 0
	for i, f := range slices.Backward(h.former) {
		if entries += f.countEntries(); entries > maxFormerEntries || len(h.former)-i > maxFormerCatalogs {
			h.completeSince, h.former = f.replacedAt, slices.Delete(h.former, 0, i+1)
			break
		}
		h.former[i].Catalog = f.applyDeclarations(c)
	}
}

// FindRisk returns a risk that a session has according to the catalogs that were replaced after its login, or "". It
// also adds the custom parameters of those catalogs to the session's, because the session may have set them.
func (h *History) FindRisk(session *Effects, loginTime time.Time) Risk {
	h.mu.Lock()
	former, completeSince := slices.Clone(h.former), h.completeSince
	h.mu.Unlock()
	if completeSince.After(loginTime) {
		return tooManyChanges
	}
	for _, f := range former {
		if !f.replacedAt.After(loginTime) {
			continue
		}
		for name := range f.Shared.Parameters {
			session.AddParameter(name)
		}
		if risk := f.FindRisk(session); risk != "" {
			return risk + ", according to definitions that have since changed"
		}
	}
	return ""
}

// includes reports whether c has all the causes, dependencies and parameters of another catalog.
func (c *Catalog) includes(other *Catalog) bool {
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
	for _, o := range other.causes[:other.directCauseCount] {
		if i, isRisky := c.causeIndex[o.name]; !isRisky || i >= c.directCauseCount || c.causes[i].name != o.name {
			return false
		}
	}
	return other.Shared.Risk == "" || c.Shared.Risk != ""
}

// countEntries returns a measure of the catalog's memory.
func (c *Catalog) countEntries() int {
	return len(c.dependencies) + len(c.causes) + len(c.objectsWithComputedIdentifier) + len(c.statelessNames) +
		len(c.Shared.Parameters)
}

// applyDeclarations returns c without the functions that a newer catalog declares stateless. This lets an operator add
// that declaration after a dry run, for the sessions that exist already.
func (c *Catalog) applyDeclarations(newer *Catalog) *Catalog {
	declared := map[nameHash]bool{}
	for name := range newer.statelessNames {
		// If c has the declaration too, the risk comes from another object with the same name.
		if _, isRisky := c.causeIndex[name]; isRisky && !c.statelessNames[name] {
			declared[name] = true
		}
	}
	if len(declared) == 0 {
		return c
	}
	isDeclared := func(o cause) bool { return declared[o.name] }
	result := &Catalog{Shared: c.Shared, statelessNames: c.statelessNames}
	result.causes = slices.DeleteFunc(slices.Clone(c.causes[:c.directCauseCount]), isDeclared)
	result.objectsWithComputedIdentifier = slices.DeleteFunc(slices.Clone(c.objectsWithComputedIdentifier), isDeclared)
	result.dependencies = slices.DeleteFunc(slices.Clone(c.dependencies), func(d dependency) bool {
		return declared[d.dependent]
	})
	result.PropagateRisks()
	return result
}
