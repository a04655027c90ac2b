package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"matriarch/internal/agent"
	"matriarch/internal/api/httpport"
	"matriarch/internal/backup/pastcopy"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/node/handover"
	"matriarch/internal/node/membership"
	"matriarch/internal/node/process"
	"matriarch/internal/site"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/version"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// Run runs the node until a signal arrives. SIGTERM leaves PostgreSQL running, and SIGINT stops it too. On SIGHUP the
// program replaces itself with execve in order to read its configuration file again, unless the file is invalid or a
// change needs a full restart.
func Run(ctx context.Context, cfg config.Config, file string, log *slog.Logger) (err error) {
	process.TuneGarbageCollector()
	httpSocket := httpport.InheritSocket(cfg.API.Listen)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	defer signal.Stop(signals)
	// Log rotation sends these signals. They are ignored.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGUSR1, syscall.SIGUSR2)
	if err := process.SetTimerSlack(); err != nil {
		log.Debug("could not set the timer slack", "error", err)
	}
	process.RaisePriority(ctx, log)
	checked := preflight.Check(ctx, cfg, preflight.Options{IsAgentStart: true})
	if len(checked.Fatal) > 0 {
		return fmt.Errorf("%s: %w", file, checked.Err())
	}
	log, closeLog := copyLogToFile(cfg, log) // A refused configuration must leave the state directory unchanged.
	defer func() { closeLog(err) }()
	for _, defect := range checked.Defects {
		log.Error("part of the configuration cannot take effect: see 'matriarch config validate'", "error", defect)
	}
	if warning := pgformat.DescribeUntested(checked.Tools.Version.Major()); warning != "" {
		log.Warn("this version of PostgreSQL is untested", "reason", warning)
	}
	if dir := statedir.Dir(cfg.StateDir); dir.IsRemoved() {
		log.Warn("node is shutting down", "reason", agent.ErrRemoved.Error())
		return dir.DeleteSecrets() // A crash may have interrupted the deletion.
	}
	started := serverconfig.WithRunningLocation(ctx, cfg)
	pendingRestart := process.PendingRestart(started, cfg)
	cfg = started
	if err := site.EnterIncarnation(cfg); err != nil {
		return err
	}
	removeAbandonedCopy(ctx, cfg, log)
	if err := process.Confine(cfg, file, log); err != nil {
		return err
	}
	n, err := newNode(ctx, cfg, file, pendingRestart, httpSocket, log)
	if err != nil {
		return err
	}
	log.Info("node started", "node", n.Env.Self.Name, "group", cfg.Node.Group, "arbiter", cfg.Node.Arbiter,
		"version", version.Number, "peer", cfg.Advertise, "api", cfg.API.Listen)
	n.systemd.Ready()
	go n.handleSignals(ctx, cancel, signals, file)
	return n.restartOrExit(ctx, n.run(ctx), log)
}

// removeAbandonedCopy deletes what 'matriarch backup open' has left at a crash of the host.
func removeAbandonedCopy(ctx context.Context, cfg config.Config, log *slog.Logger) {
	account, err := host.AccountFor(cfg.PostgreSQL.User, cfg.PostgreSQL.DataDir)
	if err == nil { // An arbiter has no such account.
		pastcopy.RemoveAbandoned(ctx, cfg.StateDir, account, func(err error) {
			log.Warn("could not delete an abandoned restored copy", "error", err)
		})
	}
}

// restartOrExit closes a node whose jobs have ended with err, and starts the program again if that was requested.
func (n *node) restartOrExit(ctx context.Context, err error, log *slog.Logger) error {
	cause, _ := errors.AsType[signalError](context.Cause(ctx))
	if cause.Signal == syscall.SIGHUP {
		log.Info("restarting the agent to reload the configuration; PostgreSQL keeps running")
		return errors.Join(err, n.close(), reexec(n.http.ExportSocket()...))
	}
	if errors.Is(err, site.ErrRestart) && cause.Signal == nil {
		log.Warn("restarting the agent; PostgreSQL keeps running", "reason", err)
		return errors.Join(n.close(), reexec())
	}
	n.systemd.Stopping("ends")
	isFinal := cause.Signal == syscall.SIGINT || errors.Is(err, agent.ErrRemoved) ||
		errors.Is(err, membership.ErrDuplicate)
	if isFinal && n.proxy != nil {
		n.proxy.Shutdown(context.WithoutCancel(ctx))
	}
	switch {
	case errors.Is(err, agent.ErrRemoved):
		log.Warn("node is shutting down", "reason", err.Error())
		if n.arbiter != nil {
			return n.close()
		}
		return errors.Join(n.sentinel.Shutdown(context.WithoutCancel(ctx)), n.close(), // A removal is no failure.
			n.pg.Credentials.DeleteLogins(), n.Env.Dir.DeleteSecrets())
	case errors.Is(err, membership.ErrDuplicate) && n.arbiter == nil:
		err = errors.Join(err, n.stopDuplicate(ctx))
	case n.arbiter != nil:
		log.Info("arbiter is shutting down", "signal", cause.String())
	case !n.Env.Management.IsActive():
		log.Info("node is shutting down; it does not manage PostgreSQL, and leaves it running")
	case cause.Signal == syscall.SIGINT:
		log.Info("shutting down the node and PostgreSQL")
	case cause.Signal != nil:
		log.Info("agent is exiting; PostgreSQL keeps running under the sentinel (its supervisor process)",
			"signal", cause.String())
	}
	return errors.Join(err, n.close())
}

// copyLogToFile returns a logger that also writes to the file that 'matriarch logs' reads. The function closeLog adds
// the agent's final error to that file, because the command line prints the error only to standard error.
func copyLogToFile(cfg config.Config, log *slog.Logger) (both *slog.Logger, closeLog func(error)) {
	file := logs.NewWriter(cfg.StateDir)
	fileLog, err := logs.NewLogger(file, cfg.Log.Level, "text")
	if err != nil { // A validated configuration has a valid level.
		return log, func(error) { file.Close() }
	}
	if !cfg.Citus.Enabled {
		fileLog = logs.WithoutCitusTerms(fileLog)
	}
	return slog.New(slog.NewMultiHandler(fileLog.Handler(), log.Handler())), func(err error) {
		if err != nil {
			fileLog.Error("agent failed", "error", err)
		}
		file.Close()
	}
}

// reloadedVariable is the environment variable that marks a process which has replaced itself with execve to reload its
// configuration.
const reloadedVariable = "MATRIARCH_BEGUN_ANEW"

// reexec executes this program again, with additional environment variables. The process id stays the same for systemd,
// and the sentinel keeps its lease.
func reexec(variables ...string) error {
	err := syscall.Exec("/proc/self/exe", os.Args, append(append(os.Environ(), variables...), reloadedVariable+"=1"))
	return fmt.Errorf("could not restart the agent: %w", err)
}

// handleSignals waits for a signal, and cancels ctx with that signal as the cause. After SIGINT it first hands this
// node's role over to other members, until the handover finishes, stalls or is interrupted by another signal. It
// ignores a SIGHUP if the configuration file cannot be reloaded.
func (n *node) handleSignals(
	ctx context.Context, cancelNode context.CancelCauseFunc, signals <-chan os.Signal, file string,
) {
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
		if err := process.CheckReloadable(ctx, n.Env.Config, file); err != nil {
			n.Env.Log.Error("could not reload the configuration: the node keeps the current one", "error", err)
			first = nil
		}
	}
	if first == syscall.SIGHUP {
		n.http.Suspend(ctx)
	}
	if first == syscall.SIGINT && n.Env.Management.IsActive() {
		n.systemd.Stopping("shutting down; a primary switches over first")
		h := n.newHandover()
		if n.pg != nil {
			go n.extendStopTimeout(h.ReadProgress)
		}
		// A suspended primary answers nothing, and needs the rest of its lease for a clean shutdown.
		hctx, cancel := poll.While(ctx, func() bool { return n.pg == nil || !n.agent.IsSuspended() })
		go func() {
			select {
			case <-signals:
				cancel()
			case <-hctx.Done():
			}
		}()
		h.Run(hctx)
		cancel()
	}
	cancelNode(signalError{first})
}

func (n *node) newHandover() *handover.Handover {
	h := &handover.Handover{
		Env: n.Env, PG: n.pg, AnnounceLeaving: n.member.AnnounceLeaving, RefuseReaders: n.member.RefuseReaders,
	}
	if n.proxy != nil {
		h.Proxy = n.proxy
	}
	return h
}

// extendStopTimeout logs the progress of the node's stop, and keeps systemd from killing the node meanwhile. It never
// returns.
func (n *node) extendStopTimeout(readProgress func() handover.Progress) {
	var last handover.Progress
	for range time.Tick(5 * time.Second) {
		if now := readProgress(); now != last {
			status := "shutting down; the switchover is being prepared"
			if now.Checkpoint != last.Checkpoint { // Written is 0 once the checkpoint has ended.
				written := max(last.Checkpoint.Written, now.Checkpoint.Written)
				status = "shutting down; a checkpoint has written " + progress.Size(written)
			}
			n.systemd.ExtendTimeout(status)
			n.Env.Log.Info("the node is stopping", "status", status)
			last = now
		}
	}
}

// signalError is the cause with which a signal cancels the node's context.
type signalError struct{ os.Signal }

func (s signalError) Error() string { return fmt.Sprintf("signal %s", s.Signal) }
