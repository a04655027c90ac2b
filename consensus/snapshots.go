package consensus

import (
	"io"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
)

// snapshots wraps Raft's file snapshot store so that each operation runs with access to Matriarch's own files. Raft
// calls the store from its own goroutines, which have no such access when the process runs with dropped privileges.
type snapshots struct{ raft.SnapshotStore }

func openSnapshots(dir string, log hclog.Logger) (s snapshots, err error) {
	err = osuser.WithOwnRights(func() error {
		s.SnapshotStore, err = raft.NewFileSnapshotStoreWithLogger(dir, retainedSnapshots, log)
		return err
	})
	return s, err
}

// Create implements raft.SnapshotStore.
func (s snapshots) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport,
) (out raft.SnapshotSink, err error) {
	err = osuser.WithOwnRights(func() error {
		out, err = s.SnapshotStore.Create(v, index, term, c, at, t)
		return err
	})
	return sink{out}, err
}

// List implements raft.SnapshotStore.
func (s snapshots) List() (out []*raft.SnapshotMeta, err error) {
	err = osuser.WithOwnRights(func() error {
		out, err = s.SnapshotStore.List()
		return err
	})
	return out, err
}

// Open implements raft.SnapshotStore.
func (s snapshots) Open(id string) (meta *raft.SnapshotMeta, r io.ReadCloser, err error) {
	err = osuser.WithOwnRights(func() error {
		meta, r, err = s.SnapshotStore.Open(id)
		return err
	})
	return meta, r, err
}

// sink is a snapshot that is being written. Close and Cancel run with access to Matriarch's own files.
type sink struct{ raft.SnapshotSink }

// Close implements io.Closer.
func (s sink) Close() error { return osuser.WithOwnRights(s.SnapshotSink.Close) }

// Cancel implements raft.SnapshotSink.
func (s sink) Cancel() error { return osuser.WithOwnRights(s.SnapshotSink.Cancel) }

// watchedSnapshots records whether snapshots can be written. The library only logs a failure, and the Raft log then
// grows without limit.
type watchedSnapshots struct {
	raft.SnapshotStore
	recordJob func(fsm.Job, error)
}

// Create implements raft.SnapshotStore.
func (s watchedSnapshots) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	out, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	if err != nil {
		s.recordJob(fsm.JobRaftSnapshot, err)
		return nil, err
	}
	return &watchedSink{SnapshotSink: out, recordJob: s.recordJob}, nil
}

type watchedSink struct {
	raft.SnapshotSink
	recordJob func(fsm.Job, error)
	hasFailed bool // Closing a sink again succeeds, which must not count as a written snapshot.
}

// Write implements io.Writer.
func (s *watchedSink) Write(p []byte) (int, error) {
	n, err := s.SnapshotSink.Write(p)
	if err != nil {
		s.recordResult(err)
	}
	return n, err
}

// Close implements io.Closer.
func (s *watchedSink) Close() error {
	err := s.SnapshotSink.Close()
	s.recordResult(err)
	return err
}

func (s *watchedSink) recordResult(err error) {
	if !s.hasFailed {
		s.hasFailed = err != nil
		s.recordJob(fsm.JobRaftSnapshot, err)
	}
}
