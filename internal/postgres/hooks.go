package postgres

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

// runner runs one command; *host.Host is one.
type runner interface {
	RunHook(ctx context.Context, name string, argv, env []string) error
}

// Hooks implements agent.Hooks by the configuration.
type Hooks struct {
	cfg   config.Hooks
	scope string
	run   runner
	log   *slog.Logger
	news  chan notice
	idle  chan struct{} // closed after the last notice
}

// notice is one command to be run.
type notice struct {
	hook      string
	argv, env []string
}

// mostWaiting is how many commands may wait for those before them.
const mostWaiting = 32

// NewHooks makes the hooks. Those that tell what has happened run one after the other, until Finish or the end of the program. Patroni's get scope as
// the cluster's name.
func NewHooks(ctx context.Context, cfg config.Hooks, scope string, run runner, log *slog.Logger) *Hooks {
	h := &Hooks{cfg: cfg, scope: scope, run: run, log: log, news: make(chan notice, mostWaiting), idle: make(chan struct{})}
	go h.tell(context.WithoutCancel(ctx))
	return h
}

// PrePromote implements agent.Hooks: first the fence of the primary before, then the operator's own check.
func (h *Hooks) PrePromote(ctx context.Context, r agent.Topology, e fsm.Epoch) error {
	env := environment(r, e)
	if old, ok := oldPrimary(r); ok && len(h.cfg.FenceCommand) > 0 {
		err := h.one(ctx, "fence_command", h.cfg.FenceCommand, append(env, old...))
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
	return h.one(ctx, "pre_promote", h.cfg.PrePromote, env)
}

func (h *Hooks) one(ctx context.Context, name string, argv, env []string) error {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	return h.run.RunHook(ctx, name, argv, env)
}

// BeforeStop implements agent.Hooks.
func (h *Hooks) BeforeStop(ctx context.Context, r agent.Topology, role string) {
	if len(h.cfg.BeforeStop) == 0 {
		return
	}
	if err := h.one(ctx, "before_stop", h.cfg.BeforeStop, append(environment(r, r.Group.Epoch), "MATRIARCH_ROLE="+role)); err != nil {
		h.log.Error("before_stop failed, PostgreSQL is stopped anyway", "error", err)
	}
}

// Notify implements agent.Hooks.
func (h *Hooks) Notify(r agent.Topology, action, role string, e fsm.Epoch) {
	env := append(environment(r, e), "MATRIARCH_ROLE="+role)
	if action == agent.OnRoleChange {
		h.later(notice{action, h.cfg.OnRoleChange, env})
	}
	p := h.cfg.Patroni
	argv := map[string][]string{
		agent.OnStart: p.OnStart, agent.OnStop: p.OnStop, agent.OnRestart: p.OnRestart, agent.OnReload: p.OnReload, agent.OnRoleChange: p.OnRoleChange,
	}[action]
	if len(argv) > 0 {
		if role == "standby" {
			role = "replica"
		}
		argv = slices.Concat(argv, []string{action, role, h.scope})
	}
	h.later(notice{"patroni." + action, argv, env})
}

func (h *Hooks) later(n notice) {
	if len(n.argv) == 0 {
		return
	}
	select {
	case h.news <- n:
	default:
		h.log.Warn("hook skipped: earlier runs have not ended", "hook", n.hook)
	}
}

func (h *Hooks) tell(ctx context.Context) {
	defer close(h.idle)
	for n := range h.news {
		if err := h.one(ctx, n.hook, n.argv, n.env); err != nil {
			h.log.Error("a hook failed", "hook", n.hook, "error", err)
		}
	}
}

// Drain implements agent.Hooks.
func (h *Hooks) Drain(ctx context.Context) {
	close(h.news)
	select {
	case <-h.idle:
	case <-ctx.Done():
		h.log.Warn("hooks are still running, and end with this program")
	}
}

// environment tells a hook where it runs and why.
func environment(r agent.Topology, e fsm.Epoch) []string {
	env := []string{"MATRIARCH_GROUP=" + strconv.Itoa(int(r.Group.ID)), "MATRIARCH_EPOCH=" + e.String(), "MATRIARCH_TIME=" + time.Now().UTC().Format(time.RFC3339)}
	for _, n := range r.Members {
		if n.ID == r.Self {
			env = append(env, "MATRIARCH_NODE="+n.Name, "MATRIARCH_POSTGRES="+n.Postgres)
		}
	}
	return env
}

// oldPrimary describes the last primary whose end was not seen: one that is another node, and has not given its lease back.
func oldPrimary(r agent.Topology) ([]string, bool) {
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
