package inspect

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/util/tty"
)

func logsCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "logs", Usage: "show or follow the log of a node's agent or PostgreSQL", ArgsUsage: "[NODE]",
		Description: "Without NODE, it reads this host's files, even if the agent is stopped.\n" +
			"Requires the admin role, because logs can contain statements and passwords.\n" +
			"Example:\n   matriarch logs\n   matriarch logs --source postgresql --follow db2",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "source", Usage: "`PROGRAM` whose log is shown: agent or postgresql", Value: "agent"},
			&cli.IntFlag{Name: "lines", Aliases: []string{"n"}, Usage: "show the last `N` lines", Value: 100},
			&cli.BoolFlag{Name: "follow", Aliases: []string{"f"}, Usage: "keep showing new lines until interrupted"},
		},
		Action: f.Action(showLog),
	}
}

func showLog(c *cli.Context, f *cmdutil.Factory) error {
	request := logs.Request{Source: logs.Source(c.String("source")), Lines: c.Int("lines")}
	if err := request.Validate(); err != nil {
		return cmdutil.Usagef("%v", err)
	}
	read, err := chooseLogReader(c.Context, f, c.Args().First())
	if err != nil {
		return err
	}
	first, err := read(c.Context, request)
	if err != nil {
		return err
	}
	if first.IsTruncated {
		f.Note("earlier lines are omitted, because they exceed the size limit")
	}
	printExcerpt := func(e logs.Excerpt) error {
		text := strings.ToValidUTF8(string(e.Text), "?") // Some terminals take invalid bytes for control characters.
		return f.Print(map[string]string{"text": text}, func(w tty.Stream) { fmt.Fprint(w, text) })
	}
	if err := printExcerpt(first); err != nil || !c.Bool("follow") {
		return err
	}
	follower := logs.Follower{
		Read: read, Print: printExcerpt, Interval: time.Second,
		OnFailure: func(err error) { f.Note(fmt.Sprintf("%v; retrying", err)) },
	}
	return follower.FollowLog(c.Context, request.Source, first.Next)
}

type logReader func(context.Context, logs.Request) (logs.Excerpt, error)

// chooseLogReader returns a function that reads the logs of the named node. An empty name means this host's node.
func chooseLogReader(ctx context.Context, f *cmdutil.Factory, name string) (logReader, error) {
	target, err := f.Target()
	switch {
	case err != nil:
		return nil, err
	case target.User == nil && (name == "" || name == target.Node.Node.Name):
		return func(_ context.Context, r logs.Request) (logs.Excerpt, error) {
			return logs.ReadExcerpt(target.Node, r)
		}, nil
	case name == "":
		return nil, cmdutil.Usagef("NODE is missing:\nHINT: 'matriarch list' shows the nodes")
	}
	st, err := f.NearestStatus(ctx)
	if err != nil {
		return nil, err
	}
	n, err := cmdutil.FindNode(st.State, name)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, r logs.Request) (logs.Excerpt, error) {
		e, err := logs.Fetch.Send(ctx, f.Client, n, r)
		if err != nil && r.After != nil {
			// A status request finds another node to relay a user's calls, and ends the command of a removed user.
			_, _ = f.Client.Cluster(ctx)
		}
		return e, err
	}, nil
}
