package progress

import (
	"cmp"
	"time"

	"matriarch/fsm"
)

// A standby reports the progress of its replay from when it is longReplayLag behind, until it is caughtUpLag behind.
const (
	longReplayLag = 64 << 20
	caughtUpLag   = 1 << 20
)

// ReportTracker measures a clone, a rewind or a long replay.
type ReportTracker struct {
	meter       Meter
	replayStart fsm.LSN // where the long replay began, or 0 if there is none
}

// AddToReport returns r with the progress, the rate and the remaining time. primary is the primary's last reported
// position, or 0. replayed and end describe the recovery of a server that accepts no connections yet, and are 0
// otherwise.
func (p *ReportTracker) AddToReport(now time.Time, r fsm.Report, primary, replayed, end fsm.LSN) fsm.Report {
	isStarting := replayed != 0
	if !isStarting {
		replayed, end = r.Replay, r.Receive
	}
	end = max(primary, end, replayed)
	switch lag := end - replayed; {
	case isStarting: // PostgreSQL reads the checkpoint record first, and then goes back to the redo point.
		p.replayStart = min(cmp.Or(p.replayStart, replayed), replayed)
	case r.Role != fsm.RoleStandby || r.Delay != "" || replayed < p.replayStart || lag < caughtUpLag:
		p.replayStart = 0
	case p.replayStart == 0 && lag >= longReplayLag:
		p.replayStart = replayed
	}
	if p.replayStart != 0 {
		r.Replayed, r.ToReplay = int64(replayed-p.replayStart), int64(end-p.replayStart)
	}
	f := p.meter.Measure(now, OfReport(r))
	r.Rate, r.TimeLeft = f.Rate, f.Left.Round(time.Second)
	return r
}

// OfReport returns the progress of the clone, rewind or long replay in a report, or the zero value if there is none.
func OfReport(r fsm.Report) Stats {
	f := Stats{Activity: "cloning", Done: r.Copied, Total: r.ToCopy, Rate: r.Rate, Left: r.TimeLeft}
	switch {
	case r.ToReplay > 0:
		f.Activity, f.Done, f.Total = "replaying WAL", r.Replayed, r.ToReplay
	case r.ToCopy <= 0:
		return Stats{}
	case r.State == fsm.StateRewinding:
		f.Activity = string(r.State)
	}
	return f
}
