package access

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/transport/pki"
)

func userVerb(f *cmdutil.Factory) *cli.Command {
	role := &cli.StringFlag{Name: "role", Usage: "what the user may do: the `ROLE` viewer, operator or admin", Required: true}
	return &cli.Command{
		Name: "user", Usage: "manage remote access for users and programs", Category: "Change",
		Description: "Each has a key of its own, which gives no access to PostgreSQL or to the connections between nodes.\n" +
			"   viewer    reads the status, and the values of allow-listed parameters\n" +
			"   operator  also switches over, fails over, restarts, clones, and sets allow-listed parameters\n" +
			"   admin     everything that root on a node may\n" +
			"Example:\n   matriarch user add anna --role operator",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "print a login command for a user", ArgsUsage: "NAME",
				Description: "The line is for the user's machine, and good once, within an hour. For a user that is known, the new key takes the place of the old one.\n" +
					"Example:\n   matriarch user add anna --role operator --for 90d",
				Flags:  []cli.Flag{role, &cli.StringFlag{Name: "for", Usage: "end the access after this `TIME`, as 90d, 12h or never; without: as before, and never for a new user"}},
				Action: func(c *cli.Context) error { return userAdd(c, f) },
			},
			{Name: "list", Usage: "show the users", Description: "Example:\n   matriarch user list", Action: func(c *cli.Context) error { return userList(c.Context, f) }, Flags: []cli.Flag{cmdutil.GridFlag(userHeader)}},
			{
				Name: "set-role", Usage: "change what a user may do", ArgsUsage: "NAME ROLE", Description: "From the next call on.\nExample:\n   matriarch user set-role anna viewer",
				Action: func(c *cli.Context) error { return userSetRole(c, f) },
			},
			{
				Name: "remove", Usage: "revoke a user's access", ArgsUsage: "NAME",
				Description: "At once, and what the user has under way is given up where that is possible. An admin may have kept the CA's key: see 'matriarch ca rotate'.\nExample:\n   matriarch user remove anna",
				Flags:       []cli.Flag{cmdutil.YesFlag()},
				Action: func(c *cli.Context) error {
					args := c.Args().Slice()
					cl, err := f.Client()
					if err != nil {
						return err
					}
					if err := f.Confirm("yes", fmt.Sprintf("User %s loses the access at once.", args[0])); err != nil {
						return err
					}
					return f.Apply(c.Context, cl, fsm.UserDrop{Name: args[0], By: cmdutil.Operator()}, "user %s has no access any more", args[0])
				},
			},
		},
	}
}

// forEver is --for of an access that does not end.
const forEver = "never"

// loginLimit is how long a user's token is good.
const loginLimit = time.Hour

// userMade is a new token for a user; Token is the secret and shown this once.
type userMade struct {
	User    string    `json:"user"`
	Role    fsm.Role  `json:"role"`
	Token   string    `json:"token"`
	Login   string    `json:"login"` // the whole line
	Expires time.Time `json:"expires"`
}

func userAdd(c *cli.Context, f *cmdutil.Factory) error {
	args := c.Args().Slice()
	now := f.Now().UTC().Truncate(time.Second)
	u := fsm.User{Name: args[0], Role: fsm.Role(c.String("role"))}
	if text := c.String("for"); text != "" && text != forEver {
		last, err := days(text)
		if err != nil {
			return cmdutil.Usagef("--for: %v", err)
		}
		u.Expires = now.Add(last)
	}
	if !slices.Contains(fsm.Roles(), u.Role) {
		return cmdutil.Usagef("--role %q: use viewer, operator or admin", u.Role)
	}
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	if known := st.State.Users[u.Name]; c.String("for") == "" {
		if u.Expires = known.Expires; !u.Expires.IsZero() && !now.Before(u.Expires) {
			return cmdutil.Usagef("the access of %s ended at %s: say with --for how long the new one lasts, as 90d or %s", u.Name, render.Time(u.Expires), forEver)
		}
	}
	t, addr, err := newToken(c.Context, f, cl, now.Add(loginLimit))
	if err != nil {
		return err
	}
	text, err := t.Encode()
	if err != nil {
		return err
	}
	u.Token = &fsm.Token{ID: t.ID, Hash: pki.HashSecret(t.Secret), Expires: now.Add(loginLimit), Uses: 1, Made: now}
	if err := f.Submit(c.Context, cl, fsm.UserPut{User: u, By: cmdutil.Operator()}); err != nil {
		return err
	}
	made := userMade{User: u.Name, Role: u.Role, Token: text, Login: cmdutil.TokenCommandLine("login", addr, text), Expires: u.Token.Expires}
	return f.Print(made, func(w io.Writer) {
		fmt.Fprintf(w, "%s\n\nRun this on the machine of %s, who may then do what the role %s allows. Good once, until %s.\n", made.Login, u.Name, u.Role, render.Time(made.Expires))
	})
}

// days reads a time like 90d, or what Go reads.
func days(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if n, isDays := strings.CutSuffix(text, "d"); isDays {
		var count uint64
		count, err = strconv.ParseUint(n, 10, 16)
		d = time.Duration(count) * 24 * time.Hour
	}
	if err != nil || d < time.Minute {
		return 0, fmt.Errorf("%q is not a time of a minute or more: write 90d or 12h", text)
	}
	return d, nil
}

// newToken makes a token that leads to the node that answers.
func newToken(ctx context.Context, f *cmdutil.Factory, cl cmdutil.Client, expires time.Time) (t pki.Token, addr string, err error) {
	st, err := cl.Status(ctx)
	if err != nil {
		return t, "", err
	}
	n, _ := st.Me()
	k, err := admin.Keys.Send(ctx, cl, n, admin.KeysRequest{Do: admin.KeysShow})
	if err != nil {
		return t, "", fmt.Errorf("%s: learn the cluster's CA: %w", f.Command, err)
	}
	if k.Report.Next != "" || k.Report.Old != "" {
		fmt.Fprintln(f.Err, "The cluster's CA is being replaced ('matriarch ca rotate'): the end of that revokes this token.")
	}
	return pki.NewToken(st.State.Cluster.ID, k.Report.Signing, expires, n.Peer), n.Peer, nil
}

type userView struct {
	Name    string    `json:"user"`
	Role    fsm.Role  `json:"role"`
	State   string    `json:"state"`
	Key     string    `json:"key,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
}

func viewUser(u fsm.User, now time.Time) userView {
	v := userView{Name: u.Name, Role: u.Role, Key: u.Key, Expires: u.Expires, State: "may log in"}
	switch {
	case !u.Expires.IsZero() && now.After(u.Expires):
		v.State = "expired"
	case u.Key != "":
		v.State = "has a key"
	case u.Token == nil || now.After(u.Token.Expires):
		v.State = "has not logged in"
	}
	return v
}

var userHeader = []string{"User", "Role", "State", "Ends"}

func userList(ctx context.Context, f *cmdutil.Factory) error {
	_, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	out := []userView{}
	for _, name := range slices.Sorted(maps.Keys(st.State.Users)) {
		out = append(out, viewUser(st.State.Users[name], f.Now()))
	}
	return f.Print(out, func(w io.Writer) {
		rows := make([][]string, 0, len(out))
		for _, u := range out {
			until := "never"
			if !u.Expires.IsZero() {
				until = render.Time(u.Expires)
			}
			rows = append(rows, []string{u.Name, string(u.Role), u.State, until})
		}
		render.Grid(w, "", userHeader, rows, -1)
	})
}

func userSetRole(c *cli.Context, f *cmdutil.Factory) error {
	args := c.Args().Slice()
	cl, st, err := f.Cluster(c.Context)
	if err != nil {
		return err
	}
	u, known := st.State.Users[args[0]]
	if !known {
		return fmt.Errorf("set-role: there is no user %q: 'matriarch user list' shows them", args[0])
	}
	u.Role, u.Token = fsm.Role(args[1]), nil
	return f.Apply(c.Context, cl, fsm.UserPut{User: u, By: cmdutil.Operator()}, "user %s is %s", u.Name, u.Role)
}
