package site

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// This file finds out what an operator should know before the cluster moves: what the archive has, and how fast the
// link is.

// archiveTimeout is how long a search of the archive may delay the question of a site failover.
const archiveTimeout = 20 * time.Second

// checkArchive returns a warning if the candidates cannot read the archive, or if it has commits that a failover would
// lose. Restore points are written in all groups at once, so the oldest of the groups' newest points is common to all.
func (m *Member) checkArchive(
	ctx context.Context, s *fsm.State, failover fsm.SiteFailover, stored map[fsm.NodeID]fsm.StoredWAL,
) (warnings []string) {
	var candidates []fsm.Node
	for _, id := range failover.Candidates {
		candidates = append(candidates, s.Nodes[id])
	}
	found, err := AskAll(candidates, func(n fsm.Node) (archiveExcess, error) {
		own := fsm.WALPosition{Timeline: stored[n.ID].Timeline, LSN: stored[n.ID].End}
		return archiveCall.Send(ctx, m.Env.Router, n, cmp.Or(failover.Point.Ends[n.Group], own))
	})
	if err != nil {
		return []string{fmt.Sprintf("the backup repository is unavailable or slow, so it may have newer commits, and "+
			"pg_wal may grow after a failover until you repair or replace it: %v", err)}
	}
	common := found[failover.Candidates[0]]
	for _, excess := range found {
		if excess.Point.Before(common.Point) {
			common = excess
		}
	}
	switch command := view.FormatCopyCommand(s); {
	case !common.Point.IsZero():
		return []string{fmt.Sprintf("the archive has a newer restore point, at %s: to keep the commits up to it, do "+
			"not fail over, but create a new cluster with %s", view.Time(common.Point, time.UTC), command)}
	case common.Segments > 0 && !s.NeedsCommonRestorePoint():
		return []string{fmt.Sprintf("the archive has WAL segments that this site has not read yet (%d): wait, and "+
			"repeat the command; if they remain, only %s keeps their commits", common.Segments, command)}
	}
	return nil
}

// findArchiveExcess describes the WAL after a position in this group's archive.
func (st *Standby) findArchiveExcess(
	ctx context.Context, s *fsm.State, from fsm.WALPosition,
) (excess archiveExcess, err error) {
	ctx, cancel := context.WithTimeout(ctx, archiveTimeout)
	defer cancel()
	tool, err := st.OpenTool(s)
	if err != nil {
		return excess, err
	}
	repos, err := tool.Repositories(ctx)
	for _, r := range repos {
		err = errors.Join(err, r.Err)
	}
	names, listErr := tool.Segments(ctx)
	control, controlErr := st.PG.Host.ControlData(ctx)
	if err := cmp.Or(err, listErr, controlErr); err != nil {
		return excess, err
	}
	first := pgformat.SegmentName(from.Timeline, from.LSN, control.SegmentSize)
	names = slices.DeleteFunc(slices.Sorted(slices.Values(names)), func(name string) bool { return name < first })
	excess.Segments = len(names)
	if s.NeedsCommonRestorePoint() {
		excess.Point, err = st.findNewestPoint(ctx, tool, names)
	}
	return excess, err
}

// findNewestPoint returns the time of the last restore point in the named segments, or the zero time.
func (st *Standby) findNewestPoint(ctx context.Context, tool backup.Tool, names []string) (time.Time, error) {
	st.peeking.Lock()
	defer st.peeking.Unlock()
	for _, name := range slices.Backward(names) {
		segment, err := st.spool().Peek(func(path string) error { return tool.Get(ctx, name, path) })
		if err != nil {
			return time.Time{}, err
		}
		for _, point := range slices.Backward(new(pgformat.RestorePointFinder).FindIn(segment)) {
			if at, isManaged := fsm.ParsePointTime(point.Name); isManaged {
				return at, nil
			}
		}
	}
	return time.Time{}, nil
}

// isLinkTooSlow handles the RPC TestLink.
func (st *Standby) isLinkTooSlow(ctx context.Context, s *fsm.State, g fsm.Group) (bool, error) {
	addr, err := plan.ParseAddr(s.Nodes[g.LastHolder].Postgres)
	if err != nil {
		return false, err
	}
	security := pgformat.Security(s.Cluster.Settings.PostgresTLS)
	conn, err := st.PG.Sessions.ConnectTo(ctx, host.Upstream{Host: addr.Host, Port: addr.Port, Security: security})
	if err == nil {
		defer pgxutil.Close(conn)
		ctx, cancel := context.WithTimeout(ctx, LinkTimeout)
		defer cancel()
		_, err = conn.Exec(ctx, `SELECT repeat('x', 65536)
			FROM generate_series(1, pg_size_bytes(current_setting('wal_segment_size')) / 65536)`)
	}
	if pgconn.Timeout(err) || errors.Is(err, context.DeadlineExceeded) {
		return true, nil
	}
	return false, err
}
