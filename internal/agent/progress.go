package agent

import (
	"cmp"
	"time"

	"matriarch/fsm"
	"matriarch/internal/progress"
)

// A standby shows the progress of its replay from when it is farBehind until it is nearly there. Less is ordinary lag.
const (
	farBehind   = 64 << 20
	nearlyThere = 1 << 20
)

// progressTracker measures a clone, a rewind or a long replay.
type progressTracker struct {
	meter progress.Meter
	from  fsm.LSN // where the long replay began; 0: there is none
}

func (a *Agent) withProgress(r fsm.Report, primary fsm.LSN) fsm.Report {
	var at, end fsm.LSN
	if a.cfg.RecoveryProgress != nil {
		at, end = a.cfg.RecoveryProgress()
	}
	return a.gauge.addToReport(time.Now(), r, primary, at, end)
}

// addToReport adds the figures to a report. primary is where the primary last was; 0: there is none. at and end are from Config.Recovery.
func (p *progressTracker) addToReport(now time.Time, r fsm.Report, primary, at, end fsm.LSN) fsm.Report {
	recovering := at != 0
	if !recovering {
		at, end = r.Replay, r.Receive
	}
	end = max(primary, end, at)
	switch behind := end - at; {
	case recovering:
		p.from = min(cmp.Or(p.from, at), at) // PostgreSQL reads the checkpoint, then goes back to its redo point
	case r.Role != fsm.RoleStandby || r.Delay != "" || at < p.from || behind < nearlyThere:
		p.from = 0
	case p.from == 0 && behind >= farBehind:
		p.from = at
	}
	if p.from != 0 {
		r.Replayed, r.ToReplay = int64(at-p.from), int64(end-p.from)
	}
	f := p.meter.Measure(now, Progress(r))
	r.Rate, r.Left = f.Rate, f.Left.Round(time.Second)
	return r
}

// Progress is how far the clone, rewind or long replay in a report is; zero if there is none.
func Progress(r fsm.Report) progress.Figures {
	f := progress.Figures{What: "cloning", Done: r.Copied, Total: r.ToCopy, Rate: r.Rate, Left: r.Left}
	switch {
	case r.ToReplay > 0:
		f.What, f.Done, f.Total = "replaying WAL", r.Replayed, r.ToReplay
	case r.ToCopy <= 0:
		return progress.Figures{}
	case r.State == fsm.StateRewinding:
		f.What = string(r.State)
	}
	return f
}
