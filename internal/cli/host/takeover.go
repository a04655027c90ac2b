package host

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/takeover"
	"matriarch/internal/takeover/takeoverops"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func takeoverCommand(f *cmdutil.Factory) *cli.Command {
	timeout := cmdutil.DurationFlag("timeout", "give up if one step takes longer than `TIME`", 3*time.Minute)
	return &cli.Command{
		Name:  "takeover",
		Usage: "move a running Patroni cluster to Matriarch, or give it back",
		Description: "Run check and prepare on every host, and start matriarch there. Then run begin once, " +
			"and finish when a restart is convenient. Every step can be repeated.\n" +
			"Example: matriarch takeover check /etc/patroni/config.yml",
		Subcommands: []*cli.Command{
			takeoverCheckCommand(f), takeoverPrepareCommand(f),
			{
				Name:  "begin",
				Usage: "stop Patroni on all hosts, and manage the running servers",
				Description: "No server restarts, and sessions stay connected.\n" +
					"Example: matriarch takeover begin --dry-run",
				Flags: []cli.Flag{
					&cli.StringSliceFlag{Name: "clone", Usage: "replace the data of the standby `NODE`; repeatable"},
					&cli.StringSliceFlag{
						Name:  "allow-running",
						Usage: "confirm that `PROGRAM`, such as vip-manager, does not read Patroni's store; repeatable",
					},
					cmdutil.BoolFlag("no-majority", "accept fewer than three nodes, which cannot fail over"), timeout,
				},
				Action: f.ProcedureAction(beginTakeover),
			},
			{
				Name:  "finish",
				Usage: "restart the servers that Patroni started",
				Description: "Standbys restart first, and each primary keeps its role. Until then, fencing is " +
					"weaker.\nExample: matriarch takeover finish",
				Flags: []cli.Flag{timeout}, Action: f.ProcedureAction(finishTakeover),
			},
			{
				Name:  "undo",
				Usage: "give the running servers back to Patroni",
				Description: "Works in every stage, also after failovers. It needs Patroni's files and its store.\n" +
					"Example: matriarch takeover undo --dry-run",
				Flags: []cli.Flag{
					&cli.StringSliceFlag{
						Name: "fenced", Usage: "confirm that the host of the lost `NODE` is powered off",
					},
					cmdutil.BoolFlag("accept-data-loss",
						"replace a lost primary even if its standbys may miss commits"),
					timeout,
				},
				Action: f.ProcedureAction(undoTakeover),
			},
		},
	}
}

func readTakeoverOptions(c *cli.Context) takeoverops.Options {
	return takeoverops.Options{
		Timeout: c.Duration("timeout"), Clones: c.StringSlice("clone"), AllowNoMajority: c.Bool("no-majority"),
		Fenced: c.StringSlice("fenced"), AcceptDataLoss: c.Bool("accept-data-loss"),
		AllowedPrograms: c.StringSlice("allow-running"),
	}
}

// runInterruptibly runs a procedure that asks for confirmation, and returns errInterrupted if Ctrl-C or SIGTERM ends
// the procedure afterwards. Until the confirmation nothing has changed, so these signals simply end the process.
func runInterruptibly(
	ctx context.Context, f *cmdutil.Factory, errInterrupted error, run func(context.Context, *ops.Runner) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	runner := *f.Ops
	runner.Confirm = func(question string) error {
		err := f.Ops.Confirmf("%s", question)
		if err == nil {
			context.AfterFunc(f.CancelOnInterrupt(ctx), cancel)
		}
		return err
	}
	err := run(ctx, &runner)
	if err != nil && ctx.Err() != nil {
		return errInterrupted
	}
	return err
}

var (
	errBeginInterrupted = message.Errorf("interrupted, and automatic failover may be off:" +
		"\nHINT: repeat this command, or run 'matriarch takeover undo'")
	errUndoInterrupted = message.Errorf("interrupted, and automatic failover may be off:\nHINT: repeat this command")
)

func beginTakeover(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	err := runInterruptibly(c.Context, f, errBeginInterrupted, func(ctx context.Context, r *ops.Runner) error {
		return takeoverops.Begin(ctx, r, st, readTakeoverOptions(c))
	})
	if err != nil {
		return err
	}
	if st.State.Cluster.Takeover.Stage == fsm.TakeoverFinished {
		return f.Done("The takeover is already finished.")
	}
	return f.Done("Matriarch manages cluster %s;\nHINT: when a restart is convenient, run: matriarch takeover finish",
		st.State.Cluster.Takeover.Scope)
}

func finishTakeover(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	if err := takeoverops.Finish(c.Context, f.Ops, st, readTakeoverOptions(c)); err != nil {
		return err
	}
	return f.Done("The takeover is finished. Keep Patroni's files and its store for as long as you may want " +
		"to go back.")
}

func undoTakeover(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	var toRestart []string
	err := runInterruptibly(c.Context, f, errUndoInterrupted, func(ctx context.Context, r *ops.Runner) (err error) {
		toRestart, err = takeoverops.Undo(ctx, r, st, readTakeoverOptions(c))
		return err
	})
	if err != nil {
		return err
	}
	scope := st.State.Cluster.Takeover.Scope
	return f.Print(map[string][]string{"restart_with_patroni": append([]string{}, toRestart...)}, func(w tty.Stream) {
		w.Linef("Patroni manages cluster %s.", scope)
		if len(toRestart) > 0 {
			w.Linef("The servers that Matriarch started need its state directory until their next restart. Run " +
				"these commands in this order, each on its member's host and with the file there:")
		}
		for _, member := range toRestart { // Patroni's allowlist may refuse requests from other hosts.
			fmt.Fprintf(w, "  patronictl -c %s restart %s %s\n", findPatroniConfig(f), scope, member)
		}
		w.Linef("To remove Matriarch from the hosts, see 'matriarch runbook takeover'.")
	})
}

// findPatroniConfig returns the path of Patroni's configuration on this host as a shell word, or a placeholder.
func findPatroniConfig(f *cmdutil.Factory) string {
	if cfg, err := f.LoadConfig(); err == nil {
		if record, err := takeover.ReadRecord(cfg.StateDir); err == nil && record.CameFromPatroni() {
			return ops.JoinForShell([]string{record.Service.ConfigPath})
		}
	}
	return "FILE"
}
