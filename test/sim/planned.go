package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/citus/metadata"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/leader"
)

// planner implements leader.Planner on the model. It checks the candidates of a planned operation and pauses clients.
type planner struct{ p *process }

var _ leader.Planner = planner{}

func (pl planner) begin(ctx context.Context, most time.Duration) error {
	w := pl.p.m.w
	pl.p.gate.pass()
	if err := sleep(ctx, w.randDuration(time.Millisecond, most)); err != nil {
		return err
	}
	pl.p.gate.pass()
	if w.chance(w.operationRefusalRate) {
		return errors.New("a transaction blocks the operation")
	}
	return nil
}

func (pl planner) Check(ctx context.Context, _ uint64, s *fsm.State, g fsm.Group) (fsm.NodeID, error) {
	if err := pl.begin(ctx, 500*time.Millisecond); err != nil {
		return "", err
	}
	if g.Op.Kind == fsm.Restart {
		return g.Op.To, nil
	}
	lead := pl.p.lead.Load()
	for {
		sinceKeepalive := map[fsm.NodeID]time.Duration{}
		mayBeIncomplete := false // A new leader may not have received a keepalive from every live node yet.
		for _, n := range s.Members(g.ID) {
			ago, ok := lead.SinceKeepalive(n.ID)
			if ok {
				sinceKeepalive[n.ID] = ago
			}
			mayBeIncomplete = mayBeIncomplete || !ok && ago < decide.AliveWithin
		}
		to, err := decide.ChooseCandidate(s, g, g.Op.To, sinceKeepalive)
		if err == nil || !mayBeIncomplete || sleep(ctx, 50*time.Millisecond) != nil {
			return to, err
		}
		pl.p.gate.pass()
	}
}

// Pause blocks new statements of the group's clients, and waits for the statements in progress.
func (pl planner) Pause(ctx context.Context, _ uint64, _ *fsm.State, g fsm.Group) (leader.Pause, error) {
	if err := pl.begin(ctx, 100*time.Millisecond); err != nil {
		return nil, err
	}
	w := pl.p.m.w
	h := &clientPause{p: pl.p, g: g.ID, done: make(chan struct{}), lost: make(chan struct{}), lastPing: time.Now()}
	w.mu.Lock()
	record := w.group(g.ID)
	if record.pause != nil {
		record.pause.end(true) // The pause belongs to an earlier leader.
	}
	record.pause = h
	w.logfLocked("%s: clients of group %d paused", pl.p.m.name, g.ID)
	w.mu.Unlock()
	w.background.Go(h.ping)
	w.background.Go(h.guard)
	for limit := time.Now().Add(lockLimit); ; {
		w.mu.Lock()
		inProgress, over := record.activeStatements, h.ended
		w.mu.Unlock()
		switch {
		case over:
			return nil, errors.New("the client pause was lost")
		case inProgress == 0:
			return h, nil
		case time.Now().After(limit):
			h.Cancel()
			return nil, errors.New("statements did not finish in time")
		}
		if err := sleep(ctx, time.Millisecond); err != nil {
			h.Cancel()
			return nil, err
		}
	}
}

const (
	lockLimit         = time.Second
	pingEvery         = 400 * time.Millisecond
	pauseSilenceLimit = 2 * time.Second // Clients resume when the pausing process has been silent for this long.
)

// clientPause implements leader.Pause. It is guarded by World.mu.
type clientPause struct {
	p        *process
	g        fsm.GroupID
	lastPing time.Time
	ended    bool
	done     chan struct{}
	lost     chan struct{}
}

// end resumes the clients. The mutex is held.
func (h *clientPause) end(lost bool) {
	if h.ended {
		return
	}
	h.ended = true
	close(h.done)
	w := h.p.m.w
	if lost {
		close(h.lost)
	}
	if record := w.group(h.g); record.pause == h {
		record.pause = nil
	}
	w.logfLocked("%s: clients of group %d resumed, pause lost: %t", h.p.m.name, h.g, lost)
}

// ping sends the heartbeats of the pausing process. On the servers' side, guard ends the pause when they stop.
func (h *clientPause) ping() {
	w := h.p.m.w
	for {
		h.p.gate.pass()
		w.mu.Lock()
		ended := h.ended
		if h.p.ctx.Err() == nil {
			h.lastPing = time.Now()
		}
		w.mu.Unlock()
		if ended || sleep(h.p.ctx, pingEvery) != nil {
			return
		}
	}
}

func (h *clientPause) guard() {
	w := h.p.m.w
	for sleep(w.ctx, pingEvery/4) == nil {
		w.mu.Lock()
		if time.Since(h.lastPing) > pauseSilenceLimit {
			h.end(true)
		}
		ended := h.ended
		w.mu.Unlock()
		if ended {
			return
		}
	}
}

// Ended implements leader.Pause.
func (h *clientPause) Ended() []metadata.Blocker { return nil }

func (h *clientPause) Lost() <-chan struct{} { return h.lost }

func (h *clientPause) Cancel() {
	h.p.gate.pass()
	w := h.p.m.w
	w.mu.Lock()
	defer w.mu.Unlock()
	h.end(false)
}

// Resume points the clients to the current primary and ends the pause.
func (h *clientPause) Resume(ctx context.Context, s *fsm.State) error {
	h.p.gate.pass()
	w := h.p.m.w
	err := sleep(ctx, w.randDuration(time.Millisecond, 30*time.Millisecond))
	h.p.gate.pass()
	w.mu.Lock()
	defer w.mu.Unlock()
	if h.ended {
		return errors.New("the client pause had already ended")
	}
	if n, ok := s.Primary(h.g); ok && err == nil {
		record := w.group(h.g)
		record.metadataPrimary, record.metadataVersion = w.byID(n.ID), record.metadataVersion+1
	}
	h.end(false)
	return err
}

// requestOperation requests a switchover or restart through a random node, like an operator who is unaware of the
// faults.
func (n *nemesis) requestOperation(id fsm.GroupID) {
	_, standbys := n.primaryAndStandbys(id)
	op := fsm.Operation{Kind: fsm.Switchover, By: fsm.UserAuthor("nemesis"), At: time.Now()}
	switch dice := n.randDuration(0, 9); {
	case dice < 3:
		op.Kind = fsm.Restart
	case dice < 6 && len(standbys) > 0:
		op.To = standbys[0].id
	}
	if n.chance(0.25) {
		op.Due = time.Now().Add(n.randDuration(0, 3*time.Second))
	}
	n.pending.Go(func() { _ = n.submit(n.randomMachine(), id, op) })
}

// submit submits an operation through the given node.
func (n *nemesis) submit(via *machine, id fsm.GroupID, op fsm.Operation) error {
	w := n.w
	w.mu.Lock()
	w.lastID++
	op.ID = fmt.Sprint("op", w.lastID)
	p := via.agent
	w.logfLocked("%s of group %d to %q requested through %s, scheduled: %t", op.Kind, id, op.To, via.name,
		!op.Due.IsZero())
	w.mu.Unlock()
	if p == nil {
		return errors.New("no agent")
	}
	ctx, cancel := context.WithTimeout(n.ctx, 10*time.Second)
	defer cancel()
	res, err := control{p}.Submit(ctx, fsm.OperationPut{Group: id, Operation: op})
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	w.logf("%s %s submitted: error: %v", op.Kind, op.ID, err)
	return err
}
