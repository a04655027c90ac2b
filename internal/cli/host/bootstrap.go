package host

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"uuid"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/ops"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func bootstrapCommand(f *cmdutil.Factory) *cli.Command {
	cfg := config.Default()
	return &cli.Command{
		Name:  "bootstrap",
		Usage: "create a new cluster with this host as its first node",
		Description: "Generates the cluster's CA and passwords, writes the configuration file, and prints the " +
			"command with which other hosts join.\n" +
			"Example: matriarch bootstrap --name db1 --advertise 10.0.0.11:7400",
		Flags: append(slices.Concat(hostFlags(&cfg), promoteFlags(), fromBackupFlags(), initFlags()),
			cmdutil.StringFlag("cluster-name", "`NAME` of the cluster in status, metrics and callbacks"),
			&cli.StringSliceFlag{
				Name: "database", Value: cli.NewStringSlice(fsm.DefaultSettings().Databases...),
				Usage: "`NAME` of a database to create (with Citus, in every group), quoted as in the setting " +
					"databases; repeatable",
				KeepSpace: true, // The flag also splits a quoted name at commas, and the parts are joined again.
			},
			cmdutil.DurationFlag("ttl", "`TIME` after which a primary's lease expires unless it is renewed",
				fsm.DefaultSettings().TTL),
			cmdutil.BoolFlag("adopt", "take over the existing PostgreSQL server in the data directory, running or "+
				"stopped"),
			cmdutil.DurationFlag("token-ttl", "the printed join token expires after this `TIME`", time.Hour),
			&cli.IntFlag{Name: "token-uses", Usage: "number of hosts that can join with the printed token", Value: 50}),
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			opts, err := readBootstrapFlags(c, f, cfg)
			if err := errlist.Join(err, checkBootstrap(c.Context, f.ConfigFile, opts)); err != nil {
				return err
			}
			return bootstrap(c.Context, f, opts)
		},
	}
}

type bootstrapOptions struct {
	hostOptions

	settings     fsm.Settings
	hasDatabases bool                    // --database was given.
	declared     declaration.Declaration // empty except in a container
	tokenTTL     time.Duration
	tokenUses    int
	init         fsm.InitOptions
	fromBackup   *fromBackupOptions // nil without --from-backup
}

func readBootstrapFlags(c *cli.Context, f *cmdutil.Factory, cfg config.Config) (bootstrapOptions, error) {
	common, err := readHostFlags(c, f, cfg)
	opts := bootstrapOptions{
		hostOptions: common, settings: fsm.DefaultSettings(), hasDatabases: c.IsSet("database"),
		tokenTTL: c.Duration("token-ttl"), tokenUses: c.Int("token-uses"),
	}
	errs := []error{err, checkTTL(c.Duration("ttl"))}
	settings := &opts.settings
	if err := fsm.ClusterSettings(settings).Set("databases", strings.Join(c.StringSlice("database"), ",")); err != nil {
		errs = append(errs, cmdutil.Usagef("--database: %v", err))
	}
	if err := fsm.ClusterSettings(settings).Set("name", c.String("cluster-name")); err != nil {
		errs = append(errs, cmdutil.Usagef("--cluster-name: %v", err))
	}
	settings.TTL = c.Duration("ttl")
	if opts.adopt { // The server's present clients keep their access.
		settings.PostgresTLS, settings.ClosedByDefault = fsm.LinksOff, false
		if !opts.hasDatabases { // An existing server gets no new database by default.
			settings.Databases = nil
		}
	}
	if c.IsSet("from-backup") && f.DryRun {
		errs = append(errs, cmdutil.Usagef("--dry-run cannot be used with --from-backup"))
	}
	if c.IsSet("from-backup") {
		opts.fromBackup, err = readFromBackupFlags(c)
	} else if c.IsSet("to") || c.IsSet("backup-tool") || c.IsSet("timeline") {
		err = cmdutil.Usagef("--to, --backup-tool and --timeline need --from-backup")
	}
	var initErr error
	opts.init, initErr = readInitFlags(c)
	return opts, errlist.Join(append(errs, err, initErr)...)
}

// checkBootstrap returns an error unless this host can become the first node. It changes nothing.
func checkBootstrap(ctx context.Context, configFile string, opts bootstrapOptions) error {
	err := checkNotMember(statedir.Dir(opts.cfg.StateDir))
	if err != nil && !isBootstrapInterrupted(opts.cfg, configFile) {
		return err
	}
	if err := checkWritable(opts.cfg.StateDir); err != nil { // Several other checks would fail for the same reason.
		return err
	}
	free, fileErr := config.IsUnconfigured(configFile)
	if fileErr == nil && !free {
		fileErr = message.Errorf("configuration file %s already exists:"+
			"\nHINT: move it away, or choose another path with --config", configFile)
	}
	tools, hostErr := checkHost(ctx, opts.cfg, opts.adopt)
	if opts.proxy.isPortTaken(opts.cfg) {
		hostErr = errlist.Join(hostErr, config.NewProxyPortError(opts.proxy.listen))
	}
	if opts.cfg.Citus.Enabled && !opts.adopt && opts.fromBackup == nil && tools.IsCitusMissing() {
		hostErr = errlist.Join(hostErr, message.Errorf("the PostgreSQL in %s has no Citus:"+
			"\nHINT: add --no-citus for plain PostgreSQL, or install Citus as in docs/guide/install.md#citus",
			tools.Dir))
	}
	pg := opts.cfg.Complete().PostgreSQL
	return errlist.Join(fileErr, hostErr, checkDataForBootstrap(pg.User, pg.DataDir, opts.adopt),
		checkInitOptions(ctx, pg, tools, opts.init))
}

// isBootstrapInterrupted reports whether an earlier bootstrap has ended before its last step, which writes the
// configuration file. That cluster has never run, so a new one can replace it.
func isBootstrapInterrupted(cfg config.Config, configFile string) bool {
	_, hasNeverRun, _ := statedir.Dir(cfg.StateDir).LoadBootstrap() // Both results are false after an error.
	isUnconfigured, _ := config.IsUnconfigured(configFile)
	return hasNeverRun && isUnconfigured
}

func checkTTL(ttl time.Duration) error {
	if ttl < fsm.MinTTL {
		return fmt.Errorf("--ttl %s is too short: it must be at least %s, or a change of the Raft leader would "+
			"stop every primary", fsm.FormatDuration(ttl), fsm.FormatDuration(fsm.MinTTL))
	}
	return fsm.ClusterSettings(&fsm.Settings{}).Set("ttl", ttl.String())
}

func bootstrap(ctx context.Context, f *cmdutil.Factory, opts bootstrapOptions) error {
	cfg, dir := opts.cfg, statedir.Dir(opts.cfg.StateDir)
	cfg.Node.ID = uuid.New().String()
	opts.proxy.applyTo(&cfg.Proxy)
	m, err := newFirstNode(f, cfg.Complete(), opts)
	if err != nil {
		return err
	}
	var data initialData
	if opts.fromBackup != nil {
		data, err = restoreCoordinator(ctx, f, &cfg, *opts.fromBackup)
	} else if opts.adopt {
		data, err = inspectAdoptedData(ctx, f, &cfg, opts.hostOptions, false)
	}
	if err != nil {
		return err
	}
	m.command.Settings.Citus, m.id.Fixed = cfg.Citus.Enabled, statedir.FixedKeysOf(cfg)
	m.command.Node.Proxy = serverconfig.DescribeProxy(ctx, cfg) // The defaults of the first join depend on it.
	data.addToBootstrap(&m.command, opts.hasDatabases)
	// The first run of the agent could not recover from a refusal of this command.
	if err := ops.AsError(fsm.NewState().Simulate(f.Now(), m.command)); err != nil {
		return fmt.Errorf("cannot create the cluster: %w", err)
	}
	if former, err := dir.Load(); err == nil {
		f.Warn(fmt.Sprintf("this replaces cluster %s in %s, which was bootstrapped but has never run",
			former.ClusterID, dir))
	}
	if err := f.StopIfDryRun(ctx, describeBootstrap(m.command, data.notes)); err != nil {
		return err
	}
	if err := dir.DropIdentity(); err != nil { // That of an interrupted bootstrap does not match the new keys.
		return err
	}
	if data.promote != nil { // After an interruption, the host must not be a member yet.
		if err := data.promote(); err != nil {
			return err
		}
	}
	if err := m.write(dir); err != nil {
		return err
	}
	if err := data.installFor(f, cfg, transport.JoinResponse{Secrets: m.secrets}); err != nil {
		return errors.Join(err, m.remove(dir))
	}
	if err := saveConfig(cfg, f.ConfigFile); err != nil {
		return errors.Join(fmt.Errorf("could not write the configuration file: %w", err), m.remove(dir))
	}
	for _, g := range data.origin.Awaited {
		f.Note(fmt.Sprintf("restore worker group %d next: after you start this node, run %s", g,
			wording.JoinHint(data.origin, g)))
	}
	return m.print(f, cfg)
}

// describeBootstrap returns the text of a dry run. It omits the values of parameters, which may contain passwords.
func describeBootstrap(c fsm.Bootstrap, notes []string) string {
	kind := "PostgreSQL cluster without Citus"
	if c.Settings.Citus {
		kind = "Citus cluster"
	}
	lines := []string{
		fmt.Sprintf("This host becomes node %s of a new %s.", c.Node.Name, kind),
		"Managed databases: " + cmp.Or(message.List(c.Settings.Databases), "none"),
	}
	if names := slices.Sorted(maps.Keys(c.Adopted.Values)); len(names) > 0 {
		lines = append(lines, "Parameters that keep their values: "+strings.Join(names, ", "))
	}
	for _, note := range notes {
		lines = append(lines, "note: "+note)
	}
	return strings.Join(lines, "\n")
}

// checkDataForBootstrap requires an empty data directory for a new cluster, and a non-empty one for an adoption.
func checkDataForBootstrap(osUser, dataDir string, adopt bool) error {
	as, err := pghost.AccountFor(osUser, dataDir)
	if err != nil {
		return err
	}
	if err := datadir.CheckNotOnlyLostAndFound(as, dataDir); err != nil {
		return err
	}
	entries, err := as.ReadDir(dataDir)
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("could not read the data directory: %w", err)
	case !adopt && len(entries) > 0:
		return message.Errorf("data directory %s is not empty:\nHINT: take it over with --adopt, or move it away",
			dataDir)
	case adopt && len(entries) == 0:
		return fmt.Errorf("data directory %s is empty: there is nothing to adopt", dataDir)
	}
	return nil
}

// firstNode holds everything that bootstrap generates for the first node of a new cluster: its identity, certificates
// and passwords, the first Raft command, and a join token.
type firstNode struct {
	id       statedir.Identity
	material statedir.Material
	secrets  map[string]string
	command  fsm.Bootstrap
	token    credentials.IssuedToken
}

func newFirstNode(f *cmdutil.Factory, cfg config.Config, opts bootstrapOptions) (firstNode, error) {
	clusterID, node := uuid.New().String(), statedir.Member(cfg, fsm.NodeID(cfg.Node.ID))
	m := firstNode{
		id: statedir.Identity{ClusterID: clusterID, Incarnation: 1, NodeID: node.ID, Name: node.Name},
		secrets: map[string]string{
			statedir.Superuser: statedir.NewPassword(), statedir.Replication: statedir.NewPassword(),
		},
	}
	ca, err := pki.NewCA(clusterID, f.Now())
	if err != nil {
		return m, fmt.Errorf("could not generate the CA: %w", err)
	}
	m.material, err = issueNodeMaterial(ca, node, f.Now())
	if err != nil {
		return m, err
	}
	m.token, err = credentials.NewToken(clusterID, ca.Fingerprint(), cfg.Advertise, f.Now(),
		credentials.TokenOptions{TTL: opts.tokenTTL, Uses: opts.tokenUses})
	if err != nil {
		return m, fmt.Errorf("could not generate the join token: %w", err)
	}
	m.command = fsm.Bootstrap{ClusterID: clusterID, Incarnation: 1, Settings: opts.settings, Node: node}
	m.command.Init = opts.init
	m.command.Declared.HBA = opts.declared.HBA
	m.command.DeclaredSettings = slices.Sorted(maps.Keys(opts.declared.Settings))
	if opts.tokenUses > 0 {
		m.command.Token = &m.token.Record
	}
	return m, nil
}

// issueNodeMaterial generates a key for the node n, and signs a certificate for it. The result also contains the CA's
// certificate and key.
func issueNodeMaterial(ca *pki.CA, n fsm.Node, now time.Time) (m statedir.Material, err error) {
	key, csr, err := pki.NewKeyAndCSR()
	if err != nil {
		return m, fmt.Errorf("could not generate the node's key: %w", err)
	}
	cert, err := ca.SignCSR(csr, string(n.ID), n.Name, now)
	if err != nil {
		return m, fmt.Errorf("could not sign the node's certificate: %w", err)
	}
	caKey, err := ca.KeyPEM()
	if err != nil {
		return m, fmt.Errorf("could not encode the CA's key: %w", err)
	}
	return statedir.Material{Cert: cert, Key: key, CA: ca.CertPEM(), CAKey: caKey}, nil
}

// write saves the first node's files in the state directory. It writes identity.json last, because that file makes the
// host a member.
func (m firstNode) write(dir statedir.Dir) error {
	if err := dir.SaveMaterial(m.material); err != nil {
		return err
	}
	if err := dir.SaveSecrets(m.secrets); err != nil {
		return err
	}
	b, err := json.Marshal(m.command)
	if err != nil {
		return fmt.Errorf("could not encode the initial cluster state: %w", err)
	}
	if err := durable.WritePrivateFile(dir.BootstrapFile(), b); err != nil {
		return fmt.Errorf("could not write the initial cluster state: %w", err)
	}
	return dir.Save(m.id)
}

// remove deletes the first node's files from the state directory, so that a failed bootstrap can be repeated.
func (m firstNode) remove(dir statedir.Dir) error {
	return errors.Join(
		os.Remove(dir.File()), os.Remove(dir.BootstrapFile()),
		os.RemoveAll(filepath.Dir(dir.CAFile())), os.RemoveAll(filepath.Dir(dir.SecretFile(statedir.Superuser))),
	)
}

func (m firstNode) print(f *cmdutil.Factory, cfg config.Config) error {
	result := struct {
		ClusterID string     `json:"cluster_id"`
		NodeID    fsm.NodeID `json:"node_id"`
		Config    string     `json:"config"`
		Token     string     `json:"token"`
		Join      string     `json:"join"`
	}{m.id.ClusterID, m.id.NodeID, f.ConfigFile, m.token.Text, m.token.CommandLine("join")}
	return f.Print(result, func(w tty.Stream) {
		node := m.id.Name
		if m.command.Settings.Citus {
			node += fmt.Sprintf(", group %d", cfg.Node.Group)
		}
		fmt.Fprintf(w, "cluster %s is ready to run; its first node is %s\n", m.id.ClusterID, node)
		fmt.Fprintf(w, "configuration  %s\n%sstart it with  %s\n\n", f.ConfigFile, describeProxyPort(cfg.Proxy),
			chooseStartCommand(f.ConfigFile))
		fmt.Fprintf(w, "on every other host (%s, until %s; add %s):\n  %s\n",
			view.Pluralize(m.token.Record.Uses, "use", "uses"), render.Time(m.token.Record.Expires),
			cmdutil.JoinFlags(m.command.Settings.Citus), result.Join)
	})
}
