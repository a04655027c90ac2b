package fsm

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"matriarch/internal/util/message"
)

// Result is the state machine's answer to one command. If OK is false, the command was refused: Reason explains why,
// and may name the remedy.
type Result struct {
	OK     bool   `json:"ok"`
	Reason string `json:"reason,omitempty"`
	Epoch  Epoch  `json:"epoch"` // Epoch is the new epoch after a GrantLease.
	Fatal  bool   `json:"-"`     // Fatal means that the command or format is unknown, and the node must stop.

	// Index is a Raft log index at which the command has been applied. The Raft leader sets it in its answer, so that
	// the proposer can recognize a state that predates the command. Results that are stored in the state have no index.
	Index uint64 `json:"index,omitempty"`

	// Conflict is true if the command was refused only because it was derived from an outdated revision. The proposer
	// may read the state again and repeat its change.
	Conflict bool `json:"conflict,omitempty"`

	// Parts divides a Reason that has a detail or a hint. Results that are stored in the state have no parts.
	Parts message.Parts `json:"parts,omitzero"`
}

// Err returns the reason of a refusal as an error, with its detail and its hint. It returns nil after a success.
func (r Result) Err() error {
	if r.OK {
		return nil
	}
	return message.Text{Line: r.Reason, Parts: []message.Parts{r.Parts}}.Err()
}

// refuse returns the Result of a refused command, with a formatted reason.
func refuse(format string, args ...any) Result {
	text := message.Format(format, args...)
	res := Result{Reason: text.Line}
	if len(text.Parts) > 0 && len(text.Line) <= maxMessage { // A longer reason is truncated, and stays on one line.
		res.Parts = text.Parts[0]
	}
	return res
}

// refuseConflict refuses a command that was derived from an outdated revision.
func refuseConflict(format string, args ...any) Result {
	res := refuse(format, args...)
	res.Conflict = true
	return res
}

// done is the Result of a successful command.
var done = Result{OK: true}

// transition is the working copy of the state while one Raft log entry is applied. The copy is shallow, so a command
// must clone a map or slice before changing it. There are two exceptions. The map History is always cloned in advance,
// and the map Groups is cloned in advance for every command except Tick.
type transition struct {
	*State
	index uint64
	at    time.Time
}

// store saves a changed group, appends the events to the group's history, and returns a successful Result. The Tick
// command must not call store. The Groups map is not cloned for a Tick, so the write would change the previous state.
func (e transition) store(g Group, events ...Event) Result {
	e.Groups[g.ID] = g
	for _, event := range events {
		e.record(g, event)
	}
	return done
}

// Apply applies the Raft log entry with the given index and data to s. It returns the next state and the command's
// result, and never panics on malformed data. A refused command changes only State.Index and State.Requests. If the
// entry repeats a recent request id, Apply returns the stored result and does not run the command again.
func Apply(s *State, index uint64, data []byte) (*State, Result) {
	var env Envelope
	if err := json.Unmarshal(data, &env); err != nil {
		return s.withIndex(index), refuse("could not decode Raft log entry %d: %v", index, err)
	}
	if s.Cluster.ID == "" && env.Type == (Bootstrap{}).Kind() {
		if err := CheckFormat(env.Format); err != nil {
			return s, Result{Fatal: true, Reason: "could not read the Raft log: " + err.Error()}
		}
	}
	if len(env.ID) > maxRequestID {
		return s.withIndex(index), refuse("Raft log entry %d has a request ID of more than %d bytes",
			index, maxRequestID)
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
		return s, Result{Fatal: true, Reason: fmt.Sprintf("Raft log entry %d is a %q command (version %d), which "+
			"this version of matriarch does not support: install a newer version", index, env.Type, env.V)}
	case err != nil:
		return s.withIndex(index), refuse("could not decode Raft log entry %d as command %s: %v", index, env.Type, err)
	}
	// The name of a decoded time's zone depends on the host. UTC keeps the text of a refusal the same on all nodes.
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
	if !isTick { // Most entries are ticks, which rarely change a group or need to wake the state's readers.
		e.Groups, e.lastChange = maps.Clone(s.Groups), index
	}
	cmd, res := checkOrSanitizeText(cmd)
	if res.OK {
		res = s.checkTakeoverAllows(cmd)
	}
	if res.OK {
		res = s.checkUpgradeAllows(cmd)
	}
	if res.OK {
		res = cmd.apply(e)
	}
	if res.OK {
		if refusal := checkShortages(s, e, cmd); !refusal.OK {
			res = refusal
		}
	}
	res.Reason = messageRule.sanitize(res.Reason) // A refusal may quote the command.
	if !res.OK {
		return s.withIndex(index), res
	}
	return e.State, res
}

// withIndex returns a shallow copy of the state with the given Raft log index.
func (s *State) withIndex(index uint64) *State {
	c := *s
	c.Index = index
	return &c
}

// cloneWith returns a copy of m, which may be nil, in which the key has the value.
func cloneWith[K comparable, V any](m map[K]V, key K, value V) map[K]V {
	m = maps.Clone(m)
	if m == nil {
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

// storeResult stores a command's result under its request id, so that a retried request gets the same result. The
// stored reason is truncated. Its wording may differ between nodes that run different releases, so no decision may
// depend on it.
func (s *State) storeResult(id string, res Result) {
	res.Reason = storedResultRule.sanitize(res.Reason)
	res.Parts = message.Parts{}
	s.Requests = appendBounded(s.Requests, maxRequests, Request{ID: id, Result: res})
}
