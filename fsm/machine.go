package fsm

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// Applied is the response of Machine.Apply: the command's result, and the state directly after the entry. The Raft
// leader answers a lease keepalive from exactly this state, because the commit of the entry proves that this state was
// current.
type Applied struct {
	Result
	State *State
}

// Machine adapts the pure state machine to raft.FSM. Raft calls it from one goroutine, and any goroutine may call
// State.
type Machine struct {
	apply    func(*State, uint64, []byte) (*State, Result)
	state    atomic.Pointer[State]
	publish  func(prev, next *State)
	fatal    func(error)
	fatalErr error
}

// NewMachine returns a machine with an empty state. The argument apply is the function Apply or an equivalent. The
// machine calls publish after every entry and after restoring a snapshot. It calls fatal if it cannot read a snapshot,
// or if an entry has a command that this binary does not know. After an unknown command it applies no further entries.
func NewMachine(
	apply func(*State, uint64, []byte) (*State, Result), publish func(prev, next *State), fatal func(error),
) *Machine {
	m := &Machine{apply: apply, publish: publish, fatal: fatal}
	m.state.Store(NewState())
	return m
}

// State returns the newest locally applied state, which may be older than the Raft leader's state.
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

// Snapshot implements raft.FSM. The state is immutable, so it need not be copied.
func (m *Machine) Snapshot() (raft.FSMSnapshot, error) {
	if m.fatalErr != nil {
		return nil, fmt.Errorf("could not create a Raft snapshot: %w", m.fatalErr)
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
