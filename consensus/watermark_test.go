package consensus

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// cachedFile keeps the index that a power failure would leave apart from the one that was last written.
type cachedFile struct{ cached, durable uint64 }

func (f *cachedFile) WriteAt(data []byte, _ int64) (int, error) {
	f.cached = binary.BigEndian.Uint64(data[8:])
	return len(data), nil
}

func (f *cachedFile) Sync() error {
	f.durable = f.cached
	return nil
}

func TestRevocationsSurvivePowerFailure(t *testing.T) {
	for name, tc := range map[string]struct {
		change  func(*fsm.State)
		durable uint64
	}{
		"a report":        {func(*fsm.State) {}, 1},
		"a removed node":  {func(s *fsm.State) { s.Removed = map[fsm.NodeID]string{"b": "b"} }, 2},
		"a removed user":  {func(s *fsm.State) { s.Users = nil }, 2},
		"a revoked token": {func(s *fsm.State) { s.Tokens = nil }, 2},
	} {
		var w watermark
		var file cachedFile
		before := fsm.State{Index: 1, Users: map[string]fsm.User{"anna": {}}, Tokens: map[string]fsm.Token{"t": {}}}
		require.NoError(t, w.write(&file, &before))
		after := before
		after.Index++
		tc.change(&after)
		require.NoError(t, w.write(&file, &after))
		require.Equal(t, cachedFile{cached: 2, durable: tc.durable}, file, name)
	}
}
