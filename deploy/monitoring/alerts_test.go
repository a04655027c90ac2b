package monitoring_test

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/docs/runbooks"
	"matriarch/internal/view"
	"matriarch/test/harness/monitoring"
	"matriarch/test/harness/viewtest"
)

var update = flag.Bool("update", false, "write the table of docs/reference/problems.md")

// pagedBy maps each problem code that has no alert of its own to the alert that fires for it.
var pagedBy = map[string]string{
	"not-initialised": "MatriarchNoPrimary", "primary-opening": "MatriarchNoPrimary",
	"stale-state": "MatriarchNodeDown",
}

func alertsFor(all []monitoring.Alert, code string) (names []string) {
	for _, a := range all {
		if a.Labels["code"] == code || a.Name == pagedBy[code] {
			names = append(names, a.Name)
		}
	}
	return names
}

func TestAlertsMatchProblemKinds(t *testing.T) {
	alerts := mustAlerts(t)
	name := regexp.MustCompile(`\{\{ \$labels\.\w+ \}\}|\bNODE\b|\bG\b`)
	seen := map[string]bool{}
	for _, a := range alerts {
		k, ok := view.KindOf(view.ProblemCode(a.Labels["code"]))
		if !ok || seen[a.Name] || a.Annotations["summary"] == "" || a.Annotations["description"] == "" {
			t.Errorf("%s needs a unique name, a code from view.ProblemKinds, a summary and a description", a.Name)
			continue
		}
		seen[a.Name] = true
		severity := "page"
		if k.Grade == view.Note {
			severity = "ticket"
		}
		want := []string{
			string(k.Grade), severity, "matriarch runbook " + k.Runbook, name.ReplaceAllString(nextStep(k), "_"),
		}
		gotNext := name.ReplaceAllString(a.Annotations["next"], "_")
		got := []string{a.Labels["grade"], a.Labels["severity"], a.Annotations["runbook"], gotNext}
		if !slices.Equal(got, want) {
			t.Errorf("alert %s has %q, but view.ProblemKinds has %q", a.Name, got, want)
		}
		if page := a.Annotations["page"]; !strings.Contains(page, "/ui/") || !strings.Contains(page, "group/") {
			t.Errorf("%s has no link to its group's page", a.Name)
		}
		if strings.Contains(a.Expr, "matriarch_problem") && !strings.Contains(a.Expr, `code="`+string(k.Code)+`"`) {
			t.Errorf("alert %s queries a problem code other than its own: %s", a.Name, a.Expr)
		}
	}
	for _, k := range view.ProblemKinds {
		if k.Grade != view.Note && alertsFor(alerts, string(k.Code)) == nil {
			t.Errorf("no alert pages for %s", k.Code)
		}
	}
}

// nextStep returns the advice for a kind of problem as it is worded without Citus. If its command needs --group with
// Citus, a remark says so, with G as the group's number.
func nextStep(k view.ProblemKind) string {
	next := k.Next.String()
	isSameWithCitus := slices.ContainsFunc(view.ListProblemKinds("G", "G", "NODE"), func(other view.ProblemKind) bool {
		return other.Code == k.Code && other.Next.Command == k.Next.Command
	})
	if !isSameWithCitus {
		next += " (with Citus, add --group G)"
	}
	return next
}

func TestAlertsMentionGroupsOnlyWithCitus(t *testing.T) {
	withCitus := regexp.MustCompile(`\(with Citus, [^)]*\)|\{\{- if gt \$labels\.group .*?\{\{ end \}\}`)
	for _, a := range mustAlerts(t) {
		for _, key := range []string{"summary", "description", "next"} {
			if text := withCitus.ReplaceAllString(a.Annotations[key], ""); viewtest.GroupWords.MatchString(text) {
				t.Errorf("%s: %s: %s", a.Name, key, text)
			}
		}
	}
}

func TestRunbooksNameTheirAlerts(t *testing.T) {
	for _, book := range runbooks.Names() {
		var want []string
		for _, a := range mustAlerts(t) {
			if a.Annotations["runbook"] == "matriarch runbook "+book {
				want = append(want, a.Name)
			}
		}
		text, _ := runbooks.Text(book)
		got := regexp.MustCompile(`Matriarch[A-Z]\w+`).FindAllString(text, -1)
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("runbook %s names the alerts %q, but the alerts that refer to it are %q", book, got, want)
		}
	}
}

func TestProblemKindsAreDocumented(t *testing.T) {
	const file = "../../docs/reference/problems.md"
	const header = "| code | grade | Matriarch | you | runbook | alerts |\n|---|---|---|---|---|---|\n"
	page, err := os.ReadFile(file)
	require.NoError(t, err)
	var want strings.Builder
	alerts := mustAlerts(t)
	for _, k := range view.ProblemKinds {
		words := strings.NewReplacer("{node}", "NODE", "{runbook}", "matriarch runbook "+k.Runbook)
		fmt.Fprintf(&want, "| `%s` | %s | %s | %s | [%s](../runbooks/%[5]s.md) | %s |\n", k.Code, k.Grade,
			words.Replace(k.Reaction), words.Replace(nextStep(k)), k.Runbook,
			strings.Join(alertsFor(alerts, string(k.Code)), ", "))
	}
	intro, got, _ := strings.Cut(string(page), header)
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(intro+header+want.String()), 0o644))
	} else if diff := cmp.Diff(want.String(), got); diff != "" {
		t.Errorf("run this test with -update:\n%s", diff)
	}
}
