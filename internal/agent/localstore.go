package agent

import "matriarch/fsm"

// localStore reads and writes the facts that a node keeps on its own disk, outside the Raft log.
type localStore struct {
	LocalReader
	Recorder
}

// setTimelineEpoch records that a timeline belongs to an epoch.
func (s localStore) setTimelineEpoch(tl fsm.Timeline, e fsm.Epoch) error {
	return s.SetLineage(map[fsm.Timeline]fsm.Epoch{tl: e})
}
