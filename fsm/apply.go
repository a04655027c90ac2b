package fsm

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Result is the answer to one entry. If OK is false, Reason explains the refusal, and Hint may name the
// remedy. wording.Refusal joins the two for the operator.
type Result struct {
	OK     bool   `json:"ok"`
	Reason string `json:"reason,omitempty"`
	Hint   Hint   `json:"hint,omitzero"`
	By     Author `json:"by,omitzero"` // By has requested the conflicting work. Reason has {by} in place of the name.
	Epoch  Epoch  `json:"epoch"`       // Epoch is the new epoch after a GrantLease.
	Fatal  bool   `json:"-"`           // Fatal means that the command is unknown, and the node must stop.

	// Index is the index of a state that includes the entry. The Raft leader sets it in its answer, so that the proposer
	// can recognize an older state. It is zero in the replicated state.
	Index uint64 `json:"index,omitempty"`

	// Conflict is true if the command was refused only because it was derived from an outdated revision. The proposer
	// may read the state again and repeat its change.
	Conflict bool `json:"conflict,omitempty"`
}

func refuse(format string, args ...any) Result { return Result{Reason: fmt.Sprintf(format, args...)} }

// refuseConflict refuses a command that was derived from an outdated revision.
func refuseConflict(format string, args ...any) Result {
	return Result{Reason: fmt.Sprintf(format, args...), Conflict: true}
}

var done = Result{OK: true}

// transition is the state while one Raft log entry is applied. State is a shallow copy of the published state with its
// own History and, except for a Tick, its own Groups. Any other map or slice must be cloned before it is changed.
type transition struct {
	*State
	index uint64
	at    time.Time
}

// store saves a changed group, appends the events to its history, and returns a success. A Tick must not call it.
func (e transition) store(g Group, events ...Event) Result {
	e.Groups[g.ID] = g
	for _, event := range events {
		e.record(g, event)
	}
	return done
}

// Apply is the state machine: it returns the state after the entry and the entry's answer. It never panics on content.
// A refused command changes nothing but the index and the memory of its request id.
func Apply(s *State, index uint64, data []byte) (*State, Result) {
	var env Envelope
	if err := json.Unmarshal(data, &env); err != nil {
		return s.withIndex(index), refuse("entry %d is not a command: %v", index, err)
	}
	if len(env.ID) > maxRequestID {
		return s.withIndex(index), refuse("entry %d has a request id of more than %d bytes", index, maxRequestID)
	}
	if env.ID != "" {
		for _, r := range slices.Backward(s.Requests) {
			if r.ID == env.ID {
				return s.withIndex(index), r.Result
			}
		}
	}
	cmd, err := env.Command()
	switch unknown := errors.Is(err, errUnknownCommand); {
	case unknown && env.Ignore:
		return s.withIndex(index), done
	case unknown:
		return s, Result{Fatal: true, Reason: fmt.Sprintf("entry %d is a %q command (version %d), "+
			"which this version of matriarch does not know: install a newer one", index, env.Type, env.V)}
	case err != nil:
		return s.withIndex(index), refuse("entry %d: decode %s: %v", index, env.Type, err)
	}
	// The name of a decoded time's zone depends on the host, and must not reach a refusal.
	next, res := s.execute(cmd, index, env.At.UTC())
	if env.ID != "" {
		next.storeResult(env.ID, res)
	}
	return next, res
}

// execute applies a decoded command to a copy of the state.
func (s *State) execute(cmd Command, index uint64, at time.Time) (*State, Result) {
	tick, isTick := cmd.(Tick)
	if isTick && len(tick.Reports) == 0 {
		return s.withIndex(index), done
	}
	e := transition{s.withIndex(index), index, at}
	e.History = maps.Clone(s.History)
	if !isTick { // Most entries are ticks, and few ticks change a group or wake the readers of the state.
		e.Groups, e.lastChange = maps.Clone(s.Groups), index
	}
	cmd, res := checkOrSanitizeText(cmd)
	if res.OK {
		res = cmd.apply(e)
	}
	res.Reason = messageRule.sanitize(res.Reason) // A refusal may quote the command.
	if !res.OK {
		return s.withIndex(index), res
	}
	return e.State, res
}

func (s *State) withIndex(index uint64) *State {
	c := *s
	c.Index = index
	return &c
}

// cloneWith returns a copy of m, which may be nil, in which the key has the value.
func cloneWith[K comparable, V any](m map[K]V, key K, value V) map[K]V {
	if m = maps.Clone(m); m == nil {
		m = map[K]V{}
	}
	m[key] = value
	return m
}

// cloneWithout returns a copy of m without the key.
func cloneWithout[K comparable, V any](m map[K]V, key K) map[K]V {
	m = maps.Clone(m)
	delete(m, key)
	return m
}

// appendBounded returns a copy of list with one more item. It drops the oldest items beyond the limit.
func appendBounded[T any](list []T, limit int, item T) []T {
	return append(slices.Clone(list[max(0, len(list)-limit+1):]), item)
}

// storeResult stores the answer for a proposer that repeats its request. That proposer gets a shortened reason.
func (s *State) storeResult(id string, res Result) {
	res.Reason = storedResultRule.sanitize(res.Reason)
	s.Requests = appendBounded(s.Requests, maxRequests, Request{ID: id, Result: res})
}
