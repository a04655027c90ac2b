package takeover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

func (r stepRunner) createRoles(ctx context.Context) error {
	a, err := r.host.Adopter.Inspect(ctx)
	if err != nil {
		return err
	}
	if err := r.host.Adopter.CreateRoles(ctx, a); err != nil {
		return err
	}
	return r.host.Adopter.ForgetFormerCluster(ctx, a)
}

func (r stepRunner) pausePatroni(ctx context.Context) error {
	return r.host.Client.SetPauseState(ctx, patroni.PauseRequested)
}

func (r stepRunner) confirmPause(ctx context.Context) error {
	return r.host.Client.SetPauseState(ctx, patroni.PauseConfirmed)
}

// stopPatroni stops a paused Patroni, and binds its HTTP port. It first saves everything that cannot be read
// without Patroni.
func (r stepRunner) stopPatroni(ctx context.Context) (err error) {
	h, server := r.host, r.pg.Host
	if h.Status != nil {
		postmaster, isRunning := server.Postmaster.Running()
		if !h.Dynamic.IsTrue("pause") || isRunning && h.Client.ReadSavedPauseState() != patroni.PauseConfirmed {
			return errors.New("the member is not paused, and would stop PostgreSQL")
		}
		role := h.Status.RoleOf(h.Effective["name"])
		h.Record.Dynamic, h.Record.Role = h.Dynamic, Role{
			Postmaster: postmaster, IsPrimary: role == patroni.Leader, IsSynchronous: role == patroni.SyncStandby,
			IsInQuorum: role == patroni.QuorumStandby,
		}
		h.Record.Conf, err = server.ReadConfFile(h.Record.ConfFile)
		if err != nil {
			return err
		}
		h.Record.AutoConf, err = server.ReadConfFile(server.DataPath(host.AutoConfName))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := r.enterPhase(PatroniStopped); err != nil {
			return err
		}
	} else if h.Record.Phase == StandingBy {
		return message.Errorf("the Patroni process is not running:\nHINT: start it")
	}
	if err := server.WriteRunFile(MarkerFile(r.env.Config.StateDir), nil, host.AgentOnly); err != nil {
		return err
	}
	// Patroni closes its port long before a busy host reports its exit, and health checks fail until the port is bound.
	stopping, ctx := errgroup.WithContext(ctx)
	stopping.Go(func() error { return h.Record.Service.Stop(ctx, h.Account) })
	stopping.Go(func() (err error) {
		_ = poll.Until(ctx, poll.Interval/4, func() (bool, error) {
			err = r.Port.Bind()
			return err == nil, nil
		})
		return err
	})
	return stopping.Wait()
}

// adoptServer lets the agent manage the server. A standby gets the primary's lineage, so that it follows without a
// clone. A primary that has stopped is started by the agent.
func (r stepRunner) adoptServer(ctx context.Context) error {
	g := r.state.Groups[r.env.Group()]
	if r.isManaged() {
		return nil
	}
	if _, isRunning := r.pg.Host.Postmaster.Running(); isRunning {
		a, err := r.host.Adopter.Inspect(ctx)
		if err == nil {
			err = r.host.Adopter.AdmitAgent(ctx, a)
		}
		if err != nil {
			return err
		}
	}
	if g.LastHolder == r.env.Self.NodeID {
		return r.startAgent(nil)
	}
	return r.startAgent(g.TimelineEpochs())
}

// unprovenEpoch is an epoch that no grant has, because incarnations begin at 1. The agent clones a server whose
// timelines it attributes to this epoch, and sets the former data aside.
var unprovenEpoch = fsm.Epoch{N: 1}

// cloneServer stops a standby with an unproven history, and lets the agent replace its data.
func (r stepRunner) cloneServer(ctx context.Context) error {
	if r.isManaged() {
		return nil
	}
	if r.state.Groups[r.env.Group()].LastHolder == r.env.Self.NodeID {
		return errors.New("the server is the primary")
	}
	if err := r.stopServer(ctx); err != nil {
		return err
	}
	err := r.pg.State.Update(func(l *host.LocalState) error {
		l.Unfinished = &host.Unfinished{Kind: "clone", OldDataIntact: true}
		return nil
	})
	if err != nil {
		return err
	}
	return r.startAgent(map[fsm.Timeline]fsm.Epoch{0: unprovenEpoch})
}

// stopServer stops PostgreSQL if it runs. It uses pg_ctl, because the server may not have Matriarch's roles.
func (r stepRunner) stopServer(ctx context.Context) (err error) {
	if _, isRunning := r.pg.Host.Postmaster.Running(); isRunning {
		seconds := fmt.Sprint(checkpointTimeout.Seconds()) // This limit replaces that of the step.
		_, err = r.pg.Host.RunTool(context.WithoutCancel(ctx), "pg_ctl", "stop", "-m", "fast", "-t", seconds,
			"-D", r.pg.Host.DataDir)
	}
	return err
}

func (r stepRunner) startAgent(lineage map[fsm.Timeline]fsm.Epoch) error {
	if r.host.Record.Phase != PatroniStopped || r.host.Status != nil {
		return message.Errorf("the Patroni process was started again:\nHINT: stop it")
	}
	r.host.Record.WasManaged = true
	r.host.Record.Adopted = Baseline{r.host.Dynamic, r.readParameters(), r.state.Groups[r.env.Group()].Slots}
	if err := errors.Join(r.Port.Bind(), r.pg.State.SetLineage(lineage)); err != nil {
		return err
	}
	if err := r.enterPhase(Managed); err != nil {
		return err
	}
	r.env.Management.Begin()
	return nil
}

func (r stepRunner) dropPatroniSlots(ctx context.Context) error {
	var names []string
	for _, member := range r.members {
		names = append(names, patroni.SlotName(member))
	}
	return r.dropSlots(ctx, "slot_name = ANY ("+pgformat.QuoteLiteral("{"+strings.Join(names, ",")+"}")+")")
}

// dropSlots drops the physical slots that match an SQL condition. It waits until their walsenders have exited.
func (r stepRunner) dropSlots(ctx context.Context, condition string) error {
	matching := "FROM pg_replication_slots WHERE slot_type = 'physical' AND " + condition
	sql := "DO $$ BEGIN PERFORM pg_drop_replication_slot(slot_name) " + matching + " AND NOT active; END $$;\n" +
		"SELECT string_agg(slot_name, ', ') " + matching + ";\n"
	var inUse string
	err := poll.Until(ctx, poll.Interval, func() (_ bool, err error) {
		inUse, err = r.host.RunSQL(ctx, sql)
		return inUse == "", err
	})
	if err != nil && inUse != "" {
		return fmt.Errorf("these slots are still in use: %s", inUse)
	}
	return err
}
