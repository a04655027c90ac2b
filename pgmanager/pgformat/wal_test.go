package pgformat

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
)

const history3 = "1\t0/3000060\tno recovery target specified\n\n2\t0/5000100\tbefore x\n"

func TestSegmentNames(t *testing.T) {
	for _, tc := range []struct {
		tl   fsm.Timeline
		lsn  fsm.LSN
		size uint64
		want string
	}{
		{1, 0x3000060, 16 << 20, "000000010000000000000003"},
		{0x1A, 0x1_FF000000, 16 << 20, "0000001A00000001000000FF"},
		{2, 0x2_40000000, 1 << 30, "000000020000000200000001"},
		{1, 0xFFFFF, 1 << 20, "000000010000000000000000"},
	} {
		if got := SegmentName(tc.tl, tc.lsn, tc.size); got != tc.want {
			t.Errorf("unexpected segment name %s", got)
		}
	}
	for _, bad := range []string{
		"00000001000000000000010", "0000000100000000000001FF", "00000002.history",
		"000000010000000000000003.partial", "00000001000000000000000g", "+00000010000000000000003",
	} {
		if tl, lsn, ok := ParseSegmentName(bad, 16<<20); ok {
			t.Errorf("%q: %d %s", bad, tl, lsn)
		}
	}
	if _, _, ok := ParseSegmentName("000000010000000000000003", 3); ok {
		t.Error("segment size 3 was accepted")
	}
	rapid.Check(t, func(t *rapid.T) {
		size := uint64(1) << rapid.IntRange(20, 30).Draw(t, "size")
		tl := fsm.Timeline(rapid.Uint32().Draw(t, "tl"))
		lsn := fsm.LSN(rapid.Uint64().Draw(t, "lsn"))
		gotTL, start, ok := ParseSegmentName(SegmentName(tl, lsn, size), size)
		require.True(t, ok)
		require.Equal(t, tl, gotTL)
		require.Equal(t, uint64(lsn)/size*size, uint64(start), start)
		head := make([]byte, 16)
		binary.NativeEndian.PutUint64(head[8:], uint64(start))
		require.True(t, SegmentUsed(head, start), "SegmentUsed misreads the page address")
		require.False(t, SegmentUsed(head, start+fsm.LSN(size)))
		require.False(t, SegmentUsed(head[:9], start))
	})
}

const controlSample = `pg_control version number:            1300
Database system identifier:           7575757575757575757
Database cluster state:               shut down in recovery
Latest checkpoint location:           0/5000028
Latest checkpoint's REDO location:    0/5000000
Latest checkpoint's TimeLineID:       2
Minimum recovery ending location:     0/50000D8
Min recovery ending loc's timeline:   3
wal_level setting:                    logical
wal_log_hints setting:                on
max_connections setting:              200
max_worker_processes setting:         24
max_wal_senders setting:              10
max_prepared_xacts setting:           400
max_locks_per_xact setting:           64
Bytes per WAL segment:                16777216
Data page checksum version:           1
`
