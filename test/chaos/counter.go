package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// thawGrace is how long a thawed agent may take to suspend its server. It includes the delay of the repair itself.
	thawGrace = time.Second
	// restartGrace is how long a killed agent may take to start again and to find that it is cut off.
	restartGrace = 4 * time.Second
)

// counterOp is a write or a read of a counter. Its only writer raises it by one, and repeats each write until that is
// acknowledged.
type counterOp struct {
	client   string
	isWrite  bool
	value    int64
	host     int       // host has answered the read.
	from, to time.Time // A write lasts from its first attempt to its acknowledgement. Without one, to is zero.
}

func listAcknowledgedValues(ops []counterOp) (values []int64) {
	for _, op := range ops {
		if op.isWrite && !op.to.IsZero() {
			values = append(values, op.value)
		}
	}
	return values
}

// isExcused reports whether a host answered the read while a fault kept its agent from suspending the server.
func (op counterOp) isExcused(faults []injectedFault) bool {
	return slices.ContainsFunc(faults, func(f injectedFault) bool {
		var lasts time.Duration
		switch f.kind {
		case "stop agent", "stop host", "freeze host":
			lasts = f.lasts + thawGrace
		case "kill agent":
			lasts = restartGrace
		case "killed while stopping":
			lasts = f.lasts + restartGrace
		}
		return f.host == op.host && op.to.After(f.at) && op.to.Before(f.at.Add(lasts))
	})
}

// wrongRead is a read that makes a counter's history non-linearizable.
type wrongRead struct {
	counterOp
	reason string
}

// findWrongReads returns the reads that are not linearizable, ordered by their start. Because the counter only rises,
// a read is correct if its value's write began before the read ended, and no operation with a higher value ended
// before the read began. Unlike checkLinearizable, this function finds every wrong read, and copes with long histories.
func findWrongReads(ops []counterOp) (wrong []wrongRead) {
	writeBegan := map[int64]time.Time{0: {}}
	for _, op := range ops {
		if op.isWrite {
			writeBegan[op.value] = op.from
		}
	}
	isWritten := func(op counterOp) bool {
		began, ok := writeBegan[op.value]
		return ok && !began.After(op.to)
	}
	byStart := slices.DeleteFunc(slices.Clone(ops), func(op counterOp) bool { return op.isWrite })
	slices.SortFunc(byStart, func(a, b counterOp) int { return a.from.Compare(b.from) })
	byEnd := slices.DeleteFunc(slices.Clone(ops), func(op counterOp) bool { return op.to.IsZero() || !isWritten(op) })
	slices.SortFunc(byEnd, func(a, b counterOp) int { return a.to.Compare(b.to) })
	var highest counterOp
	for _, read := range byStart {
		for ; len(byEnd) > 0 && byEnd[0].to.Before(read.from); byEnd = byEnd[1:] {
			if byEnd[0].value > highest.value {
				highest = byEnd[0]
			}
		}
		switch {
		case !isWritten(read):
			wrong = append(wrong, wrongRead{read, "that value had not been written"})
		case read.value < highest.value:
			wrong = append(wrong, wrongRead{read, fmt.Sprintf("%s had %d at %s", highest.client, highest.value,
				formatClock(highest.to))})
		}
	}
	return wrong
}

// formatWrongReads returns one line for each client, with its number of wrong reads and the first of them.
func formatWrongReads(wrong []wrongRead) string {
	byClient := map[string][]wrongRead{}
	for _, read := range wrong {
		byClient[read.client] = append(byClient[read.client], read)
	}
	var b strings.Builder
	for _, client := range slices.Sorted(maps.Keys(byClient)) {
		reads := byClient[client]
		first, last := reads[0], reads[len(reads)-1]
		fmt.Fprintf(&b, "\n%s: %d wrong reads from %s to %s; first %s answered %d, but %s", client, len(reads),
			formatClock(first.from), formatClock(last.to), host(first.host), first.value, first.reason)
	}
	return b.String()
}

func formatClock(t time.Time) string { return t.UTC().Format("15:04:05.000") }
