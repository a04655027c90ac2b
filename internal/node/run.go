package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	"time"

	"matriarch/internal/agent"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/node/membership"
	"matriarch/internal/node/process"
	"matriarch/internal/node/switchover"
	"matriarch/internal/postgres"
	"matriarch/internal/version"
)

// Limits of an orderly end after the handover. TimeoutStopSec of the unit is longer than all of them together.
const (
	stopLimit    = 90 * time.Second
	orderlyLimit = 75 * time.Second // then PostgreSQL is stopped at once
)

// Run runs the node until a signal. Only SIGINT ends PostgreSQL as well. Upon SIGHUP the program begins anew in the same process, with its file as it is
// by then, if that will do: see reloadable.
func Run(ctx context.Context, cfg config.Config, file string, log *slog.Logger) error {
	// Little is live and little is allocated at rest: a smaller heap costs hardly any time.
	debug.SetGCPercent(40)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	defer signal.Stop(signals)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGUSR1, syscall.SIGUSR2) // by them other programs open their log anew; nobody listens
	if err := process.SetTimerSlack(); err != nil {
		log.Debug("could not set the timer slack", "error", err)
	}
	if err := identity.CheckFolders(cfg); err != nil {
		return err
	}
	started := postgres.AsStarted(ctx, cfg)
	waits := process.PendingRestart(started, cfg)
	cfg = started
	if err := process.Confine(cfg, file, log); err != nil {
		return err
	}
	n, err := wire(ctx, cfg, file, waits, log)
	if err != nil {
		return err
	}
	log.Info("node runs", "node", n.Self.Name, "group", cfg.Node.Group, "arbiter", cfg.Node.Arbiter, "version", version.Number, "peer", cfg.Advertise, "api", cfg.API.Listen)
	n.systemd.Ready()
	go n.obey(ctx, cancel, signals, func() error { return process.CheckReloadable(cfg, file) })
	err = n.run(ctx)
	cause, _ := errors.AsType[signalled](context.Cause(ctx))
	if cause.Signal == syscall.SIGHUP {
		log.Info("node restarts with its configuration; PostgreSQL stays under its sentinel")
		return errors.Join(err, n.close(), beginAnew())
	}
	n.systemd.Stopping("ends")
	switch {
	case errors.Is(err, agent.ErrRemoved):
		log.Warn("node ends", "reason", err.Error())
		if n.arbiter != nil {
			return n.close()
		}
		return errors.Join(n.sentinel.Shutdown(context.WithoutCancel(ctx)), n.close()) // it did what it was told
	case errors.Is(err, membership.ErrDuplicate) && n.arbiter == nil:
		err = errors.Join(err, n.stopDuplicate(ctx))
	case n.arbiter != nil:
		log.Info("arbiter ends", "signal", cause.String())
	case cause.Signal == syscall.SIGINT:
		log.Info("node stops, and stops PostgreSQL")
	case cause.Signal != nil:
		log.Info("node ends; PostgreSQL stays under its sentinel", "signal", cause.String())
	}
	return errors.Join(err, n.close())
}

// begunAnew is in the environment of a program that took its own place.
const begunAnew = "MATRIARCH_BEGUN_ANEW"

// beginAnew replaces this program by itself. systemd goes on with the process, and the sentinel with its lease.
func beginAnew() error {
	return fmt.Errorf("begin again: %w", syscall.Exec("/proc/self/exe", os.Args, append(os.Environ(), begunAnew+"=1")))
}

// obey ends ctx with the first signal; SIGINT hands over before, until it is done, takes too long, or another signal comes. A SIGHUP counts only while
// the configuration is valid.
func (n *node) obey(ctx context.Context, end context.CancelCauseFunc, signals <-chan os.Signal, valid func() error) {
	var first os.Signal
	for first == nil {
		select {
		case first = <-signals:
		case <-ctx.Done():
			return
		}
		if first != syscall.SIGHUP {
			break
		}
		if err := valid(); err != nil {
			n.Log.Error("could not reload the configuration: the node keeps the current one", "error", err)
			first = nil
		}
	}
	if first == syscall.SIGINT {
		n.systemd.Stopping("hands over")
		hctx, cancel := context.WithTimeout(ctx, n.Config.Stop.HandoverTimeout)
		go func() {
			select {
			case <-signals:
				cancel()
			case <-hctx.Done():
			}
		}()
		handover := switchover.Handover{Env: n.Env, PG: n.pg, AnnounceLeaving: n.member.AnnounceLeaving}
		handover.Run(hctx)
		cancel()
	}
	end(signalled{first})
}

// signalled is why a run ended.
type signalled struct{ os.Signal }

func (s signalled) Error() string { return fmt.Sprintf("signal %s", s.Signal) }

// stopDuplicate stops PostgreSQL and the sentinel of a copy, so that the copy confirms no commit in the name of the
// original. It releases no lease, because a lease in this node's name belongs to the original.
func (n *node) stopDuplicate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopLimit)
	defer cancel()
	return errors.Join(n.sentinel.Stop(ctx, false), n.sentinel.Shutdown(ctx))
}
