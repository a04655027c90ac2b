package access

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/transport/pki"
)

func tokenVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "token", Usage: "list, make and revoke join tokens", Category: "Change",
		Description: "A token lets hosts join until it expires, is used up or is revoked.\nExample:\n   matriarch token create --ttl 2h --uses 3",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "show the tokens",
				Description: "Shows each token's remaining time and uses; secrets are not kept anywhere.\nExample:\n   matriarch token list",
				Action:      func(c *cli.Context) error { return tokenList(c.Context, f) },
				Flags:       []cli.Flag{cmdutil.GridFlag(tokenHeader)},
			},
			{
				Name: "create", Usage: "make a token and print the whole join line",
				Description: "Prints one line for the other hosts. It is shown once: the cluster keeps only a hash.\nExample:\n   matriarch token create --ttl 24h --uses 20",
				Flags: []cli.Flag{
					&cli.DurationFlag{Name: "ttl", Usage: "how long the token is valid", Value: 24 * time.Hour},
					&cli.IntFlag{Name: "uses", Usage: "how many hosts may join by it", Value: 20},
				},
				Action: func(c *cli.Context) error { return tokenCreate(c, f) },
			},
			{
				Name: "revoke", Usage: "revoke a token", ArgsUsage: "ID",
				Description: "Hosts that have joined by it stay.\nExample:\n   matriarch token revoke a1b2c3d4",
				Action:      func(c *cli.Context) error { return tokenRevoke(c, f) },
			},
		},
	}
}

// tokenView is a token as list shows it.
type tokenView struct {
	ID      string    `json:"id"`
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses_left"`
	Made    time.Time `json:"made"`
	State   string    `json:"state"` // good, expired, used up
}

var tokenHeader = []string{"ID", "State", "Uses left", "Expires", "Made"}

func tokenList(ctx context.Context, f *cmdutil.Factory) error {
	cl, err := f.Client()
	if err != nil {
		return err
	}
	st, err := cl.Status(ctx)
	if err != nil {
		return err
	}
	out := []tokenView{}
	for _, id := range slices.Sorted(maps.Keys(st.State.Tokens)) {
		out = append(out, viewToken(st.State.Tokens[id], f.Now()))
	}
	return f.Print(out, func(w io.Writer) {
		rows := make([][]string, 0, len(out))
		for _, t := range out {
			rows = append(rows, []string{t.ID, t.State, strconv.Itoa(t.Uses), render.Time(t.Expires), render.Time(t.Made)})
		}
		render.Grid(w, "", tokenHeader, rows, -1, "Uses left")
	})
}

func viewToken(t fsm.Token, now time.Time) tokenView {
	v := tokenView{ID: t.ID, Expires: t.Expires, Uses: t.Uses, Made: t.Made, State: "good"}
	switch {
	case t.Uses <= 0:
		v.State = "used up"
	case !t.Expires.IsZero() && !now.Before(t.Expires):
		v.State = "expired"
	}
	return v
}

// tokenMade is a new token; Token is the secret and shown this once.
type tokenMade struct {
	ID      string    `json:"id"`
	Token   string    `json:"token"`
	Join    string    `json:"join"` // the whole line
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses"`
}

func tokenCreate(c *cli.Context, f *cmdutil.Factory) error {
	ttl, uses := c.Duration("ttl"), c.Int("uses")
	if ttl < time.Minute || ttl > 365*24*time.Hour || uses < 1 || uses > 10000 {
		return cmdutil.Usagef("ttl %s and uses %d: from 1m to a year, from 1 to 10000", ttl, uses)
	}
	cl, err := f.Client()
	if err != nil {
		return err
	}
	now := f.Now().UTC().Truncate(time.Second)
	t, addr, err := newToken(c.Context, f, cl, now.Add(ttl))
	if err != nil {
		return err
	}
	text, err := t.Encode()
	if err != nil {
		return err
	}
	put := fsm.TokenPut{Token: fsm.Token{ID: t.ID, Hash: pki.HashSecret(t.Secret), Expires: now.Add(ttl), Uses: uses, Made: now}}
	if err := f.Submit(c.Context, cl, put); err != nil {
		return err
	}
	made := tokenMade{ID: t.ID, Token: text, Join: cmdutil.TokenCommandLine("join", addr, text), Expires: now.Add(ttl), Uses: uses}
	return f.Print(made, func(w io.Writer) {
		fmt.Fprintf(w, "%s\n\nRun this on the new host, with --name and --group. Good until %s for %d hosts; revoke it with: matriarch token revoke %s\n", made.Join,
			render.Time(made.Expires), uses, made.ID)
	})
}

func tokenRevoke(c *cli.Context, f *cmdutil.Factory) error {
	args := c.Args().Slice()
	cl, err := f.Client()
	if err != nil {
		return err
	}
	return f.Apply(c.Context, cl, fsm.TokenDrop{ID: args[0]}, "token %s is revoked", args[0])
}
