package ui

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/authz"
	"matriarch/internal/citusops"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

// section is one titled box on the Citus page, the backups page or the settings page.
type section struct {
	Title       string
	Faults      []string
	Facts       [][2]string
	Done, Whole int // the value and the maximum of a progress bar
	Table       table
	Hint        string // in Markdown
	Actions     []link
	Folded      bool
}

func (s *section) addFact(name, format string, args ...any) {
	s.Facts = append(s.Facts, [2]string{name, fmt.Sprintf(format, args...)})
}

// formatWithAge formats a time followed by its age, such as "5 min ago". The age is measured by the clock of the node
// that supplied the status.
func (p *pageData) formatWithAge(t time.Time) string {
	return formatTime(t) + ", " + view.Span(p.st.At.Sub(t)) + " ago"
}

func (p *pageData) fillCitus() {
	var out []section
	switch err := cmp.Or(p.citusMetadata.err, p.citusMoves.err); {
	case !p.st.State.Cluster.Settings.Citus:
		out = append(out, section{Title: "Citus is off", Hint: "This cluster does not use Citus."})
	case err != nil:
		out = append(out, section{
			Title: "Could not read the Citus metadata", Faults: []string{err.Error()},
			Hint: "The page retries automatically. On a node: `matriarch citus status`.",
		})
	}
	for _, a := range p.citusMetadata.value {
		if a.Status != nil {
			out = append(out, metadataSection(view.NewCitusStatus(*a.Status), p.s.now().Sub(p.citusMetadata.at)))
		}
	}
	for _, a := range p.citusMoves.value {
		out = append(out, p.shardMovesSection(a))
	}
	p.Title, p.Body = "Citus", out
}

func metadataSection(d view.CitusStatus, age time.Duration) section {
	s := section{Title: "Metadata of " + d.Database, Faults: slices.Concat(d.Problems, d.Waits, d.Differences)}
	s.addFact("pg_dist_node", "%s, read %s ago", either(d.InSync(), "in sync on every primary", "not in sync"),
		view.Span(age))
	for _, n := range d.Nodes {
		if n.Error != "" {
			s.Faults = append(s.Faults, fmt.Sprintf("group %d at %s: %s", n.Group, n.Addr, n.Error))
		}
	}
	for _, x := range d.Prepared {
		s.Faults = append(s.Faults, plan.DescribePrepared(x))
	}
	s.Table.Head = []string{"Group", "Role", "Address", "Primaries that have this row", "Accepts shards"}
	for _, want := range d.Wanted {
		copies, shards := 0, ""
		isWanted := func(r citus.NodeRow) bool {
			return r.Group == want.Group && r.Role == want.Role && r.Addr == want.Addr
		}
		for _, n := range d.Nodes {
			if i := slices.IndexFunc(n.Rows, isWanted); i >= 0 {
				copies++
				if n.Group == 0 && want.Role == plan.RolePrimary {
					shards = either(n.Rows[i].TakesShards, "yes", "no")
				}
			}
		}
		s.Table.add(fmt.Sprint(want.Group), want.Role, want.Addr, fmt.Sprintf("%d of %d", copies, len(d.Nodes)), shards)
	}
	return s
}

func (p *pageData) shardMovesSection(a citusops.Answer) section {
	s := section{
		Title: "Shard moves in " + a.Database,
		Hint:  "No rebalance is running. `matriarch citus rebalance --plan` shows what one would move.",
	}
	if a.Progress == nil || a.Error != "" {
		return section{Title: s.Title, Faults: []string{a.Error}}
	}
	if j := a.Progress.Job; j != nil {
		done, all := j.Done()
		s.addFact(fmt.Sprintf("Job %d", j.ID), "%s, %d of %d moves done", j.State, done, all)
		s.Faults = plan.DescribeEach(j.Errors)
		if j.Active() {
			s.Done, s.Whole = done, all
			s.Hint = "A switchover is refused while a shard moves. `matriarch citus rebalance --stop` stops the job."
			if j.Started != nil && done > 0 {
				perMove := p.st.At.Sub(*j.Started) / time.Duration(done)
				s.addFact("Time left", "about %s", view.Span(perMove*time.Duration(all-done)))
			}
			if p.ReadOnly == "" {
				s.Actions = []link{{Text: "Stop the rebalance…", To: "/ui/group/0/rebalance-stop"}}
			}
		}
	}
	s.Table.Head = []string{"Shard", "From", "To", "State", "Copied"}
	for _, m := range a.Progress.Moves[:min(len(a.Progress.Moves), maxHistoryLines)] {
		s.Table.add(fmt.Sprint(m.Table, " ", m.Shard), m.From.String(), m.To.String(), cmp.Or(m.Detail, m.State),
			progress.Size(m.Copied)+" of "+progress.Size(m.Bytes))
	}
	return s
}

func (p *pageData) fillBackups() {
	state := p.st.State
	set := state.Cluster.Settings.Backups
	p.Title = "Archive and backups"
	if set.Tool == "" {
		p.Body = []section{{
			Title: "Backups are off",
			Hint: "No backup tool is set: Matriarch takes no backups of this cluster, and does not know of backups " +
				"that other tools take. See `matriarch backup --help`.",
		}}
		return
	}
	all := section{
		Title: "Schedule",
		Hint: "To take a backup: `matriarch backup create" + either(state.ShowsGroups(), " --group G", "") +
			"`. To restore: `matriarch restore --help`.",
	}
	all.addFact("Tool", "%s", set.Tool)
	when := either(set.At == fsm.Never, "on request only", "daily at "+set.At+" UTC")
	all.addFact("Backups", "%s; a full one every %s", when, fsm.FormatDuration(set.FullEvery))
	all.addFact("Retained", "%s", wording.Retention(set))
	if point, ok := state.PointBefore(p.st.At); ok {
		all.addFact("Last restore point", "%s", p.formatWithAge(point.At))
	}
	out := []section{all}
	for _, id := range state.GroupIDs() {
		out = append(out, p.backupsSection(state.Groups[id]))
	}
	p.Body = out
}

func (p *pageData) backupsSection(g fsm.Group) section {
	s, b := section{Title: p.GroupTitle(g.ID, "Backups")}, g.Backups
	if why := p.st.State.Nodes[g.Lease.Holder].Report.ArchiveError(); why != "" {
		s.Faults = append(s.Faults, "WAL archiving fails: "+why)
	}
	if b.Last != nil && !b.Last.Succeeded() {
		s.Faults = append(s.Faults, "the last backup failed: "+view.EndingText(b.Last.Ending))
	}
	for _, r := range b.Repositories {
		if !r.IsUsable() {
			s.Faults = append(s.Faults, wording.RepositoryProblem(r))
		}
	}
	for _, h := range b.Gaps {
		s.Faults = append(s.Faults, wording.GapIn(b, h))
	}
	s.addFact("Last archived commit", "%s", either(g.Archived.To.IsZero(), "none yet", p.formatWithAge(g.Archived.To)))
	switch from, to := p.st.State.RecoverableRange(g); {
	case g.Retired:
	case len(g.UsableBackups()) == 0:
		s.Faults = append(s.Faults, p.st.State.Label(g.ID).String()+" has no usable backup to restore")
	case from.IsZero():
		s.addFact("Can be restored", "%s", either(p.ShowsGroups(),
			"not yet: no restore point follows a backup of every group", "not yet"))
	default:
		s.addFact("Can be restored", "from %s to %s", formatTime(from), formatTime(to))
		for _, d := range view.ListDiscardedPeriods(g.PastRestores, from) {
			s.addFact("Discarded by a restore", "from %s to %s", formatTime(d.From), formatTime(d.To))
		}
	}
	if b.Run != nil {
		s.addFact("Backup in progress", "on %s since %s", p.st.State.Name(b.Run.Node), p.formatWithAge(b.Run.At))
	}
	if r := g.Restore; r != nil {
		s.addFact("Restore in progress", "requested by %s", r.By.String())
	}
	switch t := b.LastTest; {
	case b.RunningTest != nil:
		s.addFact("Restore test", "in progress since %s", p.formatWithAge(b.RunningTest.At))
	case t == nil:
		s.addFact("Restore test", "never run")
	case view.RestoreTestFailure(b) != "":
		s.Faults = append(s.Faults, "the last restore test failed: "+view.RestoreTestFailure(b))
	default:
		s.addFact("Restore test", "passed %s", p.formatWithAge(t.Ended))
	}
	s.Table.Head = []string{"Backup", "Kind", "Finished", "Data", "In the repository"}
	for _, k := range slices.Backward(b.Catalog) {
		kind := either(k.Full, "full", "incremental")
		if len(b.Repositories) > 1 {
			kind += " in " + wording.RepositoryName(k.Repo)
		}
		if defect := view.DescribeDefect(g, k); defect != "" {
			kind += ", " + defect
		}
		s.Table.add(k.Label, kind, formatTime(k.Ended), progress.Size(k.Size), progress.Size(k.StoredSize))
	}
	return s
}

func (p *pageData) fillSettings() {
	state := p.st.State
	author := func(key string) string {
		a, ok := state.Authors[key]
		return either(ok, a.By.String()+", "+formatTime(a.At), "")
	}
	head := []string{"Setting", "Value", "Default", "Changed by", "Meaning"}
	all := section{Title: "Cluster", Table: table{Head: head}, Hint: "To change one: `matriarch config set KEY=VALUE`."}
	for _, x := range fsm.ClusterSettings(&state.Cluster.Settings) {
		if state.ShowsGroups() || !strings.HasPrefix(x.Key, "citus") && x.Key != "restore_point_every" {
			all.Table.add(x.Key, x.Get(), x.Default, author(x.Key), wording.SettingHelp(x))
		}
	}
	slices.SortStableFunc(all.Table.Rows, func(a, b []string) int { // Changed settings come first.
		return either(a[1] == a[2], 1, 0) - either(b[1] == b[2], 1, 0)
	})
	out := []section{parametersSection(state), all}
	usual := fsm.GroupSettings(new(state.Cluster.Settings.NewGroup(0))).Values()
	for _, id := range state.GroupIDs() {
		own := fsm.GroupSettings(new(state.Groups[id]))
		s := section{
			Title: p.GroupTitle(id, "Replication and failover"), Table: table{Head: head[:4]},
			Folded: maps.Equal(own.Values(), usual),
			Hint:   fmt.Sprintf("To change one: `matriarch config set%s KEY=VALUE`.", state.Label(id).Flag()),
		}
		for _, x := range own {
			s.Table.add(x.Key, x.Get(), usual[x.Key], author(fsm.GroupKey(id, x.Key)))
		}
		out = append(out, s)
	}
	p.Title, p.Body = "Settings", out
}

// parametersSection lists the PostgreSQL parameters in the replicated state. Values that may hold secrets are hidden
// from every role, because users share screenshots of pages.
func parametersSection(state *fsm.State) section {
	t := state.Cluster.Parameters
	s := section{
		Title: "PostgreSQL parameters",
		Hint: "To set one: `matriarch config set -p NAME=VALUE`. A node's configuration file and ALTER SYSTEM take " +
			"precedence, and their values are not shown. To manage a node's parameters here, see " +
			"`matriarch config import`.",
	}
	s.Table.Head = []string{"Parameter", "Value", "For", "Changed by"}
	for _, scope := range slices.Sorted(maps.Keys(t.Scopes)) {
		authors, after := map[string]string{}, t.Scopes[scope]
		for _, c := range slices.Backward(t.Changes) {
			if c.Scope != scope {
				continue
			}
			for _, name := range fsm.ChangedParameters(c.Previous, after) {
				authors[name] = cmp.Or(authors[name], c.By.String()+", "+formatTime(c.At))
			}
			after = c.Previous
		}
		now := authz.RedactParameters(t.Scopes[scope])
		lines := map[string][]string{"pg_hba.conf": now.HBA, "pg_ident.conf": now.Ident}
		for _, name := range fsm.ChangedParameters(fsm.Parameters{}, now) {
			value := cmp.Or(now.Values[name], strings.Join(lines[name], "\n"))
			if nodes := overridingNodes(state, scope, name); len(nodes) > 0 {
				value += " (overridden by the configuration file of " + strings.Join(nodes, ", ") + ")"
			}
			s.Table.add(name, value, wording.ScopeName(state, scope), authors[name])
		}
	}
	return s
}

// overridingNodes returns the names of the nodes whose local configuration file overrides a PostgreSQL parameter that
// the cluster state sets for the given scope (the cluster, a group or a node). A value that is being tested temporarily
// on one node takes precedence over the file, so that scope gives no names.
func overridingNodes(state *fsm.State, scope fsm.Scope, parameter string) (names []string) {
	for _, n := range state.Servers() {
		_, isSet := n.Settings[strings.ToLower(parameter)]
		if isSet && scope != fsm.TrialScope(n.ID) && slices.Contains(fsm.ScopesOf(n), scope) {
			names = append(names, n.Name)
		}
	}
	return names
}
