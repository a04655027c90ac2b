package view

import (
	"cmp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
)

// problemPredicates holds, for some kinds of problems, the words that follow the node's name in the problem's text.
var problemPredicates = map[ProblemCode]string{
	"restart-pending":     " needs a restart of PostgreSQL",
	"weak-fence":          " may not be able to stop PostgreSQL in time during a failover (weak fencing)",
	"cannot-promote":      " cannot become primary",
	"watchdog-failed":     " cannot use its watchdog",
	"certificate-expires": " has certificates that expire soon",
	"old-transaction-ids": " is falling behind in freezing old rows",
	"wraparound-near":     " is approaching a wraparound, at which PostgreSQL refuses writes",
	problemWraparound:     " refuses writes to prevent a wraparound",
	"damaged-data":        " would not be able to restart PostgreSQL",
	problemSlowDisk:       " has a slow disk",
	problemCollation:      " may sort text differently",
	"raft-log":            " cannot keep its Raft log up to date",
}

// readOnlyEffect precedes the sentence of a read-only condition.
const readOnlyEffect = "clients cannot write: "

// describeCondition returns a condition's sentence, and for an overridden setting also the reason or the remedy.
func describeCondition(c fsm.Condition) string {
	name := c.OverriddenParameter()
	switch {
	case name == "":
		return c.String()
	case pgformat.WhyForbidden(name) != "":
		return c.String() + ": " + pgformat.WhyForbidden(name)
	case name == "port" || name == "listen_addresses":
		return c.String() + ": remove that line, and set postgresql.listen in the node's configuration file"
	case pgformat.IsChosenByMatriarch(name):
		return c.String() + ": remove that line, because Matriarch manages this parameter"
	}
	return c.String() + ": remove that line, and run 'matriarch config set -p " + name + "=VALUE'"
}

// describeProblem returns the text for some kinds of problems on a node. It selects the node's conditions (the faults
// that the node reports about itself) that belong to these codes, and joins their messages with semicolons.
func describeProblem(conditions fsm.Conditions, problems ...ProblemCode) string {
	var sentences []string
	for _, c := range conditions {
		if slices.Contains(problems, ProblemCode(c.Problem())) {
			sentences = append(sentences, c.String())
		}
	}
	return strings.Join(sentences, "; ")
}

// DescribeFailure describes a persistent failure in a node's report. For a standby, it says why replication fails. For
// a primary, it says which action of the agent keeps failing. It returns "" if the node reports no such failure.
func DescribeFailure(r fsm.Report) string { return describeProblem(r.Conditions, "action-fails") }

// DescribeSlot says what is wrong with one replication slot. It is empty if the report does not mention the slot.
func DescribeSlot(r fsm.Report, name string) string {
	return describeProblem(r.Conditions.AboutSlot(name), "slots", problemSlotUnsafe)
}

// AccessProblems returns messages for the faults that a node can report about its access rules. Either a proxy admits
// more clients than a pg_hba.conf line intends, or PostgreSQL cannot load a line of pg_hba.conf or pg_ident.conf.
func AccessProblems(conditions fsm.Conditions) (problems []string) {
	for _, kind := range []ProblemCode{"proxy-exposes-trust", "proxy-bypasses-rule", "access-rule-invalid"} {
		if text := describeProblem(conditions, kind); text != "" {
			problems = append(problems, text)
		}
	}
	return problems
}

// SettingWarnings returns one message for each problem that a node has reported about its PostgreSQL parameters.
func SettingWarnings(conditions fsm.Conditions) (warnings []string) {
	for _, c := range conditions {
		switch ProblemCode(c.Problem()) {
		case "bad-setting", problemCollation:
			warnings = append(warnings, describeCondition(c))
		case ProblemReadOnly:
			warnings = append(warnings, readOnlyEffect+c.String())
		}
	}
	return warnings
}

// FenceOf says how reliably the sentinel can fence (stop) a node's PostgreSQL when the lease expires. It returns "" if
// fencing is reliable. It returns "weak" if the sentinel did not start the server itself, and "none" in maintenance
// mode, in which Matriarch does not manage the server.
func FenceOf(r fsm.Report) string {
	switch {
	case r.InMaintenance:
		return "none"
	case r.Conditions.Has(fsm.WeakFence):
		return "weak"
	}
	return ""
}

// checkConditions adds problems for the faults (conditions) that a node reports about itself. Each bad PostgreSQL
// parameter becomes a separate problem. The other faults are merged into one problem for each problem code.
func (f *problemFinder) checkConditions(m Member, r fsm.Report) {
	// These codes are skipped here. Other checks add them where they apply, or the report is outdated.
	isListed := map[ProblemCode]bool{
		"": true, "action-fails": true, "archive-failing": true, "upstream-unused": true, "node-unhealthy": true,
		problemForeignData: true, "watchdog-failed": r.Conditions.Has(fsm.CannotPromote), "commits-wait": true,
		problemCommitsHang: true, problemLockQueue: m.Silent, problemConnectionsLow: m.Silent,
	}
	for _, c := range r.Conditions {
		problem := ProblemCode(c.Problem())
		predicate, detail := problemPredicates[problem], describeCondition(c)
		switch {
		case isListed[problem], c.Is(fsm.SlotCopiesMissing) && f.st.State.IsPassive(f.st.State.Nodes[m.ID]):
			continue
		case problem == problemLockQueue: // The headline names the session.
			f.addForMember(m, problem, "on %s, %s", m.Name, detail)
			continue
		case problem == problemSlowStandby:
			if !m.Silent {
				f.add(problem, m.Group, c.SlowStandby(), "%s slows down %s", c.SlowStandby(), m.Name).withDetail(detail)
			}
			continue
		case (problem == problemWraparound || problem == problemClientsFail || problem == problemSlotUnsafe) &&
			(m.Role != RolePrimary || m.Silent):
			continue // The report is outdated, and must not mark the group as down.
		case problem == problemWraparound && hasOnlyMultixactsExhausted(r):
			isListed[problem], predicate = true, " refuses shared row locks to prevent a wraparound"
		case c.Is(fsm.UnmanagedSlotIdle) && isEndangering(r, c.Slot()):
			continue
		case problem == problemDatabaseFails || f.isOnlyDatabaseReadOnly(m, r, c):
			f.addDatabaseFault(m, r, c)
			continue
		case problem == ProblemReadOnly && !c.Is(fsm.ReadOnlyByDatabase) && f.hasProvedWrites(m, r):
			problem, predicate = "bad-setting", " is read-only by default, but a managed database accepts writes"
		case problem == ProblemReadOnly && m.Role == RolePrimary:
			detail = readOnlyEffect + detail
			// A database that Matriarch does not manage may be read-only on purpose.
			databases := f.st.State.Cluster.Settings.Databases
			if m.Silent || c.Is(fsm.ReadOnlyByDatabase) && !slices.Contains(databases, c.Database()) {
				problem = "bad-setting"
			}
		case c.Is(fsm.ReadOnlyByDatabase) || c.Code == fsm.ReadOnlyByRole:
			continue // The catalog is the same on every member, and the primary reports it.
		case problem == ProblemReadOnly:
			problem, predicate = "bad-setting", " would be read-only as primary"
		case problem != "bad-setting":
			isListed[problem], detail = true, describeProblem(r.Conditions, problem)
		}
		p := f.addForMember(m, problem, "%s%s", m.Name, predicate).withDetail(detail)
		p.Step = cmp.Or(NextStep{Advice: c.Advise(m.Name)}, p.Step)
		if problem == ProblemRestartPending {
			p.Step = cmp.Or(f.stepBeforePendingRestart(m.Group), p.Step)
		}
	}
}

// hasProvedWrites reports whether m is a primary whose latest client probe has found a writable managed database. It is
// false if no database is managed, because the probe then does not know the databases of the applications.
func (f *problemFinder) hasProvedWrites(m Member, r fsm.Report) bool {
	s, failure := f.st.State, r.Clients.Failure
	return m.Role == RolePrimary && !m.Silent && len(s.Cluster.Settings.Databases) > 0 &&
		r.Clients.Epoch == s.Groups[m.Group].Epoch && (failure.IsZero() || failure.Step == fsm.ProbeWorkers)
}

// stepBeforePendingRestart returns advice if 'matriarch restart --pending' would be refused, because one of the group's
// servers would not start again. Otherwise it returns the zero value.
func (f *problemFinder) stepBeforePendingRestart(g fsm.GroupID) NextStep {
	for _, n := range f.st.State.Members(g) {
		if r := f.st.reportOf(n); r.Conditions.Has(fsm.RestartPending) && r.CannotRestart() {
			return NextStep{Advice: "first correct the problem that would keep " + n.Name + " from restarting"}
		}
	}
	return NextStep{}
}

// hasOnlyMultixactsExhausted reports whether a server has no multixact IDs left, but still assigns transaction IDs.
func hasOnlyMultixactsExhausted(r fsm.Report) bool {
	return r.Conditions.Has(fsm.MultixactsExhausted) && !r.Conditions.Has(fsm.IDsExhausted)
}

// isEndangering reports whether a slot is already listed under the problem slot-retains-wal.
func isEndangering(r fsm.Report, slot string) bool {
	return slices.ContainsFunc(r.Conditions.AboutSlot(slot), func(c fsm.Condition) bool {
		return c.Problem() == "slot-retains-wal"
	})
}
