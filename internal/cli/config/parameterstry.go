package config

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
)

func tryVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "try", Usage: "try PostgreSQL's parameters on one standby for a while",
		Description: "The standby restarts if a value needs it, and again when the time is over. Until then it takes over only after the others. 'config set' keeps a value permanently.\nExample:\n" +
			"   matriarch config try -p shared_buffers=8GB --node work1-2 --for 2h\n   matriarch config try --end --node work1-2",
		Flags: []cli.Flag{
			parameterFlag(),
			&cli.StringFlag{Name: "node", Usage: "the standby's `NODE`", Required: true},
			&cli.DurationFlag{Name: "for", Usage: "for this `TIME`", Value: 2 * time.Hour},
			&cli.BoolFlag{Name: "end", Usage: "end the trial now"},
			&cli.DurationFlag{Name: "wait", Usage: "`TIME` that the restart may take", Value: 3 * time.Minute},
			cmdutil.YesFlag(),
		},
		Action: func(c *cli.Context) error { return configTry(c, f) },
	}
}

func configTry(c *cli.Context, f *cmdutil.Factory) error {
	set, err := assignments(c)
	switch {
	case err != nil:
		return err
	case c.Bool("end") == (len(set) > 0):
		return cmdutil.Usagef("write -p NAME=VALUE, or --end")
	case c.Duration("for") <= 0:
		return cmdutil.Usagef("--for %s must be positive", c.Duration("for"))
	}
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	n, err := cmdutil.FindNode(st.State, c.String("node"))
	if err != nil {
		return err
	}
	scope := fsm.OnTrial(n.ID)
	if c.Bool("end") {
		return changeParameters(c, f, cl, st, scope, how{}, func(fsm.Parameters) (fsm.Parameters, error) { return fsm.Parameters{}, nil })
	}
	if st.State.Groups[n.Group].Lease.Holder == n.ID {
		return fmt.Errorf("config try: %s is the primary of group %d: name one of its standbys", n.Name, n.Group)
	}
	next := merged(st.State.Cluster.Tuning.Scopes[scope], set)
	if len(next.Values) == 0 {
		return cmdutil.Usagef("no value is left to try: --end ends the trial")
	}
	next.Until = st.At.Add(c.Duration("for")).UTC().Truncate(time.Second) // the leader's clock
	v, err := judge(c, f, cl, st, scope, next, how{})
	if err != nil {
		return err
	}
	if len(v.Silent) > 0 {
		return fmt.Errorf("config try: %s does not answer: nothing was changed", n.Name)
	}
	restarts := slices.ContainsFunc(v.Changes, judgedGroup.restarts)
	if restarts {
		if err := f.Confirm("yes", fmt.Sprintf("PostgreSQL restarts on %s now, and when the trial is over.", n.Name)); err != nil {
			return err
		}
	}
	err = changeParameters(c, f, cl, st, scope, how{}, func(fsm.Parameters) (fsm.Parameters, error) { return next, nil })
	if err != nil || !restarts {
		return err
	}
	if err := cmdutil.RestartStandby(c, f, cl, n); err != nil {
		return errors.Join(err, endTrial(c.Context, cl, scope))
	}
	return nil
}

// endTrial takes back what the server does not run with.
func endTrial(ctx context.Context, cl cmdutil.Client, scope fsm.Scope) error {
	st, err := cl.Cluster(ctx)
	if err != nil {
		return err
	}
	res, err := cl.Submit(ctx, fsm.ParametersPut{Scope: scope, Base: st.State.Cluster.Tuning.Revision, By: cmdutil.Operator()})
	if err == nil && !res.OK {
		err = errors.New(res.Reason)
	}
	if err != nil {
		return fmt.Errorf("end the trial: %w", err)
	}
	return errors.New("the trial has ended")
}
