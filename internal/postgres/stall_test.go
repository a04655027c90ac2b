package postgres

import (
	"testing"
	"time"

	"matriarch/fsm"
)

// A standby queries its primary only after it has waited for WAL. The answer counts until the standby's position
// changes.
func TestStall(t *testing.T) {
	var g stall
	at := func(ms int) time.Time { return time.UnixMilli(int64(ms) + 1e6) }
	for _, x := range []struct {
		name string
		lsn  fsm.LSN
		ms   int
		ask  bool
	}{
		{"it has just begun", 10, 0, false},
		{"a moment later", 10, 900, false},
		{"after waiting", 10, 1000, true},
		{"not answered yet", 10, 2500, false},
		{"nor ever", 10, 7000, true},
		{"elsewhere", 20, 7001, false},
		{"after waiting there", 20, 8001, true},
	} {
		if ask := g.update(other, x.lsn, at(x.ms)); ask != x.ask {
			t.Errorf("%s: asks %v", x.name, ask)
		}
	}
	if g.recordAnswer(other, 10, true, "", at(8100)); g.isWALRemoved {
		t.Error("an answer to an earlier question counts")
	}
	if g.recordAnswer(third, 20, true, "", at(8100)); g.isWALRemoved {
		t.Error("another server's answer counts")
	}
	if g.recordAnswer(other, 20, true, "", at(8100)); !g.isWALRemoved {
		t.Error("the answer does not count")
	}
	if g.update(other, 20, at(8200)) || !g.isWALRemoved || !g.update(other, 20, at(9100)) {
		t.Error("it is asked again too soon, or not at all")
	}
	if g.update(third, 20, at(9200)); g.isWALRemoved {
		t.Error("the answer of one primary counts for the next")
	}
}
