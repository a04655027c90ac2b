package pgformat

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestTablespaceFilter checks that the filter turns the record into a no-op record, wherever a page or segment boundary
// splits it.
func TestTablespaceFilter(t *testing.T) {
	for path, head := range map[string][]byte{
		"/srv/ts":                      {idShortData, 12},
		"/" + strings.Repeat("x", 300): {idOrigin, 1, 0, idLongData, 50, 1, 0, 0},
	} {
		data := slices.Concat(head, binary.NativeEndian.AppendUint32(nil, 16384), []byte(path), []byte{0})
		for _, edge := range []int{testPage, testSegment} {
			for before := 0; before <= 56; before += 8 {
				write := func(rmid, info byte) *testWAL {
					l := &testWAL{from: testSegment}
					padding := edge - before - longHeader - (edge/testPage-1)*shortHeader - recordHeader
					l.appendPatternRecord(make([]byte, padding), 10, 0)
					l.appendRecord(data, rmid, info)
					l.appendRecord(data[:6], rmTablespace, 0x10) // DROP TABLESPACE
					l.appendPatternRecord(nil, 0, 0x40)
					return l
				}
				l := write(rmTablespace, 0)
				var f TablespaceFilter
				var all []CreatedTablespace
				for at := 0; at < len(l.bytes); at += testSegment {
					start := l.from + fsm.LSN(at)
					found, changed, err := f.Hide(start, l.bytes[at:at+testSegment])
					require.NoError(t, err, "%d bytes before %d", before, edge)
					require.Equal(t, f.HasChangesIn(start, start+testSegment), changed, "%d bytes before %d", before,
						edge)
					all = append(all, found...)
				}
				require.Len(t, all, 1, "%d bytes before %d", before, edge)
				require.EqualValues(t, 16384, all[0].OID, "%d bytes before %d", before, edge)
				require.Equal(t, path, all[0].Location, "%d bytes before %d", before, edge)
				require.GreaterOrEqual(t, all[0].At, l.ends[0], "%d bytes before %d", before, edge)
				require.Less(t, all[0].At, l.ends[1], "%d bytes before %d", before, edge)
				if !bytes.Equal(l.bytes, write(0, infoNoop).bytes) {
					t.Errorf("%d bytes before %d: the record was not turned into a no-op", before, edge)
				}
				for range 2 {
					f.Reveal(l.from, l.bytes)
					if !bytes.Equal(l.bytes, write(rmTablespace, 0).bytes) {
						t.Errorf("%d bytes before %d: the original WAL was not restored", before, edge)
					}
				}
			}
		}
	}
	_, _, err := new(TablespaceFilter).Hide(testSegment, []byte("no WAL"))
	require.Error(t, err, "a file that is not a WAL segment was accepted")
}
