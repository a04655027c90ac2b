package consensus

import (
	"encoding/binary"
	"errors"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

// errWrongTerm is the result of an entry that was decided in one term and appended in another.
var errWrongTerm = errors.New("the Raft leader changed before the log entry was appended")

// termGuard wraps the Raft state machine and makes it ignore stale decisions. Each log entry carries the term in which
// the leader made the decision, and is ignored if Raft appended it in another term. Without this check, a leader could
// decide to expire a lease, lose and regain leadership, and then expire the lease although another leader had renewed
// it.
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
