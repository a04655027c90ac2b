package consensus

import (
	"encoding/binary"
	"errors"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

// errWrongTerm is the result of an entry that was decided in one term and appended in another.
var errWrongTerm = errors.New("the Raft leader changed before the log entry was appended")

// termGuard wraps the state machine. Every entry carries the term in which the leader decided it, and all nodes ignore
// an entry that was appended in another term. Otherwise a leader that lost and regained leadership between deciding and
// appending could expire a lease that was renewed in between.
type termGuard struct{ *fsm.Machine }

// Apply implements raft.FSM.
func (g termGuard) Apply(l *raft.Log) any {
	if len(l.Extensions) == 8 && binary.BigEndian.Uint64(l.Extensions) != l.Term {
		return errWrongTerm
	}
	return g.Machine.Apply(l)
}

// newEntry returns the log entry for a command that was decided in the given term.
func newEntry(data []byte, term uint64) raft.Log {
	return raft.Log{Data: data, Extensions: binary.BigEndian.AppendUint64(nil, term)}
}
