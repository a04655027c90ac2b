package access

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/transport"
)

func caCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "ca", Usage: "replace the cluster's certificate authority (CA)",
		Description: "Every database node has the CA's private key. If the key may have leaked, follow " +
			"docs/reference/secrets.md#when-a-secret-leaks.\n" +
			"Example:\n   matriarch ca rotate --keep-users",
		Subcommands: []*cli.Command{{
			Name: "rotate", Usage: "replace the CA without downtime, and revoke users and tokens",
			Description: "Lists everything that grants access or runs code, revokes all tokens, and removes all " +
				"users except the caller.\n" +
				"Then all nodes trust a new CA, switch to its certificates, and stop trusting the old CA.\n" +
				"If the command is interrupted, run it again on any database node: it finishes the interrupted " +
				"rotation, and then performs a new one.\n" +
				"Example:\n   matriarch ca rotate --dry-run\n   matriarch ca rotate --keep-users",
			Flags: []cli.Flag{
				cmdutil.BoolFlag("dry-run", "list everything that grants access or runs code, and change nothing"),
				cmdutil.BoolFlag("keep-users", "keep all users, for a routine rotation"),
				cmdutil.BoolFlag("force", "continue although a node is down; that node must join again"),
				cmdutil.BoolFlag("abandon",
					"abandon an unfinished rotation, if no node uses certificates "+
						"of the new CA yet; no other operator may be running it"),
			},
			Action: f.Action(runCARotate),
		}},
	}
}

func runCARotate(c *cli.Context, f *cmdutil.Factory) error {
	if c.Bool("force") && c.Bool("abandon") {
		return cmdutil.Usagef("--abandon cannot be used with --force, because all nodes must answer to abandon " +
			"a rotation")
	}
	r, closeClient := f.NewRunner(nil), func() {}
	defer func() { closeClient() }()
	o := credentials.CARotationOptions{Force: c.Bool("force"), KeepUsers: c.Bool("keep-users")}
	o.OnRemoveUser = func(u fsm.User) {
		fmt.Fprintf(f.Err, "removing user %s; if this user and role are legitimate, add the user again after "+
			"the rotation:\n    %s\n",
			ops.EscapeUnprintable(u.Name), ops.UserAddCommand(u, f.Now()))
	}
	o.Reconnect = func() error { // Each call reads this host's present certificate and CAs.
		target, err := f.Target()
		if err != nil {
			return err
		}
		if target.User != nil {
			key, err := transport.LoadUserKey([]byte(target.User.Key))
			if err != nil {
				return message.Errorf("could not load the key of context %s: %w:\nHINT: log in again",
					target.User.Name, err)
			}
			o.CallerKey = key.Hash()
		}
		cl, err := f.Open(target)
		if err == nil {
			closeClient()
			r.Client, closeClient = cl, cl.Close
		}
		return err
	}
	if err := o.Reconnect(); err != nil {
		return err
	}
	if f.DryRun && !c.Bool("abandon") {
		return f.WrapOpsError(dryRunRotation(c.Context, f, r, o))
	}
	rotation, err := credentials.PlanCARotation(c.Context, r, o)
	switch {
	case err != nil:
	case c.Bool("abandon"):
		err = abandonRotation(c.Context, f, rotation)
	default:
		err = rotateCA(c.Context, f, r, rotation)
	}
	return f.WrapOpsError(err)
}

// dryRunRotation implements "ca rotate --dry-run". It prints everything that grants access to the cluster, and then
// returns an error if the CA could not be replaced. The list comes first, because an operator who investigates a stolen
// key needs it even while a node is down.
func dryRunRotation(ctx context.Context, f *cmdutil.Factory, r *ops.Runner, o credentials.CARotationOptions) error {
	s, err := credentials.ReadNewestState(ctx, r.Client)
	if err != nil {
		return err
	}
	items := ops.ListAccess(s)
	if err := f.Print(items, func(w tty.Stream) { printAccess(w, items) }); err != nil {
		return err
	}
	rotation, err := credentials.CheckCARotation(ctx, r, s, o)
	if err != nil {
		return err
	}
	r.Notifyf("Dry run: nothing was changed. Without --dry-run:\n%s", describeRotation(rotation))
	return nil
}

func describeRotation(rotation *credentials.CARotation) string {
	s := rotation.State
	text := fmt.Sprintf("The CA of cluster %s is replaced on all nodes, and all tokens are revoked.", s.Cluster.ID)
	if users := len(slices.DeleteFunc(slices.Collect(maps.Values(s.Users)), rotation.KeepsUser)); users > 0 {
		text += fmt.Sprintf(" Matriarch's users are removed (%d), but not PostgreSQL's roles; if no secret has "+
			"leaked, keep them with --keep-users.", users)
	}
	if s.Cluster.Settings.CitusPoolPort != 0 {
		text += " You must RELOAD the connection pool on every node after each of the three steps; the command " +
			"says when, and waits before a step that would break a pool."
	}
	return text
}

// rotateCA lists everything that grants access to the cluster, and describes the CA rotation. After the operator's
// confirmation, it runs the rotation.
func rotateCA(ctx context.Context, f *cmdutil.Factory, r *ops.Runner, rotation *credentials.CARotation) error {
	if rotation.Missing != nil {
		r.Notify(fmt.Sprintf("These nodes did not answer, so they keep the old CA and will be locked out: %v. If "+
			"the CA's key was stolen, the attacker can still control them: remove them instead of joining them "+
			"again.", rotation.Missing))
	}
	unfinished, _, err := rotation.FindUnfinished()
	if err != nil {
		return err
	}
	s := rotation.State
	printAccess(f.Err, ops.ListAccess(s))
	if unfinished != "" {
		r.Notify("An unfinished rotation to the CA " + unfinished + " was found. It is finished first, and that CA " +
			"is then replaced too. If no operator started it, an attacker did: see " +
			"docs/reference/secrets.md#when-a-secret-leaks.")
	}
	question := describeRotation(rotation)
	if err := r.Confirm(question + " The other listed items stay: do not continue if you do not recognize " +
		"one."); err != nil {
		return err
	}
	fingerprint, err := rotation.Run(f.CancelOnInterrupt(ctx))
	if err != nil {
		return err
	}
	r.Notify("A running gateway follows the rotation. Before the next start of each gateway that has --ca, " +
		"copy pg/tls/ca.crt from a node again, or change its fingerprint to: --ca " + fingerprint)
	return f.Done("the CA was replaced; the new fingerprint is %s", fingerprint)
}

func abandonRotation(ctx context.Context, f *cmdutil.Factory, rotation *credentials.CARotation) error {
	switch wasUnfinished, err := rotation.Abandon(ctx); {
	case err != nil:
		return err
	case wasUnfinished:
		return f.Done("the CA rotation is abandoned")
	}
	return f.Done("no CA rotation is in progress")
}

// printAccess writes each item that grants access, followed by the command that removes the item. It neither wraps nor
// shortens lines, because the operator must review the whole value and be able to copy the command.
func printAccess(w io.Writer, items []ops.AccessItem) {
	fmt.Fprintln(w, "These items grant access or run code. The command below each item removes it.")
	for _, item := range items {
		fmt.Fprintf(w, "%s\n    %s\n", item, item.Removal)
	}
}
