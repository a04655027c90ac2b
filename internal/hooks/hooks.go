package hooks

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/config"
)

// executor runs one command; *host.Host is one.
type executor interface {
	RunHook(ctx context.Context, name string, argv, env []string) error
}

// Runner implements agent.Hooks by the configuration.
type Runner struct {
	cfg     config.Hooks
	scope   string
	exec    executor
	log     *slog.Logger
	queue   chan queuedHook
	drained chan struct{} // closed after the last notice
}

// queuedHook is one command to be run.
type queuedHook struct {
	name      string
	argv, env []string
}

// maxQueued is how many commands may wait for those before them.
const maxQueued = 32

// New makes the hooks. Those that tell what has happened run one after the other, until Finish or the end of the program. Patroni's get scope as
// the cluster's name.
func New(ctx context.Context, cfg config.Hooks, scope string, run executor, log *slog.Logger) *Runner {
	h := &Runner{cfg: cfg, scope: scope, exec: run, log: log, queue: make(chan queuedHook, maxQueued), drained: make(chan struct{})}
	go h.runQueue(context.WithoutCancel(ctx))
	return h
}

// PrePromote implements agent.Hooks: first the fence of the primary before, then the operator's own check.
func (h *Runner) PrePromote(ctx context.Context, r agent.Topology, e fsm.Epoch) error {
	env := baseEnv(r, e)
	if old, ok := formerPrimaryEnv(r); ok && len(h.cfg.FenceCommand) > 0 {
		err := h.runHook(ctx, "fence_command", h.cfg.FenceCommand, append(env, old...))
		if err != nil && (h.cfg.FenceFailure != "ignore" || ctx.Err() != nil) {
			return err
		}
		if err != nil {
			h.log.Error("fence_command failed, promoting anyway", "error", err)
		}
	}
	if len(h.cfg.PrePromote) == 0 {
		return nil
	}
	return h.runHook(ctx, "pre_promote", h.cfg.PrePromote, env)
}

func (h *Runner) runHook(ctx context.Context, name string, argv, env []string) error {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	return h.exec.RunHook(ctx, name, argv, env)
}

// BeforeStop implements agent.Hooks.
func (h *Runner) BeforeStop(ctx context.Context, r agent.Topology, role fsm.ServerRole) {
	if len(h.cfg.BeforeStop) == 0 {
		return
	}
	if err := h.runHook(ctx, "before_stop", h.cfg.BeforeStop, append(baseEnv(r, r.Group.Epoch), "MATRIARCH_ROLE="+string(role))); err != nil {
		h.log.Error("before_stop failed, PostgreSQL is stopped anyway", "error", err)
	}
}

// Notify implements agent.Hooks.
func (h *Runner) Notify(r agent.Topology, action string, role fsm.ServerRole, e fsm.Epoch) {
	env := append(baseEnv(r, e), "MATRIARCH_ROLE="+string(role))
	if action == agent.OnRoleChange {
		h.enqueue(queuedHook{action, h.cfg.OnRoleChange, env})
	}
	p := h.cfg.Patroni
	argv := map[string][]string{
		agent.OnStart: p.OnStart, agent.OnStop: p.OnStop, agent.OnRestart: p.OnRestart, agent.OnReload: p.OnReload, agent.OnRoleChange: p.OnRoleChange,
	}[action]
	if len(argv) > 0 {
		if role == fsm.RoleStandby {
			role = "replica"
		}
		argv = slices.Concat(argv, []string{action, string(role), h.scope})
	}
	h.enqueue(queuedHook{"patroni." + action, argv, env})
}

func (h *Runner) enqueue(n queuedHook) {
	if len(n.argv) == 0 {
		return
	}
	select {
	case h.queue <- n:
	default:
		h.log.Warn("hook skipped: earlier runs have not ended", "hook", n.name)
	}
}

func (h *Runner) runQueue(ctx context.Context) {
	defer close(h.drained)
	for n := range h.queue {
		if err := h.runHook(ctx, n.name, n.argv, n.env); err != nil {
			h.log.Error("a hook failed", "hook", n.name, "error", err)
		}
	}
}

// Drain implements agent.Hooks.
func (h *Runner) Drain(ctx context.Context) {
	close(h.queue)
	select {
	case <-h.drained:
	case <-ctx.Done():
		h.log.Warn("hooks are still running, and end with this program")
	}
}

// baseEnv tells a hook where it runs and why.
func baseEnv(r agent.Topology, e fsm.Epoch) []string {
	env := []string{"MATRIARCH_GROUP=" + strconv.Itoa(int(r.Group.ID)), "MATRIARCH_EPOCH=" + e.String(), "MATRIARCH_TIME=" + time.Now().UTC().Format(time.RFC3339)}
	for _, n := range r.Members {
		if n.ID == r.Self {
			env = append(env, "MATRIARCH_NODE="+n.Name, "MATRIARCH_POSTGRES="+n.Postgres)
		}
	}
	return env
}

// formerPrimaryEnv describes the last primary whose end was not seen: one that is another node, and has not given its lease back.
func formerPrimaryEnv(r agent.Topology) ([]string, bool) {
	if r.Group.Ended != nil {
		return nil, false
	}
	for i, g := range slices.Backward(r.Group.Grants) {
		if g.Timeline == 0 && g.Epoch != r.Group.Epoch && i > 0 {
			continue // never promoted
		}
		if g.Epoch == r.Group.Epoch {
			continue // ours
		}
		if g.Holder == r.Self {
			return nil, false
		}
		env := []string{"MATRIARCH_OLD_PRIMARY=" + string(g.Holder), "MATRIARCH_OLD_EPOCH=" + g.Epoch.String()}
		for _, n := range r.Members {
			if n.ID == g.Holder {
				env[0] = "MATRIARCH_OLD_PRIMARY=" + n.Name
				env = append(env, "MATRIARCH_OLD_POSTGRES="+n.Postgres, "MATRIARCH_OLD_PEER="+n.Peer, fmt.Sprintf("MATRIARCH_OLD_ZONE=%s", n.Zone))
			}
		}
		return env, true
	}
	return nil, false
}
