package consensus

import (
	"errors"
	"os"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// Restore writes the state s as a snapshot into an empty Raft directory, with this node as the only voter. The caller
// must increment the incarnation (the count of disaster recoveries) in the node's identity. All other nodes must join
// again.
func Restore(dir string, id fsm.NodeID, s *fsm.State) (err error) {
	if entries, err := os.ReadDir(dir); err == nil && len(entries) > 0 {
		return message.Errorf("cannot restore into directory %s: it is not empty;\nHINT: move it away first", dir)
	}
	st, err := openStore(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, st.Close()) }()
	snaps, err := openSnapshots(dir, hclog.NewNullLogger())
	if err != nil {
		return storeError(dir, err)
	}
	if err := st.SetUint64(keyCurrentTerm, 1); err != nil {
		return storeError(dir, err)
	}
	_, unused := raft.NewInmemTransport(raft.ServerAddress(id))
	sink, err := snaps.Create(raft.SnapshotVersionMax, max(s.Index, 1), 1, soleVoter(id), 1, unused)
	if err != nil {
		return storeError(dir, err)
	}
	if err := fsm.WriteSnapshot(sink, s); err != nil {
		return errors.Join(storeError(dir, err), sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return storeError(dir, err)
	}
	return nil
}
