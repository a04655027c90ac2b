package plan

import (
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// Database holds the properties of a database that Citus does not send to a new worker.
type Database struct {
	// Locale has the options of CREATE DATABASE that set the encoding and the locale. It omits the provider libc.
	Locale          map[string]string `json:"locale"`
	ConnectionLimit int               `json:"connection_limit"`
	// AccessDigest covers the owner and the privileges. It ignores the grantors, and the role of the client probe, to
	// which each agent grants CONNECT when it is needed.
	AccessDigest string `json:"access_digest"`
}

// HasLocale reports whether the database has the given encoding and locale. Like the C library, it regards en_US.UTF-8
// and en_US.utf8 as one name.
func (d Database) HasLocale(locale map[string]string) bool {
	return maps.EqualFunc(d.Locale, locale, func(a, b string) bool {
		return strings.EqualFold(strings.ReplaceAll(a, "-", ""), strings.ReplaceAll(b, "-", ""))
	})
}

// CopyAccess is the step that gives a worker's database the owner, the privileges and the connection limit that it has
// on the coordinator. It precedes AddNode, so that the worker never has shards and other privileges.
type CopyAccess struct{ Group fsm.GroupID }

// RunsOn returns the worker group.
func (s CopyAccess) RunsOn() fsm.GroupID { return s.Group }

// Difference describes the mismatch that the step corrects.
func (s CopyAccess) Difference() Finding { return AccessPending.With(s.Group) }

// addWorker plans the next step in the registration of worker group g.
func (d *differ) addWorker(g fsm.GroupID) {
	have, want := d.actual[g].Database, d.actual[0].Database
	if have.AccessDigest != want.AccessDigest || have.ConnectionLimit != want.ConnectionLimit {
		d.add(CopyAccess{Group: g})
		return
	}
	d.add(AddNode{Group: g, Addr: d.want.Primaries[g].Addr, AwaitsStandbys: d.lacksStandbys(g)})
}

// CompareDatabases returns how the databases of the registered workers differ from the coordinator's. Matriarch does
// not correct that, because an operator may have revoked a privilege on one worker deliberately.
func CompareDatabases(want Wanted, actual map[fsm.GroupID]Actual) (out []Finding) {
	coordinator := actual[0].Database
	for _, g := range want.Groups() {
		_, isRegistered := actual[0].PrimaryRow(g)
		if !isRegistered || actual[g].Extension == "" || want.IsRetired(g) {
			continue
		}
		worker := actual[g].Database
		if worker.AccessDigest != coordinator.AccessDigest {
			out = append(out, AccessDiffers.With(g))
		}
		if worker.ConnectionLimit != coordinator.ConnectionLimit {
			out = append(out, ConnectionLimitDiffers.With(g, worker.ConnectionLimit,
				coded.AsExpected(coordinator.ConnectionLimit)))
		}
		if !worker.HasLocale(coordinator.Locale) {
			out = append(out, LocaleDiffers.With(g))
		}
	}
	return out
}

// HasNoPlaceForShards reports whether Citus refuses to create distributed tables, because every group is registered and
// none takes shards. That is the initial state of a cluster without workers.
func HasNoPlaceForShards(want Wanted, coordinator Actual) bool {
	mayTakeShards := func(g fsm.GroupID) bool {
		row, isRegistered := coordinator.PrimaryRow(g)
		return !want.IsRetired(g) && (!isRegistered || row.TakesShards)
	}
	return len(want.Origin.Awaited) == 0 && !slices.ContainsFunc(want.Groups(), mayTakeShards)
}
