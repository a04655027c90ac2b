// Package nodeprogress adds the progress of a clone, a rewind or a long WAL replay to a node's report, and reads it
// from there.
package nodeprogress

import (
	"cmp"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/progress"
)

// A standby starts to report the progress of its WAL replay when it lags by longReplayLag bytes. It stops when the lag
// falls below caughtUpLag bytes.
const (
	longReplayLag = 64 << 20
	caughtUpLag   = 1 << 20
)

// ReportTracker estimates the rate and the remaining time of a node's clone, rewind or long WAL replay from the node's
// successive reports.
type ReportTracker struct {
	meter       progress.Meter
	replayStart fsm.LSN // where the long replay began, or 0 if there is none
}

// AddToReport takes a node's status report r, and returns it with the progress, the rate and the remaining time of its
// clone, rewind or WAL replay filled in.
//
// primaryLSN is the primary's last reported WAL position, or 0 if it is unknown. replayedLSN and endLSN are the current
// and the final position of WAL replay on a server that is still starting and cannot be queried. For any other server,
// both are 0.
func (p *ReportTracker) AddToReport(
	now time.Time, r fsm.Report, primaryLSN, replayedLSN, endLSN fsm.LSN,
) fsm.Report {
	isStarting := replayedLSN != 0
	if !isStarting {
		replayedLSN, endLSN = r.Replay, r.Receive
	}
	endLSN = max(primaryLSN, endLSN, replayedLSN)
	switch lag := endLSN - replayedLSN; {
	case isStarting: // PostgreSQL reads the checkpoint record first, and then goes back to the redo point.
		p.replayStart = min(cmp.Or(p.replayStart, replayedLSN), replayedLSN)
	case r.Role != fsm.RoleStandby || r.Delay != "" || replayedLSN < p.replayStart || lag < caughtUpLag:
		p.replayStart = 0
	case p.replayStart == 0 && lag >= longReplayLag:
		p.replayStart = replayedLSN
	}
	if p.replayStart != 0 {
		r.Replayed, r.ToReplay = int64(replayedLSN-p.replayStart), int64(endLSN-p.replayStart)
	}
	f := p.meter.Measure(now, OfReport(r))
	r.Rate, r.TimeLeft = f.Rate, f.Left.Round(time.Second)
	return r
}

// OfReport extracts the progress of a clone, a rewind or a long WAL replay from a node's report. It returns the zero
// value if none is running.
func OfReport(r fsm.Report) progress.Stats {
	f := progress.Stats{Activity: "cloning", Done: r.Copied, Total: r.ToCopy, Rate: r.Rate, Left: r.TimeLeft}
	switch {
	case r.ToReplay > 0:
		f.Activity = "replaying WAL"
		f.Done = r.Replayed
		f.Total = r.ToReplay
	case r.ToCopy <= 0:
		return progress.Stats{}
	case r.State == fsm.StateRewinding:
		f.Activity = string(r.State)
	}
	return f
}
