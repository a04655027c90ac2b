package pgformat

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
)

// ControlData is what pg_controldata says about a data directory.
type ControlData struct {
	SystemID            string
	State               string // for instance "shut down", "in production", "in archive recovery"
	Checkpoint          fsm.LSN
	Redo                fsm.LSN
	Timeline            fsm.Timeline // of the last checkpoint; outdated just after a promotion
	NextXID             string       // of the last checkpoint, as "epoch:xid"
	MinRecoveryEnd      fsm.LSN
	MinRecoveryTimeline fsm.Timeline
	SegmentSize         uint64 // bytes
	WALLevel            string
	WALLogHints         bool
	Checksums           bool
	MaxConnections      int
	MaxWorkerProcesses  int
	MaxWALSenders       int
	MaxPreparedXacts    int
	MaxLocksPerXact     int

	TrackCommitTimestamp bool
}

// Clean reports whether the server was shut down cleanly, as a primary or as a standby.
func (c ControlData) Clean() bool {
	return c.State == "shut down" || c.State == "shut down in recovery"
}

// LastTimeline returns the newest timeline in the control file: that of the last checkpoint or of the minimum recovery
// point.
func (c ControlData) LastTimeline() fsm.Timeline { return max(c.Timeline, c.MinRecoveryTimeline) }

// ParseControlData reads the output of pg_controldata under LC_ALL=C.
func ParseControlData(out []byte) (ControlData, error) {
	r := controlReader{fields: map[string]string{}}
	for line := range strings.SplitSeq(string(out), "\n") {
		if k, v, ok := strings.Cut(line, ":"); ok {
			r.fields[strings.TrimSpace(k)] = strings.TrimSpace(v)
		}
	}
	c := ControlData{
		SystemID:            r.text("Database system identifier"),
		State:               r.text("Database cluster state"),
		Checkpoint:          r.lsn("Latest checkpoint location"),
		Redo:                r.lsn("Latest checkpoint's REDO location"),
		Timeline:            fsm.Timeline(r.number("Latest checkpoint's TimeLineID")),
		MinRecoveryEnd:      r.lsn("Minimum recovery ending location"),
		MinRecoveryTimeline: fsm.Timeline(r.number("Min recovery ending loc's timeline")),
		SegmentSize:         r.number("Bytes per WAL segment"),
		WALLevel:            r.text("wal_level setting"),
		WALLogHints:         r.text("wal_log_hints setting") == "on",
		Checksums:           r.number("Data page checksum version") != 0,
		MaxConnections:      int(r.number("max_connections setting")),
		MaxWorkerProcesses:  int(r.number("max_worker_processes setting")),
		MaxWALSenders:       int(r.number("max_wal_senders setting")),
		MaxPreparedXacts:    int(r.number("max_prepared_xacts setting")),
		MaxLocksPerXact:     int(r.number("max_locks_per_xact setting")),

		NextXID:              r.fields["Latest checkpoint's NextXID"],
		TrackCommitTimestamp: r.fields["track_commit_timestamp setting"] == "on",
	}
	if r.err == nil && !ValidSegmentSize(c.SegmentSize) {
		r.err = fmt.Errorf("could not parse pg_controldata output: invalid WAL segment size %d", c.SegmentSize)
	}
	if r.err != nil {
		return ControlData{}, r.err
	}
	return c, nil
}

// controlReader looks up the fields of pg_controldata's output, and remembers the first error.
type controlReader struct {
	fields map[string]string
	err    error
}

func (r *controlReader) text(key string) string {
	v := r.fields[key]
	if v == "" && r.err == nil {
		r.err = fmt.Errorf("could not parse pg_controldata output: line %q is missing or empty", key)
	}
	return v
}

func (r *controlReader) number(key string) uint64 {
	v := r.text(key)
	n, err := strconv.ParseUint(v, 10, 32)
	if err != nil && r.err == nil {
		r.err = fmt.Errorf("could not parse pg_controldata output: %s: %q is not a number", key, v)
	}
	return n
}

func (r *controlReader) lsn(key string) fsm.LSN {
	v := r.text(key)
	l, err := fsm.ParseLSN(v)
	if err != nil && r.err == nil {
		r.err = fmt.Errorf("could not parse pg_controldata output: %s: %w", key, err)
	}
	return l
}

// WithSystemID returns a copy of the content of pg_control with a new system identifier and an updated CRC. It returns
// nil if the content has no valid CRC.
func WithSystemID(control []byte, id uint64) []byte {
	end, ok := findControlCRC(control)
	if !ok {
		return nil
	}
	out := slices.Clone(control)
	binary.NativeEndian.PutUint64(out, id)
	binary.NativeEndian.PutUint32(out[end:], crc32.Checksum(out[:end], castagnoli))
	return out
}

// ParseSystemID returns the system identifier in the content of pg_control. It reports false if the content has no
// valid CRC.
func ParseSystemID(control []byte) (string, bool) {
	if _, ok := findControlCRC(control); !ok {
		return "", false
	}
	return strconv.FormatUint(binary.NativeEndian.Uint64(control), 10), true
}

// maxControlDataSize is PostgreSQL's PG_CONTROL_MAX_SAFE_SIZE. The rest of the file is padding.
const maxControlDataSize = 512

// findControlCRC returns the offset of the valid CRC in the content of pg_control. The offset differs between
// PostgreSQL versions, so it is searched for.
func findControlCRC(control []byte) (offset int, ok bool) {
	var crc uint32
	for end := 4; end+4 <= min(len(control), maxControlDataSize); end += 4 {
		crc = crc32.Update(crc, castagnoli, control[end-4:end])
		if end >= 8 && crc == binary.NativeEndian.Uint32(control[end:]) {
			return end, true
		}
	}
	return 0, false
}
