package access

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/transport"
)

func loginCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "login", Usage: "log in to a cluster from a machine that is not a node", ArgsUsage: "[ADDRESS]",
		Description: "Generates a private key, which never leaves this machine, and saves it in a login context. " +
			"Later commands use that context, unless another one is already in use. The token comes from " +
			"'matriarch user add' and works once.\n" +
			"--context sets the name of the new context; the default name is 'default'.\n" +
			"Example:\n   matriarch login 10.0.0.11:7400 --token mt1....\n" +
			"   matriarch --context prod login 10.0.0.11:7400 --token-file -",
		Flags:  cmdutil.TokenFlags("the `TOKEN` that 'matriarch user add' printed"),
		Action: f.Action(login),
	}
}

func login(c *cli.Context, f *cmdutil.Factory) error {
	token, err := cmdutil.ReadToken(c)
	addr := cmp.Or(c.Args().First(), token.Server)
	saved := &cmdutil.UserContext{Name: cmp.Or(f.ContextName, "default"), ClusterID: token.ClusterID}
	if !cmdutil.ValidContextName.MatchString(saved.Name) {
		err = errlist.Join(err, cmdutil.Usagef("invalid context name %q:"+
			"\nHINT: use 1 to 63 letters, digits, dots, dashes and underscores", saved.Name))
	}
	if err != nil {
		return err
	}
	if old, err := cmdutil.ReadContext(saved.Name); err == nil && old.ClusterID != saved.ClusterID {
		return message.Errorf("login:"+
			"\nDETAIL: context %s is for cluster %s, but the token is for cluster %s:"+
			"\nHINT: choose another context name with 'matriarch --context NAME login ...'",
			saved.Name, old.ClusterID, saved.ClusterID)
	}
	key, keyPEM, err := transport.NewUserKey()
	if err != nil {
		return fmt.Errorf("login: %w", err)
	}
	pending, err := saved.CreateFile()
	if err != nil {
		return err
	}
	defer func() { _ = pending.Cleanup() }() // It does nothing after Commit.
	res, err := transport.Login(c.Context, transport.TCP{}, addr, token, key)
	if err != nil {
		return err
	}
	saved.User = res.User
	saved.Key = string(keyPEM)
	saved.CAs = string(res.CAs)
	saved.Nodes = append([]string{addr}, slices.DeleteFunc(res.Nodes, func(n string) bool { return n == addr })...)
	if err := saved.Commit(pending); err != nil {
		return err
	}
	text, err := useIfNoneInUse(saved.Name)
	if err != nil {
		return err
	}
	return f.Done("user %s logged in to cluster %s with role %s: %s", saved.User, saved.ClusterID, res.Role, text)
}

// useIfNoneInUse selects the named login context (a saved login, as in kubectl) as the default for later commands. If
// another context is already the default, it changes nothing, so that a login never silently redirects commands to a
// different cluster. It returns a sentence that says which context is the default.
func useIfNoneInUse(name string) (text string, err error) {
	current := cmdutil.CurrentContext()
	if _, err := cmdutil.ReadContext(current); err == nil && current != name {
		return fmt.Sprintf("context %s stays in use; switch with 'matriarch context use %s', or use 'matriarch "+
			"--context %s' for a single command", current, name, name), nil
	}
	return fmt.Sprintf("context %s is in use", name), cmdutil.SetCurrentContext(name)
}

func contextCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "context", Usage: "list and select the clusters that you have logged in to",
		Description: "A login context holds a cluster's addresses and your key for that cluster. 'matriarch " +
			"--context NAME' selects a context for a single command. On a node, commands without --context work on " +
			"that node's cluster.\n" +
			"Example:\n   matriarch context use prod",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the saved login contexts",
				Description: "Reads local files only.\n" +
					"Example:\n   matriarch context list", Action: f.Action(listContexts),
				Flags: []cli.Flag{cmdutil.GridFlag(contextHeader)},
			},
			{
				Name: "use", Usage: "select the default context", ArgsUsage: "NAME",
				Description: "Example:\n   matriarch context use prod",
				Action:      f.Action(useContext),
			},
			{
				Name: "remove", Usage: "delete a context and its private key", ArgsUsage: "NAME",
				Description: "The user still exists in the cluster: revoke the access with 'matriarch user " +
					"remove'.\n" +
					"Example:\n   matriarch context remove prod",
				Action: f.Action(removeContext),
			},
		},
	}
}

type contextView struct {
	Name      string   `json:"context"`
	InUse     bool     `json:"in_use"`
	User      string   `json:"user"`
	ClusterID string   `json:"cluster_id"`
	Nodes     []string `json:"nodes"`
}

var contextHeader = []string{"In use", "Context", "User", "Cluster", "Nodes"}

func listContexts(_ *cli.Context, f *cmdutil.Factory) error {
	pattern, err := cmdutil.ContextPath("*.json")
	if err != nil {
		return err
	}
	files, err := filepath.Glob(pattern)
	if err != nil {
		return fmt.Errorf("could not list the contexts: %w", err)
	}
	out := []contextView{}
	var rows [][]string
	for _, file := range files {
		saved, err := cmdutil.ReadContext(strings.TrimSuffix(filepath.Base(file), ".json"))
		if err != nil {
			fmt.Fprintln(f.Err, "matriarch:", err)
			continue
		}
		inUse, mark := saved.Name == cmdutil.CurrentContext(), ""
		if inUse {
			mark = "*"
		}
		out = append(out, contextView{saved.Name, inUse, saved.User, saved.ClusterID, saved.Nodes})
		rows = append(rows, []string{mark, saved.Name, saved.User, saved.ClusterID, strings.Join(saved.Nodes, "\n")})
	}
	return f.PrintGrid(out, contextHeader, rows)
}

func useContext(c *cli.Context, f *cmdutil.Factory) error {
	name := c.Args().First()
	if _, err := cmdutil.ReadContext(name); err != nil {
		return err
	}
	if err := cmdutil.SetCurrentContext(name); err != nil {
		return err
	}
	return f.Done("context %s is in use", name)
}

func removeContext(c *cli.Context, f *cmdutil.Factory) error {
	name := c.Args().First()
	if f.DryRun {
		file, err := cmdutil.FindContextFile(name)
		if err != nil {
			return err
		}
		return f.StopIfDryRun(c.Context, "File "+file+" is deleted, with the private key that it contains.")
	}
	if err := cmdutil.RemoveContext(name); err != nil {
		return err
	}
	return f.Done("context %s is removed", name)
}
