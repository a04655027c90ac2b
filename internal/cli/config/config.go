package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
)

func configCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "config", Usage: "show and change cluster settings and PostgreSQL parameters",
		Description: "Cluster settings and PostgreSQL parameters are stored in the cluster state, and a change " +
			"applies to all servers immediately. A node's configuration file has its identity, its paths and the " +
			"settings that are specific to its host.\n" +
			"Example:\n   matriarch config show\n   matriarch config set -p work_mem=64MB",
		Subcommands: append(parameterCommands(f), []*cli.Command{
			{
				Name: "validate", Usage: "check a node's configuration file", ArgsUsage: "[FILE]",
				Description: "Runs the agent's own checks, and lists the errors. On the node's host, it also " +
					"checks files, programs and addresses, and has PostgreSQL check the parameters.\n" +
					"Example:\n   matriarch config validate /etc/matriarch/matriarch.yml",
				Action: f.Action(validateFile),
			},
			{
				Name: "show", Usage: "show the cluster's settings and this node's configuration",
				Description: "The output includes defaults and derived values.\n" +
					"Example:\n   matriarch config show --output yaml",
				Action: f.Action(showConfig),
				Flags:  []cli.Flag{cmdutil.GridFlag(settingHeader)},
			},
			{
				Name: "set", Usage: "change cluster settings, PostgreSQL parameters or access rules",
				ArgsUsage: "[KEY=VALUE ...]",
				Description: "Use -p for PostgreSQL parameters. Every server validates them before anything " +
					"changes:\n   matriarch config set -p work_mem=64MB -p jit=null\nCluster " +
					"settings:\n" + settingsHelp(fsm.ClusterSettings(&fsm.Settings{})) +
					"Replication and failover settings (with Citus, add --group):\n" +
					settingsHelp(fsm.GroupSettings(&fsm.Group{})) +
					"Example:\n   matriarch config set ttl=6s degrade_after=3s\n" +
					"   matriarch config set mode=on strict=true synchronous_node_count=2\n" +
					"With Citus:\n   matriarch config set --group 2 mode=off",
				Flags: append(scopeFlags(),
					parameterFlag(),
					newRepeatedFlag("add-hba",
						"add this `LINE` at the top of pg_hba.conf; repeatable, and the lines keep their order"),
					newRepeatedFlag("drop-hba", "remove this `LINE` from pg_hba.conf; repeatable"),
					dryRunFlag(), forceFlag()),
				Action: f.Action(runSet),
			},
		}...),
	}
}

func settingsHelp(table fsm.SettingTable) string {
	var b strings.Builder
	for _, s := range table {
		fmt.Fprintf(&b, "   %-24s  %s\n", s.Key, wording.SettingHelp(s))
	}
	return b.String()
}

func validateFile(c *cli.Context, f *cmdutil.Factory) error {
	file, load := f.ConfigFile, statedir.LoadConfig
	// A named file may be in any directory, as Ansible's temporary copy is. It is therefore not trusted.
	if c.Args().Present() {
		file, load = c.Args().First(), config.Load
	}
	o := preflight.Options{IsUntrusted: c.Args().Present(), MayBeElsewhere: true}
	cfg, err := load(file)
	if err != nil {
		return cmp.Or(cmdutil.RefusePatroniFile(file), preflight.CheckRemainingKeys(c.Context, err, o).Err())
	}
	res := preflight.Check(c.Context, cfg, o)
	for _, what := range res.Unchecked {
		f.Note("not checked: " + what)
	}
	if err := res.Err(); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	f.Note(pgformat.WarnIfLocalClientsExcluded(cfg.PostgreSQL.HBA)...)
	f.Note(pgformat.WarnOfWeakHBALines(cfg.PostgreSQL.HBA)...)
	f.Note(serverconfig.FindOwnExposure(c.Context, cfg).String())
	return f.Done("%s is valid", file)
}

// configView is the result of config show.
type configView struct {
	Cluster    map[string]string                 `json:"cluster"`
	Groups     map[fsm.GroupID]fsm.SettingValues `json:"groups"`
	PostgreSQL map[fsm.Scope]fsm.Parameters      `json:"postgresql,omitempty"`
	Node       map[string]any                    `json:"node,omitempty"`
}

// citusKeys lists the paths of the keys in a node's configuration file that matter only with Citus.
var citusKeys = [][]string{{"node", "group"}, {"proxy", "worker"}, {"proxy", "standby", "groups"}}

// formatNodeConfig returns a node's configuration as YAML. It omits citusKeys unless showsGroups is set.
func formatNodeConfig(cfg config.Config, showsGroups bool) ([]byte, error) {
	var document yaml.Node
	if err := document.Encode(cfg); err != nil {
		return nil, err
	}
	if !showsGroups {
		for _, path := range citusKeys {
			deleteKey(&document, path)
		}
	}
	return yaml.Marshal(&document)
}

// deleteKey removes the key at path from a YAML mapping, whose content alternates between keys and values.
func deleteKey(mapping *yaml.Node, path []string) {
	for i := 0; i < len(mapping.Content); i += 2 {
		switch {
		case mapping.Content[i].Value != path[0]:
		case len(path) == 1:
			mapping.Content = slices.Delete(mapping.Content, i, i+2)
		default:
			deleteKey(mapping.Content[i+1], path[1:])
		}
	}
}

func showConfig(c *cli.Context, f *cmdutil.Factory) error {
	at, err := f.Target()
	if err != nil {
		return err
	}
	st, err := f.NearestStatus(c.Context)
	if err != nil {
		return err
	}
	settings := fsm.ClusterSettings(&st.State.Cluster.Settings)
	v := configView{Cluster: settings.Values(), PostgreSQL: st.State.Cluster.Parameters.Scopes}
	v.Groups = map[fsm.GroupID]fsm.SettingValues{}
	for id, g := range st.State.Groups {
		v.Groups[id] = fsm.GroupSettings(&g).Values()
	}
	var text []byte
	if at.User == nil {
		text, err = formatNodeConfig(at.Node, st.State.ShowsGroups())
		if err == nil {
			err = yaml.Unmarshal(text, &v.Node)
		}
		if err != nil {
			return fmt.Errorf("could not format the node's configuration: %w", err)
		}
	}
	return f.Print(v, func(w tty.Stream) {
		var rows [][]string
		for _, s := range settings {
			if st.State.ShowsGroups() || !strings.HasPrefix(s.Key, "citus_") {
				rows = append(rows, []string{s.Key, s.Get(), s.Default, wording.SettingHelp(s)})
			}
		}
		for _, s := range fsm.GroupSettings(new(st.State.Cluster.Settings.NewGroup(0))) {
			rows = append(rows, []string{s.Key, formatGroupValues(v.Groups, s.Key), s.Get(), wording.SettingHelp(s)})
		}
		render.Grid(w, settingHeader, rows)
		renderParameters(w, st.State)
		if text != nil {
			w.Linef("\nConfiguration of this node (%s), including defaults:", f.ConfigFile)
			fmt.Fprintf(w, "%s", text)
		}
	})
}

// formatGroupValues returns the value of a group setting. If the groups differ, it lists the groups of each value, as
// in "quorum (group 0, 2), off (group 1)".
func formatGroupValues(groups map[fsm.GroupID]fsm.SettingValues, key string) string {
	var values []string
	groupsOf := map[string][]string{}
	for _, id := range slices.Sorted(maps.Keys(groups)) {
		value := groups[id][key]
		if groupsOf[value] == nil {
			values = append(values, value)
		}
		groupsOf[value] = append(groupsOf[value], fmt.Sprint(id))
	}
	if len(values) > 1 {
		for i, value := range values {
			values[i] = fmt.Sprintf("%s (group %s)", value, strings.Join(groupsOf[value], ", "))
		}
	}
	return strings.Join(values, ", ")
}

var settingHeader = []string{"Setting", "Value", "Default", "Meaning"}

func runSet(c *cli.Context, f *cmdutil.Factory) error {
	if c.IsSet("p") || c.IsSet("add-hba") || c.IsSet("drop-hba") {
		return f.CheckedAction(checkParameterFlags, setParameters)(c)
	}
	args := c.Args().Slice()
	errs := []error{checkAssignments(args, c.IsSet("group"))}
	if len(args) == 0 {
		errs = append(errs, cmdutil.Usagef("KEY=VALUE is missing"))
	}
	if c.IsSet("workers") || c.IsSet("node") {
		errs = append(errs,
			cmdutil.Usagef("--workers and --node apply only to PostgreSQL parameters (-p) and access rules"))
	}
	if err := errlist.Join(errs...); err != nil {
		return errlist.Join(err, checkGroupExists(c, f))
	}
	if c.IsSet("group") || isGroupSetting(args[0]) {
		return setGroupSettings(c, f)
	}
	assign := func(s *fsm.Settings) error {
		for _, a := range args {
			if err := fsm.ClusterSettings(s).Assign(a); err != nil {
				return cmdutil.Usagef("%v", err)
			}
		}
		return nil
	}
	namesRepository := slices.ContainsFunc(args, func(a string) bool {
		return strings.HasPrefix(a, "backup=") || strings.HasPrefix(a, "backup_name=")
	})
	return f.RunProcedure(c.Context, func(st view.Status) error {
		o := ops.ConfigOptions{DryRun: f.DryRun, CreateRepository: namesRepository}
		if err := f.Ops.ChangeSettings(c.Context, st, assign, o); err != nil {
			return err
		}
		if err := f.StopIfDryRun(c.Context, "These settings change: "+strings.Join(args, " ")); err != nil {
			return err
		}
		return f.Done("set %s", strings.Join(args, " "))
	})
}

// checkGroupExists completes a usage error. It returns an error if the cluster answers, and does not have the group
// that --group names.
func checkGroupExists(c *cli.Context, f *cmdutil.Factory) (err error) {
	if group := cmdutil.Group(c); group != nil {
		if st, statusErr := f.LeaderStatus(c.Context); statusErr == nil {
			_, err = cmdutil.ViewGroup(st, group)
		}
	}
	return err
}

// patroniEquivalents says what takes the place of each setting that has another name in Patroni.
var patroniEquivalents = map[string]string{
	"synchronous_mode":        "use mode=on, mode=quorum or mode=off",
	"synchronous_mode_strict": "use strict",
	"failsafe_mode":           "use failsafe",
	"maximum_lag_on_failover": "use maximum_lag",
	"primary_start_timeout":   "use restart_wait and on_crash",
	"master_start_timeout":    "use restart_wait and on_crash",
	"loop_wait":               "Matriarch reacts to events; tolerated_silence says when a primary counts as lost",
	"retry_timeout":           "Matriarch has no external store; ttl limits how long a primary runs without Raft",
	"pause":                   "use automatic_failover=false, or 'matriarch maintenance begin'",
	"slots":                   "use 'matriarch slots add'",
	"standby_cluster":         "see docs/guide/second-site.md and docs/guide/moving-in.md",
	"primary_stop_timeout":    "the sentinel ends a primary that does not stop; see unhealthy_after and ttl",
	"ignore_slots":            "Matriarch leaves the slots that it has not created alone",
	"max_timelines_history":   "Matriarch limits the length of 'matriarch history' by itself",
	"check_timeline":          "Matriarch always checks a candidate's timeline",
	"nofailover":              "set the tag under node.tags in the node's configuration file",

	"postgresql.use_pg_rewind": "a diverged server is always rewound; see rewind_failure",
	"postgresql.use_slots":     "every standby has a replication slot; see member_slots_ttl",
}

// checkAssignments returns a usage error that lists the KEY=VALUE arguments that name no setting, have an invalid
// value, or mix cluster settings with group settings or with --group.
func checkAssignments(args []string, hasGroupFlag bool) error {
	var errs []error
	first := "" // the first argument that names a setting
	for _, a := range args {
		settings := fsm.ClusterSettings(new(fsm.DefaultSettings()))
		switch {
		case !strings.Contains(a, "="):
			errs = append(errs, message.Errorf("invalid setting %q:\nHINT: use KEY=VALUE, such as ttl=5s", a))
			continue
		case isGroupSetting(a):
			errs = append(errs, new(fsm.GroupSet).Assign(a))
		case settings.Has(settingKey(a)):
			errs = append(errs, settings.Assign(a))
		case patroniEquivalents[settingKey(a)] != "":
			errs = append(errs, fmt.Errorf("%s is a setting of Patroni: %s", settingKey(a),
				patroniEquivalents[settingKey(a)]))
			continue
		case strings.HasPrefix(a, "postgresql."):
			errs = append(errs,
				message.Errorf("%s is a setting of Patroni:"+
					"\nHINT: set PostgreSQL's parameters with -p NAME=VALUE, and access rules with --add-hba; see "+
					"also docs/reference/takeover.md", settingKey(a)))
			continue
		default:
			errs = append(errs,
				message.Errorf("unknown setting %q:\nHINT: for a PostgreSQL parameter, use -p %s", settingKey(a), a))
			continue
		}
		first = cmp.Or(first, a)
		switch {
		case isGroupSetting(a) != isGroupSetting(first):
			errs = append(errs, fmt.Errorf("cannot combine %s with %s: cluster settings and replication settings "+
				"must be set in separate commands", a, first))
		case hasGroupFlag && !isGroupSetting(a):
			errs = append(errs, message.Errorf("%s is a cluster setting:\nHINT: omit --group", settingKey(a)))
		}
	}
	for i, err := range errs {
		if err != nil {
			errs[i] = cmdutil.Usagef("%v", err)
		}
	}
	return errlist.Join(errs...)
}

func settingKey(assignment string) string {
	key, _, _ := strings.Cut(assignment, "=")
	return strings.TrimSpace(key)
}

// isGroupSetting reports whether the key of a KEY=VALUE argument is one that fsm.GroupSet.Assign accepts.
func isGroupSetting(assignment string) bool {
	key := settingKey(assignment)
	return key == "paused" || fsm.GroupSettings(&fsm.Group{}).Has(key)
}

// setGroupSettings implements config set for the settings of a group. --group is optional if there is only one group.
func setGroupSettings(c *cli.Context, f *cmdutil.Factory) error {
	set := fsm.GroupSet{Group: fsm.GroupID(c.Int("group"))}
	for _, a := range c.Args().Slice() {
		if err := set.Assign(a); err != nil {
			return cmdutil.Usagef("%v", err)
		}
	}
	return f.RunProcedure(c.Context, func(st view.Status) error {
		if !c.IsSet("group") && len(st.State.Groups) > 1 {
			return cmdutil.Usagef("%s is a per-group setting:\nHINT: select the group with --group", c.Args().First())
		}
		set.Group = cmdutil.GroupOrFirst(c, st.State)
		if f.DryRun { // Otherwise the node that receives the change makes this check.
			if err := admin.CheckEnoughStandbys(st.State, set); err != nil {
				return err
			}
		}
		label := st.State.Label(set.Group)
		if set.Values["strict"] == "false" && st.State.Cluster.ActiveProtocol < fsm.StrictAutoProtocol {
			f.Warn("'matriarch upgrade finish' turns strict=false into strict=auto; set it again afterwards")
		}
		if fsm.Mode(set.Values["mode"]) == fsm.Off {
			if err := confirmAsynchronous(c, f, st, set); err != nil {
				return err
			}
		}
		effect := fmt.Sprintf("These settings%s change: %s", label.Of(), strings.Join(c.Args().Slice(), " "))
		if err := f.StopIfDryRun(c.Context, effect, set); err != nil {
			return err
		}
		if err := f.Ops.ChangeGroupSettings(c.Context, st, set); err != nil {
			return err
		}
		if label == "" {
			return f.Done("set %s", strings.Join(c.Args().Slice(), " "))
		}
		return f.Done("set %s for group %d", strings.Join(c.Args().Slice(), " "), set.Group)
	})
}

// confirmAsynchronous warns that mode=off can lose commits, and asks the operator to confirm the change. It does not
// ask in a dry run, if the mode is already off, or if the cluster would refuse the change.
func confirmAsynchronous(c *cli.Context, f *cmdutil.Factory, st view.Status, set fsm.GroupSet) error {
	label := st.State.Label(set.Group)
	f.Warn(fmt.Sprintf("with mode=off, replication is asynchronous: a failover%s can lose acknowledged commits",
		label.Of()))
	if f.DryRun || st.State.Groups[set.Group].Mode == fsm.Off {
		return nil
	}
	if err := f.Ops.CheckCommands(c.Context, st, set); err != nil {
		return err
	}
	return f.Confirm("yes", fmt.Sprintf("Commits%s will no longer wait for a standby.", label.Of()))
}
