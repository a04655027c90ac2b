package agent

import (
	"time"

	"matriarch/fsm"
	"matriarch/internal/progress"
)

// A standby shows the progress of its replay from when it is farBehind until it is nearly there. Less is ordinary lag.
const (
	farBehind   = 64 << 20
	nearlyThere = 1 << 20
)

// gauge measures a clone, a rewind or a long replay.
type gauge struct {
	meter progress.Meter
	from  fsm.LSN // where the long replay began; 0: there is none
}

// measure adds the figures to a report. primary is where the primary last was; 0: there is none.
func (p *gauge) measure(now time.Time, r fsm.Report, primary fsm.LSN) fsm.Report {
	end := max(primary, r.Receive, r.Replay)
	switch behind := end - r.Replay; {
	case r.Role != "standby" || r.Delay != "" || r.Replay < p.from || behind < nearlyThere:
		p.from = 0
	case p.from == 0 && behind >= farBehind:
		p.from = r.Replay
	}
	if p.from != 0 {
		r.Replayed, r.ToReplay = int64(r.Replay-p.from), int64(end-p.from)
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
	case r.State == "rewinding":
		f.What = r.State
	}
	return f
}
