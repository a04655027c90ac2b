package access

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func userCommand(f *cmdutil.Factory) *cli.Command {
	role := &cli.StringFlag{
		Name: "role", Usage: "the user's `ROLE`: viewer, operator or admin", Required: true,
	}
	return &cli.Command{
		Name: "user", Usage: "manage remote access for users and programs",
		Description: "Each user has a private key, which gives no access to PostgreSQL or to the connections " +
			"between nodes. The roles are:\n" +
			"   viewer    reads the status, and the values of allow-listed parameters\n" +
			"   operator  also switches over, fails over, restarts, clones, and sets allow-listed parameters\n" +
			"   admin     has the same rights as root on a node\n" +
			"Example:\n   matriarch user add anna --role operator",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add a user, and print the login command", ArgsUsage: "NAME",
				Description: "Run the printed command on the user's machine. It works once, within an hour. For an " +
					"existing user, the login replaces the old key.\n" +
					"Example:\n   matriarch user add anna --role operator --for 90d",
				Flags: []cli.Flag{
					role, cmdutil.StringFlag("for",
						"the access expires after this `TIME`, such as 90d, 12h or never; by default, an existing "+
							"user's expiry is unchanged, and a new user never expires"),
				},
				Action: f.Action(addUser),
			},
			{
				Name: "list", Usage: "list the users", Description: "Example:\n   matriarch user list",
				Action: f.ClusterAction(listUsers), Flags: []cli.Flag{cmdutil.GridFlag(userHeader)},
			},
			{
				Name: "set-role", Usage: "change a user's role", ArgsUsage: "NAME ROLE",
				Description: "The new role applies from the user's next request.\n" +
					"Example:\n   matriarch user set-role anna viewer",
				Action: f.ClusterAction(setUserRole),
			},
			{
				Name: "remove", Usage: "revoke a user's access", ArgsUsage: "NAME",
				Description: "Takes effect immediately, and aborts the user's running operations where possible. " +
					"An admin may have copied the CA's key: see 'matriarch ca rotate'.\n" +
					"Example:\n   matriarch user remove anna",
				Action: f.Action(removeUser),
			},
		},
	}
}

// noExpiry is the value of --for that gives a user access without a time limit.
const noExpiry = "never"

// addedUser is the result of 'user add'. Token contains the secret, which is shown only once.
type addedUser struct {
	User    string    `json:"user"`
	Role    fsm.Role  `json:"role"`
	Token   string    `json:"token"`
	Login   string    `json:"login"` // the command for the user's machine
	Expires time.Time `json:"expires"`
}

// addUser implements "user add", which adds a user or issues a new login token for an existing user. An existing user's
// expiry time changes only if the flag --for gives a new lifetime.
func addUser(c *cli.Context, f *cmdutil.Factory) error {
	u, lifetime := fsm.User{Name: c.Args().First(), Role: fsm.Role(c.String("role"))}, c.String("for")
	var lifetimeErr error
	if lifetime != "" && lifetime != noExpiry {
		d, err := fsm.ParseDuration(lifetime)
		if err != nil || d < time.Minute {
			lifetimeErr = cmdutil.Usagef("--for: %q is not a duration of at least 1m:"+
				"\nHINT: use, for example, 90d or 12h", lifetime)
		}
		u.Expires = f.Now().UTC().Truncate(time.Second).Add(d)
	}
	o := credentials.UserOptions{User: u, KeepExpiry: lifetime == ""}
	if err := errlist.Join(lifetimeErr, o.Validate()); err != nil {
		return f.WrapOpsError(err)
	}
	st, err := f.NearestStatus(c.Context)
	if err != nil {
		return err
	}
	token, err := credentials.AddUser(c.Context, f.Ops, st, o)
	if ended, ok := errors.AsType[credentials.AccessEndedError](err); ok {
		return cmdutil.Usagef("the access of user %s expired at %s:"+
			"\nHINT: set a new lifetime with --for, such as 90d or %s", u.Name, render.Time(ended.At), noExpiry)
	} else if err != nil {
		return f.WrapOpsError(err)
	}
	made := addedUser{u.Name, u.Role, token.Text, token.CommandLine("login"), token.Record.Expires}
	return f.Print(made, func(w tty.Stream) {
		fmt.Fprintf(w, "%s\n\n"+
			"Run this on the machine of user %s to log in with role %s. The command works once, until %s.\n",
			made.Login, u.Name, u.Role, render.Time(made.Expires))
	})
}

type userView struct {
	Name    string    `json:"user"`
	Role    fsm.Role  `json:"role"`
	State   string    `json:"state"`
	Key     string    `json:"key,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
}

func newUserView(u fsm.User, now time.Time) userView {
	v := userView{Name: u.Name, Role: u.Role, Key: u.Key, Expires: u.Expires, State: "login pending"}
	switch {
	case !u.Expires.IsZero() && now.After(u.Expires):
		v.State = "expired"
	case u.Key != "":
		v.State = "logged in"
	case u.Token == nil || now.After(u.Token.Expires):
		v.State = "never logged in"
	}
	return v
}

var userHeader = []string{"User", "Role", "State", "Expires"}

func listUsers(_ *cli.Context, f *cmdutil.Factory, st view.Status) error {
	out := []userView{}
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(st.State.Users)) {
		u, until := newUserView(st.State.Users[name], f.Now()), noExpiry
		if !u.Expires.IsZero() {
			until = render.Time(u.Expires)
		}
		out = append(out, u)
		rows = append(rows, []string{u.Name, string(u.Role), u.State, until})
	}
	return f.PrintGrid(out, userHeader, rows)
}

func setUserRole(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	put, err := credentials.PlanRoleChange(f.Ops, st.State, c.Args().First(), fsm.Role(c.Args().Get(1)))
	if err != nil {
		return f.WrapOpsError(err)
	}
	return f.Apply(c.Context, put, "user %s now has role %s", put.User.Name, put.User.Role)
}

func removeUser(c *cli.Context, f *cmdutil.Factory) error {
	name := c.Args().First()
	if err := f.Connect(); err != nil { // Connect first, so that the prompt can name the login context.
		return err
	}
	drop := fsm.UserDrop{Name: name, By: cmdutil.Operator()}
	if err := f.ConfirmChange(c.Context, fmt.Sprintf("User %s loses access immediately.", name), drop); err != nil {
		return f.WrapOpsError(err)
	}
	return f.Apply(c.Context, drop, "user %s was removed", name)
}
