package postgres

import (
	"context"

	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
)

// addExtent completes the description of the end of the WAL with the evidence of damage.
func (p *Postgres) addExtent(o pgmanager.Observation, end agent.WALEnd) (_ agent.WALEnd, err error) {
	end.Extent, err = p.m.WAL.FindExtent(o.WALProgress(), end.LSN)
	return end, err
}

// SummarizeWAL describes this node's WAL for decide.CheckMaintenanceEnd. The server may be running or stopped.
func (p *Postgres) SummarizeWAL(ctx context.Context) (decide.WALSummary, error) {
	local, err := p.Local()
	if err != nil || !local.HasData || local.Unfinished != "" {
		return decide.WALSummary{}, err
	}
	wal, err := p.m.WAL.Summarize(ctx)
	if err != nil {
		return decide.WALSummary{}, err
	}
	_, running := p.m.Host.Postmaster.Running()
	s := decide.WALSummary{
		SystemID: wal.SystemID, Timeline: wal.History.At(wal.End), End: wal.End, LastCommit: wal.LastCommit,
		Extent: wal.Extent, IsOlderCopy: local.Older,
		IsWritable: running && !p.m.Host.HasStandbySignal(), IsStandby: p.m.Host.HasStandbySignal(),
	}
	s.Lineage = local.LineageOf(s.Timeline)
	for _, e := range wal.History.Entries {
		if e.End < wal.End {
			s.Forks = append(s.Forks, decide.TimelineEnd{Timeline: e.Timeline, LSN: e.End})
		}
	}
	return s, nil
}
