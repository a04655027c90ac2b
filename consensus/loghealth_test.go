package consensus

import (
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

func TestFailingLogIsReported(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 0)
		p := others(all, h.leader())[0]
		var isFull atomic.Bool
		h.stop(p)
		p = h.open(p.id, p.addr)
		write := p.store.write
		p.store.write = func(logs []*raft.Log) error {
			if isFull.Load() {
				return syscall.ENOSPC
			}
			return write(logs)
		}
		p.run()
		await := func(want fsm.Condition) {
			t.Helper()
			h.eventually(time.Minute, "the condition "+want.String(), func() bool {
				time.Sleep(500 * time.Millisecond)
				_, err := p.sendKeepalive(0, "i", fsm.Epoch{})
				return err == nil && p.LogCondition() == want
			})
		}
		await(fsm.Condition{})

		isFull.Store(true)
		await(fsm.RaftLogUnwritable.With(p.dir, syscall.ENOSPC))
		isFull.Store(false)
		await(fsm.Condition{})

		hang := make(chan struct{})
		p.hang.Store(&hang)
		await(fsm.RaftLogHangs.With(p.dir))
		p.hang.Store(nil)
		close(hang)
		await(fsm.Condition{})
	})
}

func TestLogThatStaysBehindIsReported(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		p := h.startCluster(0)[0]
		health, applied := &p.store.health, p.State().Index
		health.recordAnswer(applied, applied+1000)
		time.Sleep(behindAfter)
		health.recordAnswer(applied, applied+2000)
		if got := p.LogCondition(); got.Code != "" {
			t.Errorf("after the first answer that follows an outage: %s", got)
		}
		for range behindAnswers {
			health.recordAnswer(applied, applied+2000)
		}
		if got := p.LogCondition(); got.Code != fsm.RaftLogBehind {
			t.Errorf("after many answers: %q", got)
		}
		health.recordAnswer(applied+1000, applied+2000)
		if got := p.LogCondition(); got.Code != "" {
			t.Errorf("after the node has reached the index: %s", got)
		}
	})
}
