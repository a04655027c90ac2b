package main

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// resultFile carries a caseResult out of its sandbox.
const resultFile = "result.json"

// routeGap is the longest gap between two commits of any client of a route.
type routeGap struct {
	Took      time.Duration
	Workload  string
	IsBlocked bool // A client of the route was not committing when the case ended.
}

func (g routeGap) String() string {
	switch {
	case g.Workload == "":
		return "-"
	case g.IsBlocked:
		return fmt.Sprintf(">%d s (%s)", g.Took/time.Second, g.Workload)
	}
	return fmt.Sprintf("%.1f s (%s)", g.Took.Seconds(), g.Workload)
}

func (g routeGap) exceeds(limit time.Duration) bool { return g.IsBlocked || g.Took > limit }

// routeGaps has the longest gap of each route.
type routeGaps struct{ ViaGateway, ViaProxy, ViaString routeGap }

func (g routeGaps) longest() time.Duration {
	return max(g.ViaGateway.Took, g.ViaProxy.Took, g.ViaString.Took)
}

// loadResult is the part of a result that only the load matrix measures.
type loadResult struct {
	Failovers      int           // Failovers counts the unplanned changes and stops of the primary.
	WithoutStandby time.Duration // WithoutStandby is the time for which a primary had no synchronous standby.
	ClientErrors   int
	IsBlocked      bool // A client did not commit again after the work.
	WorkTook       time.Duration
	WorkError      string
}

func (r loadResult) listMisses() []string {
	var out []string
	if r.Failovers != 0 {
		out = append(out, "failover")
	}
	if r.WithoutStandby > 0 {
		out = append(out, "no synchronous standby")
	}
	if r.ClientErrors > 0 {
		out = append(out, "client errors")
	}
	if r.IsBlocked {
		out = append(out, "blocked clients")
	}
	if r.WorkError != "" {
		out = append(out, "work failed: "+r.WorkError)
	}
	return out
}

// caseResult is what the clients of a case experienced.
type caseResult struct {
	matrixCase
	routeGaps

	Load                loadResult
	Lost                int
	WrongReads          int // WrongReads counts the reads of the impatient clients that are not linearizable.
	HasNeedlessFailover bool
	NeedlessErrors      int           // NeedlessErrors counts the errors that a pause has caused through the gateway.
	Disagreements       []string      // Disagreements are those between 'status --check' and the clients.
	Stall               time.Duration // Stall is the longest stall of the test machine.
	Error               string        // Error says why the measurement is incomplete.
}

// listMisses returns the promises of Matriarch that the result does not meet.
func (r caseResult) listMisses() []string {
	out := append(r.Load.listMisses(), r.Disagreements...)
	hasLimits := r.load == nil // Under load, commits may be slow.
	if hasLimits && r.ViaGateway.exceeds(r.failure.limits.viaGateway) {
		out = append(out, "gateway over limit")
	}
	if hasLimits && r.ViaProxy.exceeds(r.failure.limits.viaProxy) {
		out = append(out, "proxy over limit")
	}
	if hasLimits && r.ViaString.exceeds(r.failure.limits.viaString) {
		out = append(out, "string over limit")
	}
	if r.Lost > 0 {
		out = append(out, "lost rows")
	}
	if r.WrongReads > 0 {
		out = append(out, fmt.Sprintf("%d stale or wrong reads", r.WrongReads))
	}
	if r.HasNeedlessFailover {
		out = append(out, "needless failover")
	}
	if r.NeedlessErrors > 0 {
		out = append(out, "needless errors through the gateway")
	}
	if r.Error != "" {
		out = append(out, "error: "+strings.Join(strings.Fields(r.Error), " "))
	}
	return out
}

func (r caseResult) failsRun() bool {
	return r.Error != "" || r.system == matriarchSystem && len(r.listMisses()) > 0
}

// listCells returns the values for the columns of the report.
func (r caseResult) listCells() []any {
	lost := fmt.Sprint(r.Lost)
	if r.Error != "" {
		lost = "?"
	}
	result := cmp.Or(strings.Join(r.listMisses(), ", "), "ok")
	if r.Stall >= excusableStall {
		result += fmt.Sprintf(" (the machine stalled for %.1f s)", r.Stall.Seconds())
	}
	if r.load != nil {
		return []any{
			r.name(), r.system, r.Load.Failovers, r.Load.WithoutStandby.Seconds(), r.Load.ClientErrors,
			r.longest().Seconds(), r.Load.WorkTook.Seconds(), lost, result,
		}
	}
	l := r.failure.limits
	limit := fmt.Sprintf("%g / %g / %g s", l.viaGateway.Seconds(), l.viaProxy.Seconds(), l.viaString.Seconds())
	return []any{r.name(), r.system, r.ViaGateway, r.ViaProxy, r.ViaString, limit, lost, result}
}

func (r caseResult) formatLine() string {
	if r.load != nil {
		return fmt.Sprintf("%-11s %-9s failovers %d  no standby %4.1f s  errors %-3d wait %4.1f s  work %3.0f s  "+
			"lost %s  %s", r.listCells()...)
	}
	return fmt.Sprintf("%-37s %-9s gateway %-15s proxy %-15s string %-15s limits %-14s lost %s  %s",
		r.listCells()...)
}

// formatMatrix returns the results as a Markdown table.
func formatMatrix(matrix string, results []caseResult) string {
	header := "Each time is the longest gap between two commits, with the workload that had it.\n\n" +
		"| Case | System | Gateway | Surviving proxy | Connection string | Limits | Lost rows | Result |\n" +
		"|---|---|---|---|---|---|---|---|\n"
	row := "| %s | %s | %s | %s | %s | %s | %s | %s |\n"
	if matrix == loadMatrix {
		header = "| Case | System | Failovers | Without a synchronous standby | Client errors | Longest commit wait " +
			"| Work | Lost rows | Result |\n|---|---|---|---|---|---|---|---|---|\n"
		row = "| %s | %s | %d | %.1f s | %d | %.1f s | %.0f s | %s | %s |\n"
	}
	var b strings.Builder
	b.WriteString(header)
	for _, r := range results {
		fmt.Fprintf(&b, row, r.listCells()...)
	}
	return b.String()
}
