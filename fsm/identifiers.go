package fsm

import (
	"fmt"
	"strconv"
	"strings"

	"matriarch/internal/util/message"
)

// NodeID is a random UUID that a host generates when it bootstraps or joins. It never changes and is never reused.
type NodeID string

// GroupID numbers a group: 0 is the coordinator, and higher numbers are workers.
type GroupID int

// NoGroup is the group of an arbiter.
const NoGroup GroupID = -1

// Epoch numbers the leases of one group, like a Raft term, and only increases. The counter N increases each time the
// lease is granted. The incarnation Inc increases with each disaster recovery ('matriarch recover'). The zero Epoch is
// older than every lease.
type Epoch struct {
	Inc uint64 `json:"inc"` // incarnation of the control plane
	N   uint64 `json:"n"`   // counter within the group
}

// Less reports whether e is older than o.
func (e Epoch) Less(o Epoch) bool { return e.Inc < o.Inc || (e.Inc == o.Inc && e.N < o.N) }

// IsZero reports whether e is the zero Epoch, which precedes every lease grant.
func (e Epoch) IsZero() bool { return e == Epoch{} }

// String formats the epoch as Inc.N, for example "1.5".
func (e Epoch) String() string { return fmt.Sprintf("%d.%d", e.Inc, e.N) }

// Suffix formats the epoch, as in e1_5, for use in names that allow only letters, digits and underscores.
func (e Epoch) Suffix() string { return fmt.Sprintf("e%d_%d", e.Inc, e.N) }

// Timeline is PostgreSQL's timeline number; 0 means unknown.
type Timeline uint32

// LSN is a position in PostgreSQL's write-ahead log, in bytes; 0 means unknown.
type LSN uint64

// String renders the LSN as PostgreSQL does: two hexadecimal halves.
func (l LSN) String() string { return fmt.Sprintf("%X/%X", uint32(l>>32), uint32(l)) }

// ParseLSN parses an LSN in PostgreSQL's format. The empty string is 0.
func ParseLSN(s string) (LSN, error) {
	if s == "" {
		return 0, nil
	}
	hi, lo, ok := strings.Cut(s, "/")
	h, err1 := strconv.ParseUint(hi, 16, 32)
	l, err2 := strconv.ParseUint(lo, 16, 32)
	if !ok || err1 != nil || err2 != nil {
		return 0, message.Errorf("invalid LSN %q:\nHINT: use two hexadecimal numbers with a slash, such as 0/3000060",
			s)
	}
	return LSN(h<<32 | l), nil
}
