package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/tty"
	"matriarch/transport/pki"
)

func (p *program) tokenVerb() *cli.Command {
	return &cli.Command{
		Name: "token", Usage: "list, make and revoke join tokens", Category: "Change",
		Description: "A token lets hosts join until it expires, is used up or is revoked.\nExample:\n   matriarch token create --ttl 2h --uses 3",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "show the tokens",
				Description: "Shows each token's remaining time and uses; secrets are not kept anywhere.\nExample:\n   matriarch token list",
				Action:      p.tokenList,
				Flags:       []cli.Flag{gridFlag(tokenHeader)},
			},
			{
				Name: "create", Usage: "make a token and print the whole join line",
				Description: "Prints one line for the other hosts. It is shown once: the cluster keeps only a hash.\nExample:\n   matriarch token create --ttl 24h --uses 20",
				Flags: []cli.Flag{
					&cli.DurationFlag{Name: "ttl", Usage: "how long the token is valid", Value: 24 * time.Hour},
					&cli.IntFlag{Name: "uses", Usage: "how many hosts may join by it", Value: 20},
				},
				Action: p.tokenCreate,
			},
			{
				Name: "revoke", Usage: "revoke a token", ArgsUsage: "ID",
				Description: "Hosts that have joined by it stay.\nExample:\n   matriarch token revoke a1b2c3d4",
				Action:      p.tokenRevoke,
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

func (p *program) tokenList(c *cli.Context) error {
	if _, err := arguments(c); err != nil {
		return err
	}
	return p.on(c, func(cl cluster) error {
		st, err := cl.Status(c.Context)
		if err != nil {
			return err
		}
		out := []tokenView{}
		for _, id := range slices.Sorted(maps.Keys(st.State.Tokens)) {
			out = append(out, viewToken(st.State.Tokens[id], p.now()))
		}
		return emit(c, out, func(w io.Writer) {
			rows := make([][]string, 0, len(out))
			for _, t := range out {
				rows = append(rows, []string{t.ID, t.State, strconv.Itoa(t.Uses), stamp(t.Expires), stamp(t.Made)})
			}
			grid(w, "", tokenHeader, rows, -1, "Uses left")
		})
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

func (p *program) tokenCreate(c *cli.Context) error {
	if _, err := arguments(c); err != nil {
		return err
	}
	ttl, uses := c.Duration("ttl"), c.Int("uses")
	if ttl < time.Minute || ttl > 365*24*time.Hour || uses < 1 || uses > 10000 {
		return usagef(c, "ttl %s and uses %d: from 1m to a year, from 1 to 10000", ttl, uses)
	}
	cl, err := p.connect(c)
	if err != nil {
		return err
	}
	defer cl.Close()
	now := p.now().UTC().Truncate(time.Second)
	t, addr, err := newToken(c, cl, now.Add(ttl))
	if err != nil {
		return err
	}
	text, err := t.Encode()
	if err != nil {
		return err
	}
	put := fsm.TokenPut{Token: fsm.Token{ID: t.ID, Hash: pki.HashSecret(t.Secret), Expires: now.Add(ttl), Uses: uses, Made: now}}
	if err := submit(c, cl, put); err != nil {
		return err
	}
	made := tokenMade{ID: t.ID, Token: text, Join: withToken("join", addr, text), Expires: now.Add(ttl), Uses: uses}
	return emit(c, made, func(w io.Writer) {
		fmt.Fprintf(w, "%s\n\nRun this on the new host, with --name and --group. Good until %s for %d hosts; revoke it with: matriarch token revoke %s\n", made.Join,
			stamp(made.Expires), uses, made.ID)
	})
}

func (p *program) tokenRevoke(c *cli.Context) error {
	args, err := arguments(c, "ID")
	if err != nil {
		return err
	}
	return p.on(c, func(cl cluster) error {
		return carryOut(c, cl, fsm.TokenDrop{ID: args[0]}, "token %s is revoked", args[0])
	})
}

// quiet is how long an operator is left without a word.
const quiet = 2 * time.Second

// submit turns a refusal into an error.
func submit(c *cli.Context, cl cluster, r fsm.Command) error {
	var res fsm.Result
	answer := make(chan error, 1)
	go func() {
		var err error
		res, err = cl.Submit(c.Context, r)
		answer <- err
	}()
	var err error
	select {
	case err = <-answer:
	case <-time.After(quiet):
		fmt.Fprintf(c.App.ErrWriter, "%s: no answer from a Raft leader yet, and changes need one: 'matriarch list' shows which nodes are silent\n", c.Command.Name)
		err = <-answer
	}
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", c.Command.Name, err)
	case !res.OK:
		return &refusalError{Result: res, command: c.Command.Name}
	}
	return nil
}

// refusalError reports that the state machine refused the proposal of a command.
type refusalError struct {
	fsm.Result
	command string
}

// Error implements error.
func (e *refusalError) Error() string { return fmt.Sprintf("%s refused: %s", e.command, e.Reason) }

// carryOut submits a request and says what was done.
func carryOut(c *cli.Context, cl cluster, r fsm.Command, format string, args ...any) error {
	if err := submit(c, cl, r); err != nil {
		return err
	}
	return done(c, format, args...)
}

// done says what was done.
func done(c *cli.Context, format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	return emit(c, map[string]string{"done": text}, func(w io.Writer) { tty.Of(w).Linef("%s", text) })
}

// withToken is the line for another host. Shells take the brackets of an IPv6 address for a pattern.
func withToken(verb, addr, token string) string {
	if strings.HasPrefix(addr, "[") {
		addr = "'" + addr + "'"
	}
	return fmt.Sprintf("matriarch %s %s --token %s", verb, addr, token)
}
