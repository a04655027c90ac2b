package host

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport/pki"
)

func bootstrapVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:  "bootstrap",
		Usage: "make this host the first node of a new cluster",
		Description: "Makes the cluster's CA and passwords, writes the configuration file and prints one line that makes any other host join.\n" +
			"Example: matriarch bootstrap --name coord-1 --advertise 10.0.0.11:7400",
		Flags: append(append(hostFlags(), fromBackupFlags()...),
			&cli.StringSliceFlag{Name: "database", Usage: "database that every group has; repeatable", Value: cli.NewStringSlice(fsm.DefaultSettings().Databases...)},
			&cli.DurationFlag{Name: "ttl", Usage: "length of a primary's lease", Value: fsm.DefaultSettings().TTL},
			&cli.BoolFlag{Name: "adopt", Usage: "take over the PostgreSQL that is in the data directory, running or stopped"},
			&cli.DurationFlag{Name: "token-ttl", Usage: "how long the printed join token is valid", Value: 24 * time.Hour},
			&cli.IntFlag{Name: "token-uses", Usage: "how many hosts may use it", Value: 50}),
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error { return bootstrap(c, f) },
	}
}

type bootstrapResult struct {
	ClusterID string `json:"cluster_id" yaml:"cluster_id"`
	NodeID    string `json:"node_id" yaml:"node_id"`
	Config    string `json:"config" yaml:"config"`
	Token     string `json:"token" yaml:"token"`
	Join      string `json:"join" yaml:"join"`
}

// setDatabases takes the names that 'config set databases=' takes.
func setDatabases(c *cli.Context, set *fsm.Settings) error {
	if err := fsm.ClusterSettings(set).Set("databases", strings.Join(c.StringSlice("database"), ",")); err != nil {
		return cmdutil.Usagef("--database: %v", err)
	}
	return nil
}

func bootstrap(c *cli.Context, f *cmdutil.Factory) error {
	cfg, err := hostConfig(c, f)
	if err != nil {
		return err
	}
	if err := setDatabases(c, new(fsm.Settings)); err != nil {
		return err
	}
	dir := identity.Dir(cfg.StateDir)
	if err := member(dir); err != nil {
		return err
	}
	if free, err := config.Free(f.ConfigFile); err != nil {
		return err
	} else if !free {
		return fmt.Errorf("%s exists: bootstrap writes this file; move it away, or name another with --config", f.ConfigFile)
	}
	if _, err := checkHost(cfg, c.Bool("adopt")); err != nil {
		return err
	}
	full := cfg.Complete()
	if c.Duration("ttl") < fsm.MinTTL {
		return fmt.Errorf("--ttl %s: at least %s, or one change of the Raft leader stops every primary", c.Duration("ttl"), fsm.MinTTL)
	}
	if err := checkDataForBootstrap(full.PostgreSQL.User, full.PostgreSQL.DataDir, c.Bool("adopt")); err != nil {
		return err
	}
	m, err := newMembership(c, &cfg)
	if err != nil {
		return err
	}
	return m.found(c, f, cfg, dir)
}

// found writes the first node, with the data that it brings along.
func (m membership) found(c *cli.Context, f *cmdutil.Factory, cfg config.Config, dir identity.Dir) (err error) {
	var data existing
	switch {
	case c.IsSet("from-backup"):
		data, err = copyCoordinator(c, f, &cfg)
		m.first.Settings.Citus = cfg.Citus.Enabled
	case c.IsSet("to") || c.IsSet("backup-tool") || c.IsSet("timeline"):
		err = cmdutil.Usagef("--to, --backup-tool and --timeline need --from-backup")
	case c.Bool("adopt"):
		data, err = examineExisting(c, f, &cfg, false)
	}
	if err != nil {
		return err
	}
	data.begin(c, &m.first)
	if err := m.write(dir); err != nil {
		return err
	}
	if err := data.handOver(f, cfg, m.secrets); err != nil {
		return errors.Join(err, m.undo(dir))
	}
	if err := saveConfig(cfg, f.ConfigFile); err != nil {
		return errors.Join(fmt.Errorf("write the configuration: %w", err), m.undo(dir))
	}
	for _, g := range data.origin.Awaited {
		f.Note(fmt.Sprintf("worker group %d comes next: once this node runs, run %s", g, data.origin.HowToJoin(g)))
	}
	return m.print(f, cfg.Complete())
}

// checkDataForBootstrap refuses to begin a new database beside an old one.
func checkDataForBootstrap(osUser, dataDir string, adopt bool) error {
	as, err := pghost.AccountFor(osUser, dataDir)
	if err != nil {
		return err
	}
	if err := datadir.RefuseMountPoint(as, dataDir); err != nil {
		return err
	}
	entries, err := as.ReadDir(dataDir)
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("data directory: %w", err)
	case !adopt && len(entries) > 0:
		return fmt.Errorf("data directory %s is not empty: take it over with --adopt, or move it away", dataDir)
	case adopt && len(entries) == 0:
		return fmt.Errorf("data directory %s is empty: there is nothing to adopt", dataDir)
	}
	return nil
}

// membership is all that makes a host the first node.
type membership struct {
	id       identity.Identity
	material identity.Material
	secrets  map[string]string
	first    fsm.Bootstrap
	token    string
}

func newMembership(c *cli.Context, cfg *config.Config) (membership, error) {
	now := time.Now()
	cluster, nodeID := uuid.NewString(), uuid.NewString()
	cfg.Node.ID = nodeID
	full := cfg.Complete()
	m := membership{
		id:      identity.Identity{ClusterID: cluster, Incarnation: 1, NodeID: fsm.NodeID(nodeID), Name: cfg.Node.Name},
		secrets: map[string]string{identity.Superuser: identity.NewPassword(), identity.Replication: identity.NewPassword()},
	}
	ca, err := pki.NewCA(cluster, now)
	if err != nil {
		return m, fmt.Errorf("make the CA: %w", err)
	}
	key, csr, err := pki.NewKeyAndCSR()
	if err != nil {
		return m, fmt.Errorf("make the node's key: %w", err)
	}
	cert, err := ca.SignCSR(csr, nodeID, cfg.Node.Name, now)
	if err != nil {
		return m, fmt.Errorf("sign the node's certificate: %w", err)
	}
	caKey, err := ca.KeyPEM()
	if err != nil {
		return m, fmt.Errorf("make the CA: %w", err)
	}
	m.material = identity.Material{Cert: cert, Key: key, CA: ca.CertPEM(), CAKey: caKey}
	expires := now.Add(c.Duration("token-ttl"))
	t := pki.NewToken(cluster, ca.Fingerprint(), expires, full.Advertise)
	if m.token, err = t.Encode(); err != nil {
		return m, fmt.Errorf("make the join token: %w", err)
	}
	set := fsm.DefaultSettings()
	if err := setDatabases(c, &set); err != nil {
		return m, err
	}
	set.TTL, set.Citus = c.Duration("ttl"), !c.Bool("no-citus")
	if c.Bool("adopt") { // who uses the server now goes on as before
		set.PostgresTLS, set.ClosedByDefault = fsm.LinksOff, false
	}
	m.first = fsm.Bootstrap{
		ClusterID: cluster, Incarnation: 1, Settings: set, Node: identity.Member(full, fsm.NodeID(nodeID)),
		Token: &fsm.Token{ID: t.ID, Hash: pki.HashSecret(t.Secret), Expires: expires.UTC().Truncate(time.Second), Uses: c.Int("token-uses"), Made: now.UTC().Truncate(time.Second)},
	}
	return m, nil
}

// write puts everything in place; identity.json comes last and makes it count.
func (m membership) write(dir identity.Dir) error {
	if err := dir.SaveMaterial(m.material); err != nil {
		return err
	}
	if err := dir.SaveSecrets(m.secrets); err != nil {
		return err
	}
	b, err := json.Marshal(m.first)
	if err != nil {
		return fmt.Errorf("encode the first command: %w", err)
	}
	if err := renameio.WriteFile(dir.FirstFile(), b, 0o600); err != nil {
		return fmt.Errorf("write the first command: %w", err)
	}
	return dir.Save(m.id)
}

// undo takes back what write did, so that a failed bootstrap can be repeated.
func (m membership) undo(dir identity.Dir) error {
	return errors.Join(
		os.Remove(dir.File()), os.Remove(dir.FirstFile()),
		os.RemoveAll(filepath.Dir(dir.CAFile())), os.RemoveAll(filepath.Dir(dir.SecretFile(identity.Superuser))),
	)
}

func (m membership) print(f *cmdutil.Factory, cfg config.Config) error {
	r := bootstrapResult{
		ClusterID: m.id.ClusterID, NodeID: string(m.id.NodeID), Config: f.ConfigFile, Token: m.token,
		Join: cmdutil.IssuedToken{Text: m.token, Addr: cfg.Advertise}.CommandLine("join"),
	}
	return f.Print(r, func(io.Writer) {
		fmt.Fprintf(f.Out, "cluster %s is ready to run; its first node is %s, group %d\n", r.ClusterID, m.id.Name, cfg.Node.Group)
		fmt.Fprintf(f.Out, "configuration  %s\n", r.Config)
		fmt.Fprintf(f.Out, "start it with  matriarch run --config %s\n\n", r.Config)
		fmt.Fprintf(f.Out, "on every other host (%d uses, until %s; add --name and --group):\n  %s\n", m.first.Token.Uses, render.Time(m.first.Token.Expires), r.Join)
	})
}
