package pgformat

import (
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
)

// FuzzHostileWAL feeds the WAL readers with records that have a valid checksum and arbitrary content, and overwrites
// one range of bytes. An attacker who can write to the repository must not be able to crash the agent, which reads
// archived WAL in restore tests.
func FuzzHostileWAL(f *testing.F) {
	f.Add(byte(rmTablespace), byte(0), []byte{idShortData, 9, 0, 64, 0, 0, '/', 'x', 0}, uint16(0), uint16(0), []byte{})
	f.Add(byte(rmXLOG), byte(xlogRestorePoint), make([]byte, 74), uint16(8100), uint16(36), []byte{41, 0, 0, 0})
	f.Add(byte(rmXLOG), byte(xlogParameterChange), []byte{idOrigin}, uint16(8120), uint16(8208), []byte{255, 255})
	f.Add(byte(rmTransaction), byte(xactPrepare), []byte{}, uint16(0), uint16(40), []byte{255, 255, 255, 63})
	f.Fuzz(func(_ *testing.T, manager, info byte, data []byte, padding, damageAt uint16, damage []byte) {
		l := &testWAL{from: testSegment}
		l.appendPatternRecord(make([]byte, padding), rmHeap, 0)
		l.appendRecord(data, manager, info)
		segment := make([]byte, testSegment)
		copy(segment, l.bytes)
		copy(segment[int(damageAt)%len(segment):], damage)
		read := func(at fsm.LSN, b []byte) bool {
			return at >= l.from && at < l.from+testSegment && copy(b, segment[at-l.from:]) == len(b)
		}
		backup := BackupState{Control: ControlData{SegmentSize: testSegment, Redo: l.from + longHeader}}
		for _, target := range []RecoveryTarget{{}, {Name: "a"}, {Time: time.Unix(1, 0)}} {
			_, _ = ScanWAL(backup, target, read)
		}
		LastTimestamp(l.from, testSegment, read)
		new(RestorePointFinder).FindIn(segment)
		var filter TablespaceFilter
		hidden := slices.Clone(segment)
		_, _, _ = filter.Hide(l.from, hidden)
		filter.Reveal(l.from, hidden)
	})
}

func FuzzParseFormats(f *testing.F) {
	f.Add([]byte("4711\n/data\n1763843000\n5432\n"), "000000010000000000000003", "15.18")
	f.Add([]byte("-4711\n/data\n1763843000\n5432\n"), "00000002.history", "18beta1")
	f.Fuzz(func(t *testing.T, b []byte, name, version string) {
		if p, err := ParsePidFile(b); err == nil && p.PID <= 0 {
			t.Fatalf("pid %d", p.PID)
		}
		if tl, start, ok := ParseSegmentName(name, 1<<24); ok && SegmentName(tl, start, 1<<24) != name {
			t.Fatal(name)
		}
		if v, err := ParseVersion(version); err == nil && v < 0 {
			t.Fatal(v)
		}
	})
}
