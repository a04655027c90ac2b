package fsm

import (
	"reflect"
	"slices"
)

func init() { register(sanitizeText, HostNeedsObserved{}) }

// HostNeedsProtocol is the protocol version from which a primary records what its catalogs need from a host.
const HostNeedsProtocol = 4

// MaxHostNeeds is the number of needs that a group stores.
const MaxHostNeeds = 200

// NeedKind says what a HostNeed names.
type NeedKind string

// These are the kinds of needs. Their values appear in messages.
const (
	NeedLocale         NeedKind = "locale"
	NeedICULocale      NeedKind = "ICU locale"
	NeedSortOrder      NeedKind = "sort order" // The need is that of C.UTF-8, for which PostgreSQL records no version.
	NeedExtension      NeedKind = "extension"  // The extension has a library, whose package must not be older.
	NeedLibrary        NeedKind = "library"
	NeedTextSearchFile NeedKind = "text search file"
	NeedTablespace     NeedKind = "tablespace" // Each host finds this need in its own data directory.
	// NeedIndexOrder has the order of C.UTF-8 with which the indexes were built. If that is not the primary's, it has
	// the value of SortOrderParameter that confirms their rebuild instead.
	NeedIndexOrder NeedKind = "index order"
	// NeedForeignServer names a foreign-data wrapper that has servers. Only a site failover looks at this need.
	NeedForeignServer NeedKind = "foreign server"
	// NeedPublisher means that a subscription is enabled. Only a site failover looks at this need.
	NeedPublisher NeedKind = "publisher"
)

// SortOrderParameter is the parameter of a database with which an operator confirms that its indexes were rebuilt. It
// stands in for REFRESH COLLATION VERSION, which has no effect on C.UTF-8.
const SortOrderParameter = "matriarch.sort_order"

// HostNeed is something outside the data directory that a group's catalogs refer to.
type HostNeed struct {
	Kind NeedKind `json:"kind"`
	Name string   `json:"name"`
	// Version is the collation version that the catalog has recorded for a locale, if any, or an extension's version.
	Version string `json:"version,omitempty"`
	// MeasuredIn is the epoch whose primary has measured Version on its own host. It is set only for NeedSortOrder.
	MeasuredIn Epoch `json:"measured_in,omitzero"`
	// Database and Collation are the OIDs of a collation with this locale. Both are 0 for a database's default.
	Database  uint32 `json:"database,omitempty"`
	Collation uint32 `json:"collation,omitempty"`
	Users     string `json:"users"` // Users names the databases and objects that have the need, for display.
}

// HostNeeds describes what a group's data needs from a host, as the group's last primary has found it.
type HostNeeds struct {
	Needs []HostNeed `json:"needs,omitempty"`
	// PrimaryFaults say which needs the primary's own host did not meet. Unlike the primary's report, they outlast its
	// crash.
	PrimaryFaults Conditions `json:"primary_faults,omitempty"`
}

// ListOutdatedIndexes returns the needs whose indexes were built with another order of C.UTF-8 than the primary's.
func (h HostNeeds) ListOutdatedIndexes() (outdated []HostNeed, primaryOrder string) {
	i := slices.IndexFunc(h.Needs, func(need HostNeed) bool { return need.Kind == NeedSortOrder })
	if i < 0 || h.Needs[i].Version == "" {
		return nil, ""
	}
	primaryOrder = h.Needs[i].Version
	return slices.DeleteFunc(slices.Clone(h.Needs), func(need HostNeed) bool {
		return need.Kind != NeedIndexOrder || need.Version == "" || need.Version == primaryOrder
	}), primaryOrder
}

// HostNeedsObserved is the command with which a primary records what its catalogs need from a host.
type HostNeedsObserved struct {
	Group GroupID   `json:"group"`
	Epoch Epoch     `json:"epoch"`
	Host  HostNeeds `json:"host"`
}

// Kind implements Command.
func (HostNeedsObserved) Kind() string { return "host_needs_observed" }

func (HostNeedsObserved) since() int { return HostNeedsProtocol }

func (c HostNeedsObserved) apply(e transition) Result {
	g := e.Groups[c.Group]
	if r := checkLeaseHolder(e, g, c.Epoch); !r.OK {
		return r
	}
	if len(c.Host.Needs) > MaxHostNeeds {
		return refuse("cannot record %d needs of a host: the limit is %d", len(c.Host.Needs), MaxHostNeeds)
	}
	g.Host = c.Host
	return e.store(g)
}

// Changes reports whether the command would change the group.
func (c HostNeedsObserved) Changes(g Group) bool {
	stored := HostNeeds{slices.Clone(c.Host.Needs), slices.Clone(c.Host.PrimaryFaults)}
	sanitizeStrings(reflect.ValueOf(&stored).Elem())
	return !slices.Equal(g.Host.Needs, stored.Needs) || !slices.Equal(g.Host.PrimaryFaults, stored.PrimaryFaults)
}
