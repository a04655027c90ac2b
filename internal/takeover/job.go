package takeover

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"matriarch/fsm"
	"matriarch/internal/agent/pgadapter"
	"matriarch/internal/local/env"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/transport/rpc"
)

// Port is the HTTP port that the node and Patroni use in turn.
type Port interface {
	Bind() error
	Unbind()
}

// Job is a database node's part in a takeover. On a node that never ran Patroni it restricts nothing.
type Job struct {
	// Port and Sentinel must be set before HandleCalls.
	Port     Port
	Sentinel *pgadapter.Sentinel

	env        *env.Env
	pg         *pgmanager.Instance
	record     atomic.Pointer[Record]
	stepMu     sync.Mutex  // Steps run one at a time.
	wasAdopted atomic.Bool // see isAdopting
}

// OpenJob reads the node's record of the takeover. If the server belongs to Patroni, it postpones e.Management.
func OpenJob(e *env.Env, pg *pgmanager.Instance) (*Job, error) {
	record, err := ReadRecord(e.Config.StateDir)
	j := &Job{env: e, pg: pg}
	j.record.Store(&record)
	if !j.isManaged() {
		e.Management.Postpone()
	}
	return j, err
}

// isManaged reports whether the server belongs to Matriarch, according to the record.
func (j *Job) isManaged() bool { return j.record.Load().Phase == Managed }

// OwnsPort reports whether a starting node binds the HTTP port, instead of leaving it to Patroni.
func (j *Job) OwnsPort() bool {
	r := j.record.Load()
	isBetweenManagers := r.Phase == PatroniStopped || r.Phase == Released
	return j.isManaged() || isBetweenManagers && !r.Service.IsRunning(j.pg.Host.Account)
}

// BindPortAfterPatroni binds the HTTP port once Patroni has exited. It serves a node that restarted while a step was
// stopping Patroni, and returns at once in any other phase.
func (j *Job) BindPortAfterPatroni(ctx context.Context) error {
	return poll.Until(ctx, poll.Interval, func() (bool, error) {
		j.stepMu.Lock()
		defer j.stepMu.Unlock()
		return j.record.Load().Phase != PatroniStopped || j.OwnsPort() && j.Port.Bind() == nil, nil
	})
}

// InterimRole returns the role that health checks report while Patroni is stopped and the agent cannot answer them yet.
// The boolean is false at other times, and if the server has stopped or changed its role.
func (j *Job) InterimRole() (Role, bool) {
	r := j.record.Load()
	if r.Role.Postmaster == 0 || j.isManaged() && !j.isAdopting() {
		return r.Role, false
	}
	pid, _ := j.pg.Host.Postmaster.Running()
	return r.Role, pid == r.Role.Postmaster && j.pg.Host.HasStandbySignal() != r.Role.IsPrimary
}

// isAdopting reports whether the agent has yet to report its server as an open primary or a streaming standby.
func (j *Job) isAdopting() bool {
	s := j.env.State()
	n := s.Nodes[j.env.Self.NodeID]
	if n.Report.Open && (n.Report.Role == fsm.RolePrimary || n.Report.StreamsIn(s.Groups[n.Group].Epoch)) {
		j.wasAdopted.Store(true)
	}
	return s.Cluster.Takeover.Stage == fsm.TakeoverAdopting && !j.wasAdopted.Load()
}

// HandleCalls registers the handlers of the takeover's RPCs.
func (j *Job) HandleCalls() {
	SurveyHost.Handle(j.env.Router, j.survey)
	ListStoreReaders.Handle(j.env.Router, rpc.NoRequest(FindStoreReaders))
	RunStep.Handle(j.env.Router, rpc.NoAnswer(j.runStep))
}

func (j *Job) openHost(ctx context.Context) (*Host, error) {
	if !j.record.Load().CameFromPatroni() {
		return nil, message.Errorf("this node did not come from Patroni:" +
			"\nHINT: remove it with 'matriarch remove'; for a new Citus group, run 'matriarch citus drain' and " +
			"'matriarch citus remove-group' first")
	}
	return OpenHost(ctx, j.pg.Host.Account, *j.record.Load(), j.env.Config, j.pg.Adopter)
}

func (j *Job) survey(ctx context.Context, r SurveyRequest) (Survey, error) {
	j.stepMu.Lock() // The step of an interrupted command may still be stopping or starting Patroni.
	defer j.stepMu.Unlock()
	h, err := j.openHost(ctx)
	if err != nil {
		return Survey{}, rpc.Refusef("%v", err)
	}
	s, err := h.Survey(ctx, r)
	if j.isManaged() {
		t := stepRunner{Job: j, host: h, state: j.env.State()}.planTransfer()
		s.LostChanges, s.LocksOutStandbys = t.lost, t.locksOutStandbys
		s.BlocksSlotSync = t.blocksSlotSync
	}
	if err == nil && s.Phase == StandingBy && h.Status != nil &&
		h.Record.ConfigDigest != j.record.Load().ConfigDigest {
		err = rpc.Refusef("Patroni's configuration has changed:"+
			"\nHINT: run 'matriarch takeover prepare %s' on this host again, and restart matriarch",
			h.Record.Service.ConfigPath)
	}
	return s, err
}

// stepRunner holds the inputs of one step.
type stepRunner struct {
	*Job
	host    *Host
	state   *fsm.State
	members map[fsm.NodeID]string // Patroni's names of the group's members
}

type stages = []fsm.TakeoverStage

// steps has each step's implementation, and the stages in which the step is safe.
var steps = map[Step]struct {
	run    func(stepRunner, context.Context) error
	stages stages
}{
	CreateRoles:       {stepRunner.createRoles, stages{fsm.TakeoverPrepared, fsm.TakeoverStopping}},
	PausePatroni:      {stepRunner.pausePatroni, stages{fsm.TakeoverStopping}},
	ConfirmPause:      {stepRunner.confirmPause, stages{fsm.TakeoverStopping}},
	StopPatroni:       {stepRunner.stopPatroni, stages{fsm.TakeoverStopping, fsm.TakeoverUndoing}},
	AdoptServer:       {stepRunner.adoptServer, stages{fsm.TakeoverAdopting}},
	CloneServer:       {stepRunner.cloneServer, stages{fsm.TakeoverAdopting}},
	DropPatroniSlots:  {stepRunner.dropPatroniSlots, stages{fsm.TakeoverAdopting}},
	TransferChanges:   {stepRunner.transferChanges, stages{fsm.TakeoverUndoing}},
	PromoteServer:     {stepRunner.promoteServer, stages{fsm.TakeoverUndoing}},
	ReturnCitus:       {stepRunner.returnCitus, stages{fsm.TakeoverUndoing}},
	StartPatroni:      {stepRunner.startPatroni, stages{fsm.TakeoverUndoing, fsm.TakeoverUndone}},
	ResetSyncKey:      {stepRunner.resetSyncKey, stages{fsm.TakeoverUndoing}},
	UnpinSync:         {stepRunner.unpinSync, stages{fsm.TakeoverUndoing, fsm.TakeoverUndone}},
	RemoveSecondaries: {stepRunner.removeSecondaries, stages{fsm.TakeoverUndoing}},
	ResumePatroni:     {stepRunner.resumePatroni, stages{fsm.TakeoverStopping, fsm.TakeoverUndoing}},
	RemoveAccess:      {stepRunner.removeAccess, stages{fsm.TakeoverUndoing, fsm.TakeoverUndone}},
}

// runStep completes a step even if the caller disconnects, so that the HTTP port is not left unbound.
func (j *Job) runStep(ctx context.Context, r StepRequest) error {
	j.stepMu.Lock()
	defer j.stepMu.Unlock()
	state, err := j.env.Consensus.Read(ctx)
	if err != nil {
		return fmt.Errorf("could not read the stage of the takeover: %w", err)
	}
	if stage := state.Cluster.Takeover.Stage; !slices.Contains(steps[r.Step].stages, stage) {
		return rpc.Refusef("cannot %s, because the takeover is in stage %q", r.Step, stage)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepTimeout)
	defer cancel()
	h, err := j.openHost(ctx)
	if err == nil {
		err = steps[r.Step].run(stepRunner{j, h, state, r.Members}, ctx)
	}
	if err != nil {
		return rpc.Refusef("could not %s: %v", r.Step, err)
	}
	j.env.Log.Info("completed a step of the takeover", "step", r.Step)
	return nil
}

// enterPhase durably records a phase, together with the step's other changes of the record.
func (r stepRunner) enterPhase(phase Phase) error {
	record := r.host.Record
	record.Phase = phase
	if err := record.Save(r.env.Config.StateDir); err != nil {
		return err
	}
	r.record.Store(&record)
	return nil
}
