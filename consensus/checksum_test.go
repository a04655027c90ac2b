package consensus

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func TestChangedEntryIsNotRead(t *testing.T) {
	s := reopen(t, nil, t.TempDir())
	defer s.Close()
	var fatal error
	s.fatal.Store(new(func(err error) { fatal = err }))
	entry := newEntry([]byte(`"a"`), 1)
	entry.Index, entry.Term = 1, 1
	for name, damage := range map[string]func(*raft.Log){
		"data":       func(l *raft.Log) { l.Data = []byte(`"c"`) },
		"term":       func(l *raft.Log) { l.Term = 3 },
		"type":       func(l *raft.Log) { l.Type = raft.LogNoop },
		"extensions": func(l *raft.Log) { l.Extensions = nil },
	} {
		var stored raft.Log
		require.NoError(t, s.StoreLog(&entry))
		require.NoError(t, s.GetLog(1, &stored))
		damage(&stored)
		require.NoError(t, s.BoltStore.StoreLog(&stored))
		require.ErrorContains(t, s.GetLog(1, new(raft.Log)), "wrong checksum", name)
		require.ErrorContains(t, fatal, "reset-raft", name)
	}
}

// TestChecksumsSuitEarlierReleases uses the library's store directly, as those releases do.
func TestChecksumsSuitEarlierReleases(t *testing.T) {
	s := reopen(t, nil, t.TempDir())
	defer s.Close()
	for _, appendedAt := range []time.Time{{}, time.Unix(0, 0), time.Now()} {
		entry := newEntry([]byte(`"a"`), 1)
		entry.Index, entry.AppendedAt = 1, appendedAt
		require.NoError(t, s.BoltStore.StoreLog(&entry))
		require.NoError(t, s.GetLog(1, new(raft.Log)), "an entry without a checksum")

		var stored raft.Log
		require.NoError(t, s.StoreLog(&entry))
		require.NoError(t, s.BoltStore.GetLog(1, &stored))
		stored.AppendedAt = appendedAt
		require.Equal(t, entry, stored)
	}
}
