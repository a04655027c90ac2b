package fsm

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// Applied is the result of Machine.Apply, with the state directly after the entry. A keepalive must be answered from
// exactly this state.
type Applied struct {
	Result
	State *State
}

// Machine adapts the pure state machine to raft.FSM. Raft calls it from one goroutine; readers take State from any.
type Machine struct {
	apply    func(*State, uint64, []byte) (*State, Result)
	state    atomic.Pointer[State]
	publish  func(prev, next *State)
	fatal    func(error)
	fatalErr error
}

// NewMachine returns a machine with an empty state. apply is Apply, or a function with the same results. publish is
// called after every entry. fatal is called when this binary does not know an entry, after which the machine applies
// nothing.
func NewMachine(
	apply func(*State, uint64, []byte) (*State, Result), publish func(prev, next *State), fatal func(error),
) *Machine {
	m := &Machine{apply: apply, publish: publish, fatal: fatal}
	m.state.Store(NewState())
	return m
}

// State returns the newest state, which may be older than the leader's.
func (m *Machine) State() *State { return m.state.Load() }

// Apply implements raft.FSM.
func (m *Machine) Apply(l *raft.Log) any {
	prev := m.State()
	if m.fatalErr != nil {
		return Applied{Result{Reason: m.fatalErr.Error(), Fatal: true}, prev}
	}
	next, res := m.apply(prev, l.Index, l.Data)
	if res.Fatal {
		m.fatalErr = errors.New(res.Reason)
		m.fatal(m.fatalErr)
		return Applied{res, prev}
	}
	m.state.Store(next)
	m.publish(prev, next)
	return Applied{res, next}
}

// Snapshot implements raft.FSM. The state is immutable, so taking it costs nothing.
func (m *Machine) Snapshot() (raft.FSMSnapshot, error) {
	if m.fatalErr != nil {
		return nil, fmt.Errorf("snapshot: %w", m.fatalErr)
	}
	return snapshot{m.State()}, nil
}

// Restore implements raft.FSM.
func (m *Machine) Restore(r io.ReadCloser) error {
	defer func() { _ = r.Close() }()
	s, err := ReadSnapshot(r)
	if err != nil {
		m.fatal(err)
		return err
	}
	prev := m.State()
	m.state.Store(s)
	m.publish(prev, s)
	return nil
}

type snapshot struct{ s *State }

// Persist implements raft.FSMSnapshot.
func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := WriteSnapshot(sink, s.s); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// Release implements raft.FSMSnapshot.
func (snapshot) Release() {}
