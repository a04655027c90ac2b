package hooks

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/config"
)

// executor runs one hook command with additional environment variables. *host.Host implements it.
type executor interface {
	RunHook(ctx context.Context, name string, argv, env []string) error
}

// Runner runs the hook commands from the node's configuration, and implements agent.Hooks. The zero Runner runs no
// commands.
type Runner struct {
	cfg     config.Hooks
	scope   func() string
	exec    executor
	log     *slog.Logger
	queue   chan queuedHook
	drained chan struct{} // closed after the last callback has run

	mu     sync.Mutex
	failed map[string]bool // by hook, whether its last run has failed
}

// queuedHook is a notification command, such as on_role_change, that waits to be run in the background.
type queuedHook struct {
	name      string
	argv, env []string
}

// maxQueued is how many callbacks may wait in the queue. Further callbacks are skipped with a warning.
const maxQueued = 32

// New returns a Runner, and starts a goroutine that runs queued callbacks one at a time until Drain is called.
// Patroni-style callbacks receive the result of scope as the cluster's name.
func New(ctx context.Context, cfg config.Hooks, scope func() string, run executor, log *slog.Logger) *Runner {
	h := &Runner{
		cfg: cfg, scope: scope, exec: run, log: log, queue: make(chan queuedHook, maxQueued),
		drained: make(chan struct{}), failed: map[string]bool{},
	}
	go h.runQueue(context.WithoutCancel(ctx))
	return h
}

// PrePromote runs the hooks that precede a promotion: fence_command if the former primary needs fencing, and then
// pre_promote. If it returns an error, the caller must not promote this node. If the setting fence_failure is "ignore",
// a failure of fence_command is logged and causes no error.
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

// runHook runs a command, and cancels it after the configured hook timeout. It does nothing if argv is empty.
func (h *Runner) runHook(ctx context.Context, name string, argv, env []string) error {
	if len(argv) == 0 {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	err := h.exec.RunHook(limited, name, argv, env)
	if !errors.Is(ctx.Err(), context.Canceled) { // The hook is not at fault if its result is no longer needed.
		h.mu.Lock()
		defer h.mu.Unlock()
		h.failed[name] = err != nil
	}
	return err
}

// ListFailures returns a condition for each hook whose last run has failed. It omits a failure that fence_failure
// ignores, and the output, which may be secret.
func (h *Runner) ListFailures() (out fsm.Conditions) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(h.failed)) {
		if h.failed[name] && (name != "fence_command" || h.cfg.FenceFailure != "ignore") {
			out.Add(fsm.HookFailed.With(name))
		}
	}
	return out
}

// BeforeStop runs the before_stop hook before a clean shutdown of PostgreSQL. PostgreSQL stops even if it fails.
func (h *Runner) BeforeStop(ctx context.Context, t agent.Topology, role fsm.ServerRole) {
	env := append(baseEnv(t, t.Group.Epoch), "MATRIARCH_ROLE="+string(role))
	if err := h.runHook(ctx, "before_stop", h.cfg.BeforeStop, env); err != nil {
		h.log.Error("before_stop hook failed, stopping PostgreSQL anyway", "error", err)
	}
}

// Notify queues the callbacks that are configured for an event, such as agent.OnRoleChange. It never blocks. A
// Patroni-style callback receives the event, the role and the cluster's name as arguments.
func (h *Runner) Notify(t agent.Topology, event string, role fsm.ServerRole, e fsm.Epoch) {
	env := append(baseEnv(t, e), "MATRIARCH_ROLE="+string(role))
	if event == agent.OnRoleChange {
		h.enqueue(queuedHook{event, h.cfg.OnRoleChange, env})
	}
	p := h.cfg.Patroni
	argv := map[string][]string{
		agent.OnStart: p.OnStart, agent.OnStop: p.OnStop, agent.OnRestart: p.OnRestart, agent.OnReload: p.OnReload,
		agent.OnRoleChange: p.OnRoleChange,
	}[event]
	if len(argv) > 0 {
		if role == fsm.RoleStandby {
			role = "replica"
		}
		argv = slices.Concat(argv, []string{event, string(role), h.scope()})
	}
	h.enqueue(queuedHook{"patroni." + event, argv, env})
}

func (h *Runner) enqueue(n queuedHook) {
	if len(n.argv) == 0 {
		return
	}
	select {
	case h.queue <- n:
	default:
		h.log.Warn("hook skipped: too many earlier hook runs are still pending", "hook", n.name)
	}
}

func (h *Runner) runQueue(ctx context.Context) {
	defer close(h.drained)
	for n := range h.queue {
		if err := h.runHook(ctx, n.name, n.argv, n.env); err != nil {
			h.log.Error("hook failed", "hook", n.name, "error", err)
		}
	}
}

// Drain waits until the queued callbacks have run, or until ctx ends. Notify must not be called afterwards.
func (h *Runner) Drain(ctx context.Context) {
	if h.queue == nil {
		return
	}
	close(h.queue)
	select {
	case <-h.drained:
	case <-ctx.Done():
		h.log.Warn("Matriarch is exiting while hooks are still running; the hooks will be terminated")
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
// needs no fencing, because it is this node or has released its lease. It also returns nil for a primary of the site
// that a site failover has left: in a drill that primary serves production, and in a disaster its power switch is lost.
func formerPrimaryEnv(t agent.Topology) []string {
	for i, g := range slices.Backward(t.Group.Grants) {
		if g.Epoch == t.Group.Epoch || g.Timeline == 0 && i > 0 {
			continue // Skip a lease grant whose holder is being promoted now or was never promoted.
		}
		// Group.Shutdown may still describe an earlier primary, until a successor confirms its synchronous standbys.
		if g.Holder == t.Self || t.Group.Shutdown != nil && t.Group.Shutdown.Epoch == g.Epoch {
			break
		}
		epoch := "MATRIARCH_OLD_EPOCH=" + g.Epoch.String()
		n, isMember := t.Member(g.Holder)
		self, _ := t.Member(t.Self)
		if g.Epoch.Inc < t.SiteFailover && (!isMember || n.Site != self.Site) {
			break
		}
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
