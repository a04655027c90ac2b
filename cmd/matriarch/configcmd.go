package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/postgres"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func (p *program) configVerb() *cli.Command {
	return &cli.Command{
		Name: "config", Usage: "show and change the cluster's settings and PostgreSQL's parameters", Category: "Change",
		Description: "The cluster's settings and PostgreSQL's parameters change live, on all servers at once; a node's file has its identity, its paths and the settings of its host.\n" +
			"Example:\n   matriarch config show\n   matriarch config set -p work_mem=64MB",
		Subcommands: append(p.parameterVerbs(), []*cli.Command{
			{
				Name: "validate", Usage: "check a node's configuration file", ArgsUsage: "[FILE]",
				Description: "Names every mistake with its line and the remedy.\nExample:\n   matriarch config validate /etc/matriarch/matriarch.yml",
				Action:      p.configValidate,
			},
			{
				Name: "show", Usage: "show the cluster's settings and this node's configuration",
				Description: "Shows both with everything filled in that follows from other values.\nExample:\n   matriarch config show --output yaml",
				Action:      p.configShow,
				Flags:       []cli.Flag{gridFlag(settingHeader)},
			},
			{
				Name: "set", Usage: "change settings of the cluster, or PostgreSQL's parameters", ArgsUsage: "[KEY=VALUE ...]",
				Description: "With -p, PostgreSQL's parameters. Every server validates them before anything changes:\n   matriarch config set -p work_mem=64MB -p jit=null --workers\n" +
					"The keys:\n" + settingsHelp(fsm.ClusterSettings(&fsm.Settings{})) +
					"With --group, the policy of one group:\n" + settingsHelp(fsm.GroupSettings(&fsm.Group{})) +
					"Example:\n   matriarch config set ttl=6s degrade_after=3s\n   matriarch config set --group 2 mode=off\n   matriarch config set --group 1 mode=on strict=true synchronous_node_count=2",
				Flags: append(scopeFlags(),
					parameterFlag(),
					&cli.GenericFlag{Name: "add-hba", Usage: "`LINE` of pg_hba.conf to put before all others; repeatable", Value: &texts{}},
					&cli.GenericFlag{Name: "drop-hba", Usage: "`LINE` of pg_hba.conf to remove; repeatable", Value: &texts{}}, dryRunFlag(), withoutFlag(), yesFlag()),
				Action: p.configSet,
			},
		}...),
	}
}

func settingsHelp(table fsm.SettingTable) string {
	var b strings.Builder
	for _, s := range table {
		fmt.Fprintf(&b, "   %-24s  %s\n", s.Key, s.Help)
	}
	return b.String()
}

func (p *program) configValidate(c *cli.Context) error {
	args, err := arguments(c, "[FILE]")
	if err != nil {
		return err
	}
	file, load := c.String("config"), identity.LoadConfig
	if len(args) > 0 { // A draft may lie anywhere, because validation runs nothing that the file names.
		file, load = args[0], config.Load
	}
	cfg, err := load(file)
	if err != nil {
		return err
	}
	if err := postgres.CheckHBA(cfg); err != nil {
		return err
	}
	for _, n := range append(postgres.Notes(cfg), postgres.Weak(cfg.PostgreSQL.HBA)...) {
		fmt.Fprintln(c.App.ErrWriter, "note:", n)
	}
	if exposure := view.Describe(postgres.FindOwnExposure(c.Context, cfg)); exposure != "" {
		printNotes(c, exposure)
	}
	return done(c, "%s is valid", file)
}

// configView is all that holds for a node.
type configView struct {
	Cluster    map[string]string            `json:"cluster"`
	PostgreSQL map[fsm.Scope]fsm.Parameters `json:"postgresql,omitempty"` // PostgreSQL's parameters, by the servers that they are for
	Node       map[string]any               `json:"node,omitempty"`
}

func (p *program) configShow(c *cli.Context) error {
	if _, err := arguments(c); err != nil {
		return err
	}
	at, err := p.place(c)
	if err != nil {
		return err
	}
	cl, err := p.openAt(at)
	if err != nil {
		return err
	}
	defer cl.Close()
	st, err := cl.Status(c.Context)
	if err != nil {
		return err
	}
	v := configView{Cluster: fsm.ClusterSettings(&st.State.Cluster.Settings).Values(), PostgreSQL: st.State.Cluster.Tuning.Scopes}
	var text []byte
	if at.user == nil {
		if text, err = yaml.Marshal(at.node); err == nil {
			err = yaml.Unmarshal(text, &v.Node)
		}
		if err != nil {
			return fmt.Errorf("show configuration: %w", err)
		}
	}
	return emit(c, v, func(w io.Writer) {
		renderSettings(w, st.State.Cluster.Settings)
		renderParameters(w, st.State)
		if text != nil {
			tty.Of(w).Linef("\nThis node, %s with everything filled in:", c.String("config"))
			fmt.Fprintf(w, "%s", text)
		}
	})
}

var settingHeader = []string{"Setting", "Value", "Default", "Meaning"}

func renderSettings(w io.Writer, s fsm.Settings) {
	var rows [][]string
	for _, x := range fsm.ClusterSettings(&s) {
		rows = append(rows, []string{x.Key, x.Get(), x.Default, x.Help})
	}
	grid(w, "", settingHeader, rows, -1)
}

func (p *program) configSet(c *cli.Context) error {
	if c.IsSet("p") || c.IsSet("add-hba") || c.IsSet("drop-hba") {
		return p.setParameters(c)
	}
	if c.NArg() == 0 {
		return usagef(c, "KEY=VALUE is missing")
	}
	if c.IsSet("workers") || c.IsSet("node") || c.IsSet("dry-run") {
		return usagef(c, "--workers, --node and --dry-run are for PostgreSQL's parameters (-p)")
	}
	if c.IsSet("group") {
		return p.groupSet(c)
	}
	probe := fsm.DefaultSettings()
	for _, a := range c.Args().Slice() {
		err := fsm.ClusterSettings(&probe).Assign(a)
		if err != nil && new(fsm.GroupSet).Assign(a) == nil {
			return usagef(c, "%s is for one group: name it with --group", a)
		}
		if err != nil {
			return usagef(c, "%v", err)
		}
	}
	return p.onCluster(c, func(cl cluster, st view.Status) error {
		before, s, err := p.applySettings(c, cl, st.State)
		if err != nil {
			return err
		}
		if !slices.Equal(s.Databases, before.Cluster.Settings.Databases) {
			if err := awaitDatabases(c, cl, before, s.Databases); err != nil {
				return err
			}
		}
		return done(c, "set %s", strings.Join(c.Args().Slice(), " "))
	})
}

// applySettings commits the KEY=VALUE arguments on top of the settings in state. After a concurrent change it reads the
// state again and starts over. It returns the state that the change was finally based on, and the new settings.
func (p *program) applySettings(c *cli.Context, cl cluster, state *fsm.State) (*fsm.State, fsm.Settings, error) {
	for retries := 0; ; retries++ {
		s := state.Cluster.Settings
		for _, a := range c.Args().Slice() {
			if err := fsm.ClusterSettings(&s).Assign(a); err != nil {
				return nil, s, usagef(c, "%v", err)
			}
		}
		if err := p.prepareRepositories(c, cl, state, s.Backups); err != nil {
			return nil, s, err
		}
		err := submit(c, cl, state.Cluster.ReplaceSettings(s, operator()))
		refusal, refused := errors.AsType[*refusalError](err)
		if !refused || !refusal.Conflict || retries == admin.MaxConflictRetries {
			return state, s, err
		}
		st, err := cl.Cluster(c.Context)
		if err != nil {
			return nil, s, err
		}
		state = st.State
	}
}

// databasesWait is how long primaries may take to make a database.
const databasesWait = 30 * time.Second

// awaitDatabases returns when every primary has the databases: the next command may be about them.
func awaitDatabases(c *cli.Context, cl cluster, s *fsm.State, want []string) error {
	ctx, cancel := context.WithTimeout(c.Context, databasesWait)
	defer cancel()
	for _, id := range s.GroupIDs() {
		p, ok := s.Primary(id)
		if !ok {
			continue
		}
		err := admin.Poll(ctx, admin.Often, func() (bool, error) {
			st, err := cl.StatusOf(ctx, p)
			return err == nil && st.Self != nil && slices.Equal(st.Self.Databases, want), nil
		})
		if err != nil {
			return fmt.Errorf("config set: the databases are set, but %s has not made them yet: see 'matriarch explain %s'", p.Name, p.Name)
		}
	}
	return nil
}

// groupSet changes the policy of one group.
func (p *program) groupSet(c *cli.Context) error {
	set := fsm.GroupSet{Group: fsm.GroupID(c.Int("group")), By: operator()}
	for _, a := range c.Args().Slice() {
		if err := set.Assign(a); err != nil {
			return usagef(c, "%v", err)
		}
	}
	return p.on(c, func(cl cluster) error {
		return carryOut(c, cl, set, "set %s for group %d", strings.Join(c.Args().Slice(), " "), set.Group)
	})
}
