package access

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func tokenCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "token", Usage: "list, create and revoke join tokens",
		Description: "New hosts need a join token to join the cluster. A token is valid until it expires, is used " +
			"up or is revoked.\n" +
			"Example:\n   matriarch token create --ttl 2h --uses 3",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the join tokens",
				Description: "Shows each token's expiry and remaining uses. The secret itself is not stored, and " +
					"cannot be shown.\n" +
					"Example:\n   matriarch token list",
				Action: f.Action(listTokens),
				Flags:  []cli.Flag{cmdutil.GridFlag(tokenHeader)},
			},
			{
				Name: "create", Usage: "create a join token, and print the join command",
				Description: "Prints the command to run on new hosts. The token is shown only once, because the " +
					"cluster stores only its hash.\n" +
					"Example:\n   matriarch token create --ttl 24h --uses 20",
				Flags: []cli.Flag{
					cmdutil.DurationFlag("ttl", "the token expires after this `TIME`", time.Hour),
					&cli.IntFlag{Name: "uses", Usage: "number of hosts that can join with the token", Value: 20},
				},
				Action: f.Action(createToken),
			},
			{
				Name: "revoke", Usage: "revoke a join token", ArgsUsage: "ID",
				Description: "Nodes that have already joined with the token are not affected.\n" +
					"Example:\n   matriarch token revoke a1b2c3d4",
				Action: func(c *cli.Context) error {
					id := c.Args().First()
					effect := "Join token " + id + " is revoked. Nodes that have joined with it are not affected."
					if err := f.StopIfDryRun(c.Context, effect, fsm.TokenDrop{ID: id}); err != nil {
						return f.WrapOpsError(err)
					}
					return f.Apply(c.Context, fsm.TokenDrop{ID: id}, "token %s is revoked", id)
				},
			},
		},
	}
}

// tokenView is a row of 'token list'.
type tokenView struct {
	ID      string    `json:"id"`
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses_left"`
	Created time.Time `json:"created"`
	State   string    `json:"state"` // valid, expired, used up
}

var tokenHeader = []string{"ID", "State", "Uses left", "Expires", "Created"}

func listTokens(c *cli.Context, f *cmdutil.Factory) error {
	st, err := f.NearestStatus(c.Context)
	if err != nil {
		return err
	}
	out := []tokenView{}
	var rows [][]string
	for _, id := range slices.Sorted(maps.Keys(st.State.Tokens)) {
		t := newTokenView(st.State.Tokens[id], f.Now())
		out = append(out, t)
		rows = append(rows, []string{
			t.ID, t.State, strconv.Itoa(t.Uses), render.Time(t.Expires), render.Time(t.Created),
		})
	}
	return f.PrintGrid(out, tokenHeader, rows, "Uses left")
}

func newTokenView(t fsm.Token, now time.Time) tokenView {
	v := tokenView{ID: t.ID, Expires: t.Expires, Uses: t.Uses, Created: t.Created, State: "valid"}
	switch {
	case t.Uses <= 0:
		v.State = "used up"
	case !t.Expires.IsZero() && !now.Before(t.Expires):
		v.State = "expired"
	}
	return v
}

// createdToken is the result of 'token create'. Token contains the secret, which is shown only once.
type createdToken struct {
	ID      string    `json:"id"`
	Token   string    `json:"token"`
	Join    string    `json:"join"` // the command for the new host
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses"`
}

func createToken(c *cli.Context, f *cmdutil.Factory) error {
	uses := c.Int("uses")
	o := credentials.TokenOptions{TTL: c.Duration("ttl"), Uses: uses}
	if err := o.Validate(); err != nil {
		return f.WrapOpsError(err)
	}
	st, err := f.NearestStatus(c.Context)
	if err != nil {
		return err
	}
	token, err := credentials.CreateJoinToken(c.Context, f.Ops, st, o)
	if err != nil {
		return f.WrapOpsError(err)
	}
	made := createdToken{token.Record.ID, token.Text, token.CommandLine("join"), token.Record.Expires, uses}
	return f.Print(made, func(w tty.Stream) {
		fmt.Fprintf(w, "%s\n\n"+
			"Run this on the new host, with %s. The token is valid until %s for %s; revoke it "+
			"with: matriarch token revoke %s\n",
			made.Join, cmdutil.JoinFlags(st.State.ShowsGroups()),
			render.Time(made.Expires), view.Pluralize(uses, "host", "hosts"), made.ID)
	})
}
