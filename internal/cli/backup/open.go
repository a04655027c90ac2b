package backup

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"unicode"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/backup/pastcopy"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func openCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "open", Usage: "open a temporary restored copy on this host, for example to get rows back",
		Before: cmdutil.RefuseContext, Action: f.ProcedureAction(openPast),
		Description: "Restores the backups beside the running cluster, and prints how to connect to the copy. " +
			"Ctrl-C deletes the copy. The host needs disk space for all data.\n" +
			"Example:\n" +
			"   matriarch backup open --to '2026-03-01 11:42'",
		Flags: []cli.Flag{
			cmdutil.StringFlag("to", "the `TIME` of the copy, the name of a restore point, or latest (required)"),
			cmdutil.StringFlag("dir", "put the copy below `DIR` instead of the state directory"),
		},
	}
}

// parseOpenTarget returns the value for pastcopy.Copy.Target.
func parseOpenTarget(to string, st view.Status, f *cmdutil.Factory) (fsm.RestorePoint, error) {
	point, isPoint := st.State.PointNamed(to)
	switch {
	case isPoint:
		return point, nil
	case to == "":
		return point, cmdutil.Usagef("--to is required")
	case to == fsm.Latest:
		return fsm.RestorePoint{From: st.At, At: st.At}, nil
	case unicode.IsLetter(rune(to[0])):
		return point, message.Errorf("restore point %q does not exist:\nHINT: 'matriarch backup list' shows them", to)
	}
	at, err := ops.ParsePastTime(to, f.Now())
	return fsm.RestorePoint{From: at, At: at}, err
}

func openPast(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	target, targetErr := parseOpenTarget(c.String("to"), st, f)
	cfg, configErr := f.LoadConfig()
	parent, pathErr := filepath.Abs(cmp.Or(c.String("dir"), cfg.StateDir))
	if err := cmp.Or(targetErr, configErr, f.RefuseArbiter(cfg), requireBackupsOn(st.State), pathErr); err != nil {
		return err
	}
	ctx, isOpen := f.CancelOnInterrupt(c.Context), false
	cfg = serverconfig.WithRunningLocation(ctx, cfg)
	server, err := serverconfig.WithPasswords(cfg, statedir.NewPassword(), statedir.NewPassword())
	if err != nil {
		return err
	}
	past := pastcopy.Copy{
		Server: server, StateDir: cfg.StateDir, State: st.State, Client: f.Client, Parent: parent,
		Target: target, Progress: f.Err, Printf: tty.Of(f.Err).Linef,
	}
	err = past.Run(ctx, func(a pastcopy.Access) error {
		isOpen = true
		return f.Print(a, func(w tty.Stream) { describeAccess(w, a, f) })
	})
	if err == nil && isOpen {
		tty.Of(f.Err).Linef("the copy was deleted")
	} else if err == nil {
		err = errors.New("canceled; the unfinished copy was deleted")
	}
	return err
}

func describeAccess(w tty.Stream, a pastcopy.Access, f *cmdutil.Factory) {
	if !a.LastCommit.IsZero() {
		w.Linef("The last commit in the copy is from %s.", view.ExactTime(a.LastCommit, f.Now().Location()))
	}
	if a.GroupsMayDiffer {
		w.Linef("The groups may differ by distributed transactions that were committing at that time.")
	}
	if len(a.ForeignServers) > 0 {
		w.Linef("These foreign servers still lead out of the copy: %s.", strings.Join(a.ForeignServers, ", "))
	}
	w.Linef("The copy is open and read-only. Ctrl-C deletes it. Connect as root with:")
	fmt.Fprintf(w, "  psql -h %s -p %d -U %s DATABASE\n", a.Host, a.Port, a.User)
}
