package view

import (
	"cmp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/view/wording"
)

// problemPredicates continue the node's name in the text of a problem, before the sentences of its conditions.
var problemPredicates = map[ProblemCode]string{
	"restart-pending":     " needs a restart of PostgreSQL",
	"weak-fence":          " has a weak fence",
	"cannot-promote":      " cannot become primary",
	"watchdog-failed":     " cannot use its watchdog",
	"certificate-expires": " has certificates that expire within 14 days",
}

// readOnlyEffect precedes the sentence of a read-only condition.
const readOnlyEffect = "clients find no server that takes writes: "

// describeProblem joins the sentences of the conditions that belong to one kind of problem.
func describeProblem(conditions fsm.Conditions, problem ProblemCode) string {
	var sentences []string
	for _, c := range conditions {
		if wording.BelongsTo(c.Code, string(problem)) {
			sentences = append(sentences, wording.Describe(c))
		}
	}
	return strings.Join(sentences, "; ")
}

// DescribeFailure says why a standby does not follow its primary, or which action keeps failing on a primary.
func DescribeFailure(r fsm.Report) string { return describeProblem(r.Conditions, "action-fails") }

// DescribeSlot says what is wrong with one replication slot. It is empty if the report does not mention the slot.
func DescribeSlot(r fsm.Report, name string) string {
	isUnrelated := func(c fsm.Condition) bool { return c.Args[0] != name }
	return describeProblem(slices.DeleteFunc(slices.Clone(r.Conditions), isUnrelated), "slots")
}

// AccessProblems describes a rule of pg_hba.conf that a proxy exposes, and the access rules that do not load.
func AccessProblems(conditions fsm.Conditions) (problems []string) {
	for _, kind := range []ProblemCode{"proxy-exposes-trust", "access-rule-invalid"} {
		if text := describeProblem(conditions, kind); text != "" {
			problems = append(problems, text)
		}
	}
	return problems
}

// SettingWarnings returns a sentence for each condition of PostgreSQL's settings that an operator should correct.
func SettingWarnings(conditions fsm.Conditions) (warnings []string) {
	for _, c := range conditions {
		switch row := wording.Condition(c); ProblemCode(row.Problem) {
		case "bad-setting":
			warnings = append(warnings, row.Sentence)
		case ProblemReadOnly:
			warnings = append(warnings, readOnlyEffect+row.Sentence)
		}
	}
	return warnings
}

// FenceOf returns "weak" if the sentinel did not start the node's server, and "none" if it leaves the server alone for
// maintenance. The result is empty for an ordinary fence.
func FenceOf(r fsm.Report) string {
	switch {
	case r.InMaintenance:
		return "none"
	case r.Conditions.Has(fsm.WeakFence):
		return "weak"
	}
	return ""
}

// checkConditions adds the problems that a node reports about itself. Each bad setting is a problem of its own. Other
// conditions share one problem for each kind.
func (f *problemFinder) checkConditions(m Member, r fsm.Report) {
	// The checks of a primary, of a standby and of a node's health list these kinds, where they apply.
	isListed := map[ProblemCode]bool{
		"": true, "action-fails": true, "archive-failing": true, "upstream-unused": true, "node-unhealthy": true,
		"watchdog-failed": r.Conditions.Has(fsm.CannotPromote),
	}
	for _, c := range r.Conditions {
		row := wording.Condition(c)
		problem, predicate, detail := ProblemCode(row.Problem), problemPredicates[ProblemCode(row.Problem)], row.Sentence
		switch {
		case isListed[problem]:
			continue
		case problem == ProblemReadOnly && m.Role == RolePrimary:
			detail = readOnlyEffect + detail
			// A database beside the cluster's own may be read-only on purpose.
			databases := f.st.State.Cluster.Settings.Databases
			if m.Silent || c.Code == fsm.ReadOnlyByDatabase && !slices.Contains(databases, c.Args[0]) {
				problem = "bad-setting"
			}
		case c.Code == fsm.ReadOnlyByDatabase || c.Code == fsm.ReadOnlyByRole:
			continue // The catalog is the same on every member, and the primary reports it.
		case problem == ProblemReadOnly:
			problem, predicate = "bad-setting", " would take no writes as primary"
		case problem != "bad-setting":
			isListed[problem], detail = true, describeProblem(r.Conditions, problem)
		}
		p := f.addForMember(m, problem, "%s%s", m.Name, predicate).withDetail(detail)
		p.Step = cmp.Or(NextStep{Advice: row.Hint}, p.Step)
	}
}
