package site

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/backup"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/transport/rpc"
)

const (
	minParallelFetches = 4
	fetchTimeout       = 10 * time.Minute
)

// Standby manages the spool of a database node.
type Standby struct {
	PG           *pgmanager.Instance
	OpenTool     func(*fsm.State) (backup.Tool, error)
	AppliedConf  func() decide.Conf
	SummarizeWAL func(context.Context) (decide.WALSummary, error)

	stored       atomic.Pointer[fsm.StoredWAL] // for the report; a standby that streams has only LastCommit
	isSpoolEmpty bool
	peeking      sync.Mutex // peeking serializes the calls of pgwal.Spool.Peek.
}

// walFile is a file that a standby needs in order to replay up to a position.
type walFile struct {
	name        string
	timeline    fsm.Timeline
	parent      fsm.Timeline // parent is 0 unless the file is a timeline history file.
	end         fsm.LSN      // For a history file, end is that of the first segment which needs the file.
	segmentSize uint64
}

// listWALFiles returns, in the order of replay, the files that lead from a position in the group's history to the last
// segment boundary at or before limit.
func listWALFiles(g fsm.Group, tl fsm.Timeline, from, limit fsm.LSN, segmentSize uint64) (files []walFile) {
	size, ancestry := fsm.LSN(segmentSize), g.Ancestry(g.LastPromotion())
	for start := from - from%size; start+size <= limit; start += size {
		end := start + size
		for _, gr := range slices.Backward(ancestry) {
			if gr.Timeline > tl && gr.Fork < end {
				files = append(files, walFile{pgformat.HistoryName(gr.Timeline), gr.Timeline, tl, end, segmentSize})
				tl = gr.Timeline
			}
		}
		files = append(files, walFile{pgformat.SegmentName(tl, start, segmentSize), tl, 0, end, segmentSize})
	}
	return files
}

func (st *Standby) spool() pgwal.Spool { return pgwal.Spool{Dir: st.PG.WAL} }

func (st *Standby) observe(ctx context.Context) pgmanager.Observation {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return st.PG.Monitor.Observe(ctx)
}

// measure returns how far the spool continues a WAL that ends at the given position.
func (st *Standby) measure(tl fsm.Timeline, position fsm.LSN, files []walFile) fsm.StoredWAL {
	stored := fsm.StoredWAL{Timeline: tl, Released: position, End: position}
	for _, f := range files {
		if !st.spool().Has(f.name) {
			break
		}
		if f.parent == 0 {
			stored.Timeline, stored.End = f.timeline, f.end
		}
	}
	return stored
}

// advance prunes the spool and, unless the standby is frozen, releases the WAL up to the hold point. It returns the
// next files to fetch.
func (st *Standby) advance(
	ctx context.Context, s *fsm.State, self fsm.NodeID, isFrozen bool,
) (missing []walFile, err error) {
	var stored *fsm.StoredWAL
	defer func() { st.stored.Store(stored) }()
	n, isMember := s.Nodes[self]
	if !isMember || !s.IsHeld(n) {
		if isMember && s.IsPassive(n) {
			stored = &fsm.StoredWAL{LastCommit: st.observe(ctx).Replayed.UTC()}
		}
		if isMember && !st.isSpoolEmpty {
			err = st.spool().Prune(func(string) bool { return false })
			st.isSpoolEmpty = err == nil
		}
		return nil, err
	}
	st.isSpoolEmpty = false
	g := s.Groups[n.Group].UpToLastPromotion()
	// The agent applies this configuration only after it has verified that the local WAL has not diverged.
	if conf := st.AppliedConf(); !conf.NoStream || conf.FetchFromArchive || conf.Epoch != g.LastPromotion().Epoch {
		return nil, nil
	}
	o := st.observe(ctx)
	if !o.Reachable || !o.InRecovery {
		return nil, nil
	}
	files := listWALFiles(g, o.Timeline, o.Position, g.Archived.LSN, o.WALProgress().SegmentSize)
	stored = new(st.measure(o.Timeline, o.Position, files))
	isNeeded := map[string]bool{}
	jobs := max(minParallelFetches, s.Cluster.Settings.ArchiveJobs())
	for _, f := range files {
		isNeeded[f.name] = true
		if f.end > stored.End && len(missing) < jobs && !st.spool().Has(f.name) {
			missing = append(missing, f)
		}
	}
	err = st.spool().Prune(func(name string) bool { return isNeeded[name] })
	if hold := s.Cluster.Sites.Hold; err == nil && !isFrozen && s.IsUsablePoint(hold) {
		err = st.release(g, files, min(stored.End, hold.Ends[g.ID].LSN))
	}
	return missing, err
}

// release lets PostgreSQL replay the spooled files up to a position. The history files of later timelines stay in the
// spool, because a promotion would otherwise take the newest of them for its parent.
func (st *Standby) release(g fsm.Group, files []walFile, end fsm.LSN) error {
	if err := st.PG.State.SetLineage(g.TimelineEpochs()); err != nil {
		return err
	}
	for _, f := range files {
		if f.end > end {
			break
		}
		if err := st.spool().Release(f.name); err != nil {
			return fmt.Errorf("could not release %s for replay: %w", f.name, err)
		}
		// PostgreSQL's search for the newest timeline stops at the first missing number. The gap is closed from
		// above, so that the search never ends at a placeholder.
		for tl := f.timeline - 1; f.parent != 0 && tl > f.parent; tl-- {
			if err := st.PG.WAL.ReserveTimelines([]fsm.Timeline{tl}); err != nil {
				return err
			}
		}
	}
	return nil
}

// fetch copies files from the archive into the spool, concurrently. A standby that was behind at a site failover finds
// its next files in the former site's archive.
func (st *Standby) fetch(ctx context.Context, s *fsm.State, g fsm.Group, files []walFile) error {
	var all errgroup.Group
	for _, f := range files {
		all.Go(func() error {
			err := st.fetchFile(ctx, s, f)
			former := s.FindFormerArchive(g.TimelineEpochs()[f.timeline])
			if errors.Is(err, backup.ErrMissing) && former != nil {
				return st.fetchFile(ctx, former, f)
			}
			return err
		})
	}
	return all.Wait()
}

func (st *Standby) fetchFile(ctx context.Context, s *fsm.State, f walFile) error {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	tool, err := st.OpenTool(s)
	if err != nil {
		return err
	}
	return st.spool().Add(f.name, f.segmentSize, func(path string) error { return tool.Get(ctx, f.name, path) })
}

// inspect reads from the disk which WAL the node has, so PostgreSQL need not run. It also returns the files that follow
// the released WAL. Both results are zero if the node's data does not belong to the group.
func (st *Standby) inspect(ctx context.Context, g fsm.Group) (fsm.StoredWAL, []walFile, error) {
	wal, err := st.SummarizeWAL(ctx)
	relation, _ := decide.CompareHistory(g, wal.Timeline, wal.End, wal.Lineage)
	if err != nil || wal.SystemID != g.SystemID || relation == decide.Foreign {
		return fsm.StoredWAL{}, nil, err
	}
	var files []walFile
	control, err := st.PG.Host.ControlData(ctx)
	if err == nil && relation == decide.Follows {
		files = listWALFiles(g, wal.Timeline, wal.End, g.Archived.LSN, control.SegmentSize)
	}
	return st.measure(wal.Timeline, wal.End, files), files, err
}

// releaseExactly releases the WAL up to a position, and verifies that PostgreSQL's WAL then ends there.
func (st *Standby) releaseExactly(ctx context.Context, g fsm.Group, end fsm.LSN) error {
	stored, files, err := st.inspect(ctx, g)
	if err == nil && stored.Released < end && stored.End >= end {
		if err := st.release(g, files, end); err != nil {
			return err
		}
		stored, _, err = st.inspect(ctx, g)
	}
	if err == nil && stored.Released != end {
		return rpc.Refusef("its WAL ends at %s instead of %s", stored.Released, end)
	}
	return err
}
