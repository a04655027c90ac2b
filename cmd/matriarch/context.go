package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/google/renameio/v2"
	"github.com/urfave/cli/v2"

	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// access is a context: a cluster, and this account's key to it. It is a file of mode 0600.
type access struct {
	Name      string   `json:"-"` // of the file, without .json
	ClusterID string   `json:"cluster_id"`
	User      string   `json:"user"`
	Nodes     []string `json:"nodes"` // addresses, tried in this order; one that answers will do
	CAs       string   `json:"cas"`   // PEM
	Key       string   `json:"key"`   // PEM
}

var contextName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$`)

func contextFile(name string) (string, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("find the directory of contexts: %w", err)
	}
	return filepath.Join(dir, "matriarch", name), nil
}

// inUse names the context that counts without --context; empty: none.
func inUse() string {
	file, err := contextFile("in-use")
	if err != nil {
		return ""
	}
	b, _ := os.ReadFile(file) // without one none is in use
	return strings.TrimSpace(string(b))
}

func use(name string) error {
	file, err := contextFile("in-use")
	if err == nil {
		err = renameio.WriteFile(file, []byte(name+"\n"), 0o600)
	}
	if err != nil {
		return fmt.Errorf("use context %s: %w", name, err)
	}
	return nil
}

func noContext(name string) error {
	return fmt.Errorf("there is no context %q: 'matriarch context list' shows them, 'matriarch login' makes one", name)
}

func readContext(name string) (*access, error) {
	file, err := contextFile(name + ".json")
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist) || !contextName.MatchString(name):
		return nil, noContext(name)
	case err == nil && info.Mode().Perm()&0o077 != 0:
		return nil, fmt.Errorf("read context %s: other accounts can read the key in it: chmod 600 %s", name, file)
	}
	a := &access{Name: name}
	b, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(b, a)
	}
	if err == nil && (len(a.Nodes) == 0 || a.Key == "") {
		err = errors.New("it is incomplete")
	}
	if err != nil {
		return nil, fmt.Errorf("read context %s: %w: log in again", name, err)
	}
	return a, nil
}

// pending begins the file of a context, so that a token is not used up for a key that cannot be kept.
func (a *access) pending() (*renameio.PendingFile, error) {
	file, err := contextFile(a.Name + ".json")
	if err == nil {
		err = os.MkdirAll(filepath.Dir(file), 0o700)
	}
	var f *renameio.PendingFile
	if err == nil {
		f, err = renameio.NewPendingFile(file, renameio.WithStaticPermissions(0o600))
	}
	if err != nil {
		return nil, fmt.Errorf("write context %s: %w", a.Name, err)
	}
	return f, nil
}

func (a *access) write(f *renameio.PendingFile) error {
	enc := json.NewEncoder(f)
	enc.SetIndent("", "  ")
	if err := errors.Join(enc.Encode(a), f.CloseAtomicallyReplace()); err != nil {
		return fmt.Errorf("write context %s: %w", a.Name, err)
	}
	return nil
}

// learn keeps the CAs that the cluster trusts by now. Should that fail, the next connection learns them again.
func (a access) learn(cas []byte) {
	a.CAs = string(cas)
	if f, err := a.pending(); err == nil {
		_ = a.write(f)
		_ = f.Cleanup()
	}
}

// openContext reaches a cluster as a user.
func openContext(a *access) (cluster, error) {
	key, err := transport.LoadUserKey([]byte(a.Key))
	if err != nil {
		return nil, fmt.Errorf("context %s: %w: log in again", a.Name, err)
	}
	d := &transport.UserDialer{Network: transport.TCP{}, ClusterID: a.ClusterID, Key: key, CAs: []byte(a.CAs), OnNewCAs: a.learn}
	return admin.NewUserClient(d, a.Nodes), nil
}

// place is from where the cluster is asked: a node, by its own certificate, or elsewhere, with a user's key.
type place struct {
	node config.Config
	user *access // nil on a node
}

// place is the context that --context names; else this host, if it is a node whose files this account may read; else the context in use.
func (p *program) place(c *cli.Context) (place, error) {
	if name := c.String("context"); name != "" {
		a, err := readContext(name)
		return place{user: a}, err
	}
	cfg, err := loadConfig(c)
	if err == nil {
		if _, unread := identity.Dir(cfg.StateDir).Load(); errors.Is(unread, fs.ErrPermission) {
			err = unread
		}
	}
	if c.IsSet("config") || !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
		return place{node: cfg}, err
	}
	name := inUse()
	if name == "" {
		return place{}, fmt.Errorf("%w; 'matriarch login' makes a cluster known to a machine that is not a node", err)
	}
	a, err := readContext(name)
	return place{user: a}, err
}

func (p *program) openAt(at place) (cluster, error) {
	if at.user == nil {
		return p.open(at.node)
	}
	p.context = at.user.Name
	return p.enter(at.user)
}

func (p *program) loginVerb() *cli.Command {
	return &cli.Command{
		Name: "login", Usage: "work on a cluster from this machine, which is not a node", ArgsUsage: "[ADDRESS]", Category: "Look",
		Description: "Makes a key, which never leaves this machine, and a context that other commands use from then on, unless another is in use. The token is from 'matriarch user add' and good once.\n" +
			"With --context the context gets that name; without: default.\n" +
			"Example:\n   matriarch login 10.0.0.11:7400 --token mt1....\n   matriarch --context prod login 10.0.0.11:7400 --token-file -",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "token", Usage: "the `TOKEN` that 'matriarch user add' printed", EnvVars: []string{"MATRIARCH_TOKEN"}},
			&cli.StringFlag{Name: "token-file", Usage: "`FILE` with the token, so that it is on no command line; -: standard input"},
		},
		Action: func(c *cli.Context) error {
			args, err := arguments(c, "[ADDRESS]")
			if err != nil {
				return err
			}
			token, err := joinToken(c)
			if err != nil {
				return err
			}
			return login(c, append(args, token.Server)[0], token)
		},
	}
}

func login(c *cli.Context, addr string, token pki.Token) error {
	a := &access{Name: cmp.Or(c.String("context"), "default"), ClusterID: token.ClusterID}
	if !contextName.MatchString(a.Name) {
		return usagef(c, "context %q: a name has 1 to 63 letters, digits, dots, dashes and underscores", a.Name)
	}
	if old, err := readContext(a.Name); err == nil && old.ClusterID != a.ClusterID {
		return fmt.Errorf("login: context %s is for cluster %s, the token for %s: give this one a name, as in 'matriarch --context NAME login ...'", a.Name, old.ClusterID, a.ClusterID)
	}
	key, keyPEM, err := transport.NewUserKey()
	if err != nil {
		return fmt.Errorf("login: %w", err)
	}
	f, err := a.pending()
	if err != nil {
		return err
	}
	defer func() { _ = f.Cleanup() }() // does nothing once it is written
	res, err := transport.Login(c.Context, transport.TCP{}, addr, token, key)
	if err != nil {
		return err
	}
	a.User, a.Key, a.CAs = res.User, string(keyPEM), string(res.CAs)
	a.Nodes = append([]string{addr}, slices.DeleteFunc(res.Nodes, func(n string) bool { return n == addr })...)
	if err := a.write(f); err != nil {
		return err
	}
	text, err := useFirst(a.Name)
	if err != nil {
		return err
	}
	return done(c, "%s may work on cluster %s from here, as %s: %s", a.User, a.ClusterID, res.Role, text)
}

// useFirst uses a new context where none is in use: verbs must not go to another cluster than before unasked.
func useFirst(name string) (text string, err error) {
	now := inUse()
	if _, err := readContext(now); err == nil && now != name {
		return fmt.Sprintf("context %s stays in use; 'matriarch context use %s' changes that, 'matriarch --context %s' is for one command", now, name, name), nil
	}
	return fmt.Sprintf("context %s is in use", name), use(name)
}

func (p *program) contextVerb() *cli.Command {
	return &cli.Command{
		Name: "context", Usage: "choose among the clusters that this account has logged in to", Category: "Look",
		Description: "A context is a cluster and this account's key to it. 'matriarch --context NAME' uses one for one command. On a node, without --context, commands are about that node's cluster.\nExample:\n   matriarch context use prod",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "show the contexts", Description: "Asks no node.\nExample:\n   matriarch context list", Action: contextList, Flags: []cli.Flag{gridFlag(contextHeader)}},
			{
				Name: "use", Usage: "have commands use a context from now on", ArgsUsage: "NAME", Description: "Example:\n   matriarch context use prod",
				Action: func(c *cli.Context) error {
					args, err := arguments(c, "NAME")
					if err != nil {
						return err
					}
					if _, err := readContext(args[0]); err != nil {
						return err
					}
					if err := use(args[0]); err != nil {
						return err
					}
					return done(c, "context %s is in use", args[0])
				},
			},
			{
				Name: "remove", Usage: "forget a context and its key", ArgsUsage: "NAME",
				Description: "The cluster still knows the key: 'matriarch user remove' ends that.\nExample:\n   matriarch context remove prod", Action: contextRemove,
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

func contextList(c *cli.Context) error {
	if _, err := arguments(c); err != nil {
		return err
	}
	pattern, err := contextFile("*.json")
	if err != nil {
		return err
	}
	files, err := filepath.Glob(pattern)
	if err != nil {
		return fmt.Errorf("list contexts: %w", err)
	}
	out := []contextView{}
	for _, file := range files {
		a, err := readContext(strings.TrimSuffix(filepath.Base(file), ".json"))
		if err != nil {
			fmt.Fprintln(c.App.ErrWriter, "matriarch:", err)
			continue
		}
		out = append(out, contextView{a.Name, a.Name == inUse(), a.User, a.ClusterID, a.Nodes})
	}
	return emit(c, out, func(w io.Writer) {
		rows := make([][]string, 0, len(out))
		for _, x := range out {
			mark := ""
			if x.InUse {
				mark = "*"
			}
			rows = append(rows, []string{mark, x.Name, x.User, x.ClusterID, strings.Join(x.Nodes, "\n")})
		}
		grid(w, "", contextHeader, rows, -1)
	})
}

func contextRemove(c *cli.Context) error {
	args, err := arguments(c, "NAME")
	if err != nil {
		return err
	}
	file, err := contextFile(args[0] + ".json")
	if _, missing := os.Lstat(file); errors.Is(missing, fs.ErrNotExist) || !contextName.MatchString(args[0]) {
		return noContext(args[0])
	}
	if err == nil {
		err = os.Remove(file)
	}
	if err == nil && args[0] == inUse() {
		err = use("")
	}
	if err != nil {
		return fmt.Errorf("remove context %s: %w", args[0], err)
	}
	return done(c, "context %s is removed", args[0])
}
