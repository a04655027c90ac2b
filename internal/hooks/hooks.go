package hooks

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/config"
)

// executor runs one command. *host.Host implements it.
type executor interface {
	RunHook(ctx context.Context, name string, argv, env []string) error
}

// Runner implements agent.Hooks with the commands in the node's configuration. The zero Runner runs no commands.
type Runner struct {
	cfg     config.Hooks
	scope   string
	exec    executor
	log     *slog.Logger
	queue   chan queuedHook
	drained chan struct{} // closed after the last callback has run
}

// queuedHook is a callback that waits to be run.
type queuedHook struct {
	name      string
	argv, env []string
}

// maxQueued is how many callbacks may wait for earlier ones. Further callbacks are skipped.
const maxQueued = 32

// New returns a Runner, which runs callbacks one at a time until Drain. Patroni-style callbacks receive scope as the
// cluster's name.
func New(ctx context.Context, cfg config.Hooks, scope string, run executor, log *slog.Logger) *Runner {
	h := &Runner{
		cfg: cfg, scope: scope, exec: run, log: log, queue: make(chan queuedHook, maxQueued),
		drained: make(chan struct{}),
	}
	go h.runQueue(context.WithoutCancel(ctx))
	return h
}

// PrePromote implements agent.Hooks. It fences the former primary, and then runs the operator's own check.
func (h *Runner) PrePromote(ctx context.Context, t agent.Topology, e fsm.Epoch) error {
	env := baseEnv(t, e)
	if old := formerPrimaryEnv(t); old != nil && len(h.cfg.FenceCommand) > 0 {
		err := h.runHook(ctx, "fence_command", h.cfg.FenceCommand, append(env, old...))
		if err != nil && (h.cfg.FenceFailure != "ignore" || ctx.Err() != nil) {
			return err
		}
		if err != nil {
			h.log.Error("fence_command failed, promoting anyway", "error", err)
		}
	}
	return h.runHook(ctx, "pre_promote", h.cfg.PrePromote, env)
}

// runHook runs a command within the hooks' timeout. It does nothing if no command is configured.
func (h *Runner) runHook(ctx context.Context, name string, argv, env []string) error {
	if len(argv) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	return h.exec.RunHook(ctx, name, argv, env)
}

// BeforeStop implements agent.Hooks.
func (h *Runner) BeforeStop(ctx context.Context, t agent.Topology, role fsm.ServerRole) {
	env := append(baseEnv(t, t.Group.Epoch), "MATRIARCH_ROLE="+string(role))
	if err := h.runHook(ctx, "before_stop", h.cfg.BeforeStop, env); err != nil {
		h.log.Error("before_stop failed, PostgreSQL is stopped anyway", "error", err)
	}
}

// Notify implements agent.Hooks.
func (h *Runner) Notify(t agent.Topology, action string, role fsm.ServerRole, e fsm.Epoch) {
	env := append(baseEnv(t, e), "MATRIARCH_ROLE="+string(role))
	if action == agent.OnRoleChange {
		h.enqueue(queuedHook{action, h.cfg.OnRoleChange, env})
	}
	p := h.cfg.Patroni
	argv := map[string][]string{
		agent.OnStart: p.OnStart, agent.OnStop: p.OnStop, agent.OnRestart: p.OnRestart, agent.OnReload: p.OnReload,
		agent.OnRoleChange: p.OnRoleChange,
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
	if h.queue == nil {
		return
	}
	close(h.queue)
	select {
	case <-h.drained:
	case <-ctx.Done():
		h.log.Warn("hooks are still running, and end with this program")
	}
}

// baseEnv returns the environment variables that every hook receives.
func baseEnv(t agent.Topology, e fsm.Epoch) []string {
	env := []string{
		"MATRIARCH_GROUP=" + strconv.Itoa(int(t.Group.ID)), "MATRIARCH_EPOCH=" + e.String(),
		"MATRIARCH_TIME=" + time.Now().UTC().Format(time.RFC3339),
	}
	if n, ok := t.Member(t.Self); ok {
		env = append(env, "MATRIARCH_NODE="+n.Name, "MATRIARCH_POSTGRES="+n.Postgres)
	}
	return env
}

// formerPrimaryEnv returns the environment variables that describe the previous primary. It returns nil if that primary
// needs no fencing, because it is this node or has released its lease.
func formerPrimaryEnv(t agent.Topology) []string {
	for i, g := range slices.Backward(t.Group.Grants) {
		if g.Epoch == t.Group.Epoch || g.Timeline == 0 && i > 0 {
			continue // The holder is being promoted now, or was never promoted.
		}
		if g.Holder == t.Self || t.Group.Shutdown != nil {
			break
		}
		epoch := "MATRIARCH_OLD_EPOCH=" + g.Epoch.String()
		n, isMember := t.Member(g.Holder)
		if !isMember {
			return []string{"MATRIARCH_OLD_PRIMARY=" + string(g.Holder), epoch}
		}
		return []string{
			"MATRIARCH_OLD_PRIMARY=" + n.Name, epoch, "MATRIARCH_OLD_POSTGRES=" + n.Postgres,
			"MATRIARCH_OLD_PEER=" + n.Peer, "MATRIARCH_OLD_ZONE=" + n.Zone,
		}
	}
	return nil
}
