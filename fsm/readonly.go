package fsm

import "strings"

// ReadOnlyDoubt begins each line of Report.Doubts about default_transaction_read_only. Nodes of other versions send and read it.
const ReadOnlyDoubt = "clients find no server that takes writes: default_transaction_read_only is on"

// ReadOnlyItself reports whether the server's own files make sessions read-only. Settings of databases and roles do not count: they are
// the same on every member.
func (r Report) ReadOnlyItself() bool {
	for line := range strings.SplitSeq(r.Doubts, "\n") {
		if source, ok := strings.CutPrefix(line, ReadOnlyDoubt); ok && !strings.HasPrefix(source, " by ALTER ") {
			return true
		}
	}
	return false
}
