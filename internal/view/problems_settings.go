package view

import (
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
)

// hostSizedSettings are the PostgreSQL parameters that depend on a host's hardware. A difference between members is not
// reported for these parameters.
var hostSizedSettings = []string{
	"shared_buffers", "effective_cache_size", "work_mem", "maintenance_work_mem", "autovacuum_work_mem",
	"logical_decoding_work_mem", "temp_buffers", "huge_pages", "max_wal_size", "min_wal_size", "wal_buffers",
	"random_page_cost", "seq_page_cost", "effective_io_concurrency", "maintenance_io_concurrency",
	"max_parallel_workers", "max_parallel_workers_per_gather", "max_parallel_maintenance_workers",
}

// durabilitySettings are the PostgreSQL parameters that decide whether commits and archived WAL are safe. A difference
// between members is a risk, and not only a note.
var durabilitySettings = []string{
	"archive_command", "archive_library", "archive_mode", "fsync", "full_page_writes", "synchronous_commit",
}

// checkSettings adds a problem for each member whose PostgreSQL parameters differ from the primary's. A member that has
// reported no parameters is not compared. checkSettings also adds a problem if the group has too few standbys.
func (f *problemFinder) checkSettings(g fsm.Group) {
	s := f.st.State
	primary, ok := s.Nodes[g.Lease.Holder]
	if !ok {
		return
	}
	if have := countDirectStandbys(s, g); g.Mode != fsm.Off && g.SyncCount > max(have, 1) {
		f.addForGroup("too-few-standbys", g.ID, "synchronous_node_count is %d, but %s can acknowledge commits",
			g.SyncCount, Pluralize(have, "standby", "standbys"))
	}
	withOwn := ListOperatorCertificates(s, g.ID)
	for _, n := range s.Members(g.ID) {
		if len(withOwn) > 0 && n.Report.Role != "" && !slices.Contains(withOwn, n.Name) {
			f.add("certificates-differ", g.ID, n.Name, "%s", DescribeMissingCertificate(n.Name, withOwn))
		}
		if len(n.Settings) == 0 || len(primary.Settings) == 0 || n.SettingsKey != primary.SettingsKey {
			continue
		}
		if names := differingSettings(primary.Settings, n.Settings); len(names) > 0 {
			code := ProblemCode("settings-differ")
			if slices.ContainsFunc(names, func(name string) bool { return slices.Contains(durabilitySettings, name) }) {
				code = problemDurabilityDiffers
			}
			f.add(code, g.ID, n.Name, "a failover from %s to %s would change these settings: %s",
				primary.Name, n.Name, strings.Join(names, ", "))
		}
	}
}

// ListOperatorCertificates returns the names of the group's members that present the operator's certificate.
func ListOperatorCertificates(s *fsm.State, g fsm.GroupID) (names []string) {
	for _, n := range s.Members(g) {
		if n.Report.Conditions.Has(fsm.OperatorCertificate) {
			names = append(names, n.Name)
		}
	}
	return names
}

// DescribeMissingCertificate warns that a node does not present the operator's certificate, although others do.
func DescribeMissingCertificate(node string, others []string) string {
	return node + " has no certificate of your own, unlike " + strings.Join(others, ", ") +
		": clients that verify the server will reject it"
}

func differingSettings(a, b map[string]string) []string {
	all := maps.Clone(a)
	maps.Copy(all, b)
	maps.DeleteFunc(all, func(name, _ string) bool {
		return a[name] == b[name] || slices.Contains(hostSizedSettings, name)
	})
	return slices.Sorted(maps.Keys(all))
}
