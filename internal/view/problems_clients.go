package view

import (
	"cmp"
	"slices"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/util/message"
)

// ClientHealth is the part of a primary's report that says whether its clients can work.
type ClientHealth struct {
	Probe fsm.ClientProbe `json:"probe"`
	Hang  fsm.Condition   `json:"hang,omitzero"` // fsm.CommitsHang or the zero Condition
}

// NewClientHealth returns that part of a report.
func NewClientHealth(r fsm.Report) ClientHealth {
	return ClientHealth{Probe: r.Clients, Hang: r.Conditions.Find(fsm.CommitsHang)}
}

// checkClients adds a problem for each group whose commits hang, or whose primary has not proved with a client probe
// that clients can work. It must run after all other checks, because it skips a group whose outage another problem
// already explains.
func (f *problemFinder) checkClients() {
	s := f.st.State
	var workerFailure fsm.ProbeFailure
	for _, g := range f.cluster.Groups {
		if g.Retired || f.isDown(g.ID) {
			continue
		}
		primary := s.Nodes[s.Groups[g.ID].Lease.Holder]
		health, isFromKeepalive := f.st.Clients[primary.ID]
		if !isFromKeepalive {
			health = NewClientHealth(f.st.reportOf(primary))
		}
		probe := health.Probe
		switch _, silent := f.st.Silence(primary.ID); {
		case !silent && health.Hang.Is(fsm.CommitsHang):
			f.add(problemCommitsHang, g.ID, g.Primary, "commits on %s hang", g.Primary).
				withDetail(health.Hang.String())
		case silent || probe.Epoch != s.Groups[g.ID].Epoch:
			f.add(ProblemHealthUnknown, g.ID, g.Primary, "%s has no recent result of a test client", g.Primary)
		case probe.Failure.Step == fsm.ProbeWorkers && g.ID == 0:
			workerFailure = probe.Failure
		case !probe.Failure.IsZero():
			f.addProbeFailure(g.ID, probe.Failure)
		}
	}
	// The coordinator's queries also fail while a worker is down, and wait during a switchover.
	isExplained := slices.ContainsFunc(f.cluster.Groups, func(g Group) bool {
		mayBeCause := workerFailure.Worker == 0 || workerFailure.Worker == g.ID
		return mayBeCause && !g.Retired && (f.isDown(g.ID) || s.Groups[g.ID].Op.BlocksClients())
	})
	if !workerFailure.IsZero() && !isExplained {
		f.addProbeFailure(0, workerFailure)
	}
}

func (f *problemFinder) addProbeFailure(g fsm.GroupID, failure fsm.ProbeFailure) {
	primary := f.st.State.Name(f.st.State.Groups[g].Lease.Holder)
	f.add(problemClientsFail, g, primary, "a test client fails on %s", primary).
		withDetail(wording.ProbeFailure(failure))
}

// isOnlyDatabaseReadOnly reports whether c says that a managed database of the primary m is read-only, although others
// accept writes.
func (f *problemFinder) isOnlyDatabaseReadOnly(m Member, r fsm.Report, c fsm.Condition) bool {
	databases := f.st.State.Cluster.Settings.Databases
	return c.Is(fsm.ReadOnlyByDatabase) && slices.Contains(databases, c.Database()) && f.hasProvedWrites(m, r) &&
		slices.ContainsFunc(databases, func(database string) bool {
			return !slices.Contains(r.Conditions, fsm.ReadOnlyByDatabase.With(database))
		})
}

// addDatabaseFault adds the problem for a primary's condition that concerns a single database. The condition
// ReadOnlyByDatabase has the better advice, so it replaces the client probe's failure in that database.
func (f *problemFinder) addDatabaseFault(m Member, r fsm.Report, c fsm.Condition) {
	isRepeated := c.Is(fsm.DatabaseFails) && slices.Contains(r.Conditions, fsm.ReadOnlyByDatabase.With(c.Database()))
	if m.Role != RolePrimary || m.Silent || isRepeated {
		return
	}
	subject := "several databases fail"
	if c.Database() != "" {
		subject = "database " + c.Database() + " fails"
	}
	p := f.addForMember(m, problemDatabaseFails, "%s on %s", subject, m.Name).withDetail(c.String())
	p.Step = cmp.Or(NextStep{Advice: c.Advise(m.Name)}, p.Step)
}

// separateFailingDatabases adds a problem for the databases whose distributed queries fail, provided that others work.
// It then returns the state of the metadata without these failures, and otherwise md.
func (f *problemFinder) separateFailingDatabases(md *Metadata, coordinator fsm.Node) *Metadata {
	failing := md.listFailingDatabases()
	if len(failing) == 0 || len(failing) >= len(md.Rows) {
		return md
	}
	p := f.add(problemDatabaseFails, 0, coordinator.Name, "distributed queries fail in %s", message.List(failing))
	p.withDetail(md.Error).Step = NextStep{Command: "matriarch citus status"}
	rest := md.MetadataReport
	rest.Problems = slices.DeleteFunc(slices.Clone(rest.Problems), plan.Finding.FailsQueries)
	rest.Rows = slices.DeleteFunc(slices.Clone(rest.Rows), func(r citus.Report) bool {
		return slices.Contains(failing, r.Database)
	})
	rest.Synced = !slices.ContainsFunc(rest.Rows, func(r citus.Report) bool { return !r.Synced })
	return newMetadata(&rest)
}
