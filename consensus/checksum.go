package consensus

import (
	"fmt"
	"hash/crc32"
	"time"

	"github.com/hashicorp/raft"
)

// A stored log entry has its checksum in the field AppendedAt, which the library reads only for a metric. No other
// field is free, and earlier releases must be able to read the log (design/raft.md#lost-logs). The checksum is encoded
// as seconds before 1970, so that it differs from the real time in an entry of those releases.

// computeChecksum returns the value of AppendedAt with which an entry is stored.
func computeChecksum(l *raft.Log) time.Time {
	sum := crc32.ChecksumIEEE(fmt.Appendf(nil, "%d %d %d %x ", l.Index, l.Term, l.Type, l.Extensions))
	return time.Unix(-1-int64(crc32.Update(sum, crc32.IEEETable, l.Data)), 0).UTC()
}

// withChecksums returns copies of the entries, with their checksums. Raft's other goroutines read the originals.
func withChecksums(logs []*raft.Log) []*raft.Log {
	copies := make([]*raft.Log, len(logs))
	for i, l := range logs {
		copies[i] = new(*l)
		copies[i].AppendedAt = computeChecksum(l)
	}
	return copies
}

// verifyChecksum returns an error if a stored entry has a checksum that does not match.
func verifyChecksum(l *raft.Log) error {
	hasChecksum := l.AppendedAt.Unix() < 0 && !l.AppendedAt.IsZero()
	if hasChecksum && !l.AppendedAt.Equal(computeChecksum(l)) {
		return fmt.Errorf("log entry %d has a wrong checksum", l.Index)
	}
	return nil
}
