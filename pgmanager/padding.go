package pgmanager

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/internal/errutil"
)

const (
	// paddingStep is the most padding, in bytes, for which a client's commit may have to wait.
	paddingStep = 1 << 20
	// The padding leaves minSegmentRoom bytes free, and room for what clients write in segmentRoomTime.
	minSegmentRoom  = 1 << 20
	segmentRoomTime = time.Second
)

const paddingSQL = beginHiddenWriteSQL + "SELECT pg_logical_emit_message(true, 'matriarch', repeat('.', %d))" +
	endHiddenWriteSQL

const insertPositionSQL = `SELECT (pg_current_wal_insert_lsn() - '0/0')::int8,
	pg_size_bytes(current_setting('wal_segment_size'))`

// PadSegment fills most of a primary's current WAL segment, and returns the end of the padding, or 0 if there was no
// need. With archive_mode on, a shutdown fills the rest of the segment with zeros, and sends them to each standby while
// clients wait. The padding is written in steps, each of which waits for the synchronous standbys. It is rolled back,
// so logical consumers do not receive it.
func (s *Server) PadSegment(ctx context.Context) (end fsm.LSN, err error) {
	defer errutil.WrapResult(&err, "could not fill the current WAL segment")
	c, err := s.sessions.Connect(ctx, func(cfg *pgx.ConnConfig) { cfg.RuntimeParams["synchronous_commit"] = "on" })
	if err != nil {
		return 0, err
	}
	defer pgxutil.Close(c)
	var start, segmentSize int64
	if err := c.QueryRow(ctx, insertPositionSQL).Scan(&start, &segmentSize); err != nil {
		return 0, err
	}
	p := padding{start: start, segmentEnd: (start/segmentSize + 1) * segmentSize}
	for began, position := time.Now(), start; ; {
		size := p.nextStep(position, time.Since(began))
		if size == 0 {
			return end, nil
		}
		if _, err := c.PgConn().Exec(ctx, fmt.Sprintf(paddingSQL, size)).ReadAll(); err != nil {
			return 0, err
		}
		if err := c.QueryRow(ctx, "SELECT (pg_current_wal_flush_lsn() - '0/0')::int8").Scan(&position); err != nil {
			return 0, err
		}
		end = fsm.LSN(position)
	}
}

// padding plans the steps with which one WAL segment is filled. All fields are in bytes.
type padding struct {
	start, segmentEnd int64
	written           int64 // by the steps so far
}

// nextStep returns the size of the next step, or 0 if the segment is full enough. The WAL has reached the given
// position in the given time since the start.
func (p *padding) nextStep(position int64, elapsed time.Duration) int64 {
	const headerShare = 256 // The page headers and the other records of a step add about this fraction to its size.
	room := int64(minSegmentRoom)
	if byClients := position - p.start - p.written; byClients > 0 && elapsed > 0 {
		room += byClients * int64(segmentRoomTime) / int64(elapsed)
	}
	size := min(p.segmentEnd-room-position, paddingStep)
	if size < paddingStep/16 {
		return 0
	}
	p.written += size + size/headerShare
	return size
}
