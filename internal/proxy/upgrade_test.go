package proxy

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestReadersMoveInUpgrade(t *testing.T) {
	l := startLabOfKind(t, Standby, "")
	conn, listening := l.connect("", "SET work_mem = '7MB'"), l.connect("", "LISTEN news")
	operation := fsm.MajorUpgrade{ID: "u"}.OperationID()
	l.target.Operation = operation
	l.set(Standby, l.target)
	require.Len(t, l.hold(Park).Unmovable, 1)
	result := l.queryLater(conn, "SHOW work_mem")

	l.set(Standby)
	l.server.Stop(syscall.SIGINT)
	l.server.Start()
	former := Target{Node: l.target.Node, Addr: l.target.Addr, Draining: true}
	behind := Target{Node: "behind", Addr: l.target.Addr}
	l.set(Standby, former, behind)
	l.set(Standby, former, behind, Target{Node: "complete", Addr: l.target.Addr, PromotedBy: operation})
	l.expect("the reader", <-result, "7MB")
	require.Len(t, l.proxy.listeners[0].holds.listSessions(targetKey{node: "complete"}), 1)
	l.expect("the session that cannot move", l.query(listening, "SELECT 1"), notMoved+"it uses LISTEN")
}

func TestNewClientWaitsForUpgrade(t *testing.T) {
	src := newSource()
	src.upgradeWaitLimit.Store(int64(300 * time.Millisecond))
	p := start(t, src, Listener{Kind: Primary, WaitLimit: 50 * time.Millisecond})
	refusal, err := readResponse(dial(t, p, 0).send(startupPacket()))
	require.NoError(t, err)
	require.Contains(t, refusal.message, "waited 300ms")
}
