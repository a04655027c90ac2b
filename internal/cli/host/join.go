package host

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/version"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func joinVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name:      "join",
		Usage:     "make this host a node of an existing cluster",
		ArgsUsage: "[ADDRESS]",
		Description: "Checks the cluster's CA by the token's fingerprint, gets a certificate and writes the configuration file. It may be repeated.\n" +
			"Example: matriarch join 10.0.0.11:7400 --token mt1.... --name work1-1 --group 1\n" +
			"         matriarch join 10.0.0.11:7400 --token mt1.... --arbiter --zone c",
		Flags: slices.Concat([]cli.Flag{
			&cli.BoolFlag{Name: "arbiter", Usage: "only vote, without PostgreSQL and without the cluster's secrets: the third host beside two with a database"},
			&cli.BoolFlag{Name: "adopt", Usage: "take over the Citus worker that is in the data directory, running or stopped; its group comes from the data"},
			&cli.BoolFlag{Name: "from-backup", Usage: "restore --group as the first node of that group, in a cluster that 'bootstrap --from-backup' made"},
			&cli.BoolFlag{Name: "rebalance", Usage: "move shards to this host's group once it is registered with Citus; without: 'matriarch citus rebalance' does, later"},
		}, cmdutil.TokenFlags("join token, the `TOKEN` that bootstrap or 'matriarch token create' printed"), hostFlags()),
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			opts, err := readJoinFlags(c, f)
			if err != nil {
				return err
			}
			return join(c.Context, f, opts)
		},
	}
}

// ofServers are the flags that mean nothing to an arbiter.
var ofServers = []string{
	"adopt", "from-backup",
	"rebalance", "group", "pg-listen", "proxy-coordinator", "proxy-worker", "proxy-standby", "pg-bin", "data-dir", "wal-dir", "tablespace-map", "pg-user", "tag", "no-citus",
}

const joinLimit = 30 * time.Second

type joinOptions struct {
	hostOptions

	addr                  string
	token                 pki.Token
	hasName               bool // --name was given.
	fromBackup, rebalance bool
}

func readJoinFlags(c *cli.Context, f *cmdutil.Factory) (opts joinOptions, err error) {
	opts = joinOptions{hasName: c.IsSet("name"), fromBackup: c.Bool("from-backup"), rebalance: c.Bool("rebalance")}
	for _, name := range c.LocalFlagNames() {
		if c.Bool("arbiter") && slices.Contains(ofServers, name) {
			return opts, cmdutil.Usagef("--%s is for a node with a PostgreSQL, which an arbiter does not have", name)
		}
	}
	if c.Bool("adopt") && opts.fromBackup {
		return opts, cmdutil.Usagef("--adopt takes existing data, --from-backup needs an empty data directory: use one")
	}
	if opts.token, err = cmdutil.ReadToken(c); err != nil {
		return opts, err
	}
	if opts.addr = cmp.Or(c.Args().First(), opts.token.Server); opts.addr == "" {
		return opts, cmdutil.Usagef("join needs the address of a node of the cluster")
	}
	opts.hostOptions, err = readHostFlags(c, f)
	if old, err := f.LoadConfig(); err == nil && !c.IsSet("state-dir") {
		opts.cfg.StateDir = old.StateDir // A repeated join need not name the directory again.
	}
	return opts, err
}

func join(ctx context.Context, f *cmdutil.Factory, opts joinOptions) error {
	cfg := opts.cfg
	dir := identity.Dir(cfg.StateDir)
	knownID, err := joinedBefore(f, opts, &cfg)
	if err != nil {
		return err
	}
	tools, err := hostTools(cfg, knownID != "", opts.adopt)
	if err != nil {
		return err
	}
	d, err := openDraft(dir)
	if err != nil {
		return err
	}
	cfg.Node.ID = cmp.Or(knownID, d.NodeID)
	res, err := becomeMember(ctx, f, opts, &cfg, d, tools.Version.Major())
	if err != nil {
		return err
	}
	if err := saveConfig(cfg, f.ConfigFile); err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	noteLibraries(f, tools, cfg)
	f.Warn(res.Warnings...)
	if opts.rebalance {
		if err := os.WriteFile(dir.RebalanceFile(), nil, 0o600); err != nil {
			return fmt.Errorf("record the rebalance request (the node has joined; 'matriarch citus rebalance' does it later): %w", err)
		}
	}
	result := map[string]string{"cluster_id": res.ClusterID, "node_id": cfg.Node.ID, "config": f.ConfigFile}
	return f.Print(result, func(w io.Writer) {
		fmt.Fprintf(w, "%s has joined cluster %s\nconfiguration  %s\nstart it with  matriarch run --config %s\n", called(cfg.Node), res.ClusterID, f.ConfigFile, f.ConfigFile)
	})
}

// becomeMember asks the cluster, and hands existing data over only when the cluster has accepted it.
func becomeMember(ctx context.Context, f *cmdutil.Factory, opts joinOptions, cfg *config.Config, d draft, pgMajor int) (res transport.JoinResponse, err error) {
	data, err := broughtAlong(ctx, f, opts, cfg)
	if err != nil {
		return res, err
	}
	req, err := joinRequest(cfg.Complete(), d, pgMajor)
	if from := data.origin.Source; from != nil {
		req.Point = from.Point
	}
	if err == nil && data.census != nil {
		req.Census, err = json.Marshal(data.census.Of(fsm.GroupID(req.Group)))
	}
	if err != nil {
		return res, err
	}
	joinCtx, cancel := context.WithTimeout(ctx, joinLimit)
	defer cancel()
	network := transport.TCP{Source: transport.SourceOf(cfg.Listen)}
	if res, err = transport.Join(joinCtx, network, opts.addr, opts.token, req); err != nil {
		return res, err
	}
	localParameters := maps.Clone(cfg.PostgreSQL.Parameters)
	if err := settle(identity.Dir(cfg.StateDir), cfg, d, res); err != nil {
		return res, err
	}
	if opts.adopt { // a worker does not get the coordinator's
		cfg.PostgreSQL.Parameters = localParameters
	}
	if err := data.handOver(f, *cfg, res.Secrets); err != nil {
		return res, fmt.Errorf("%w; then repeat this command", err)
	}
	return res, nil
}

// broughtAlong is the data of a group's first node. A join that has written its configuration has handed it over.
func broughtAlong(ctx context.Context, f *cmdutil.Factory, opts joinOptions, cfg *config.Config) (existing, error) {
	if !opts.adopt && !opts.fromBackup {
		return existing{}, nil
	}
	if isFirstJoin, err := config.Free(f.ConfigFile); err != nil || !isFirstJoin {
		return existing{}, err
	}
	if opts.fromBackup {
		return copyWorker(ctx, f, *cfg, opts.addr, opts.token)
	}
	return examineExisting(ctx, f, cfg, opts.group, true)
}

func called(n config.Node) string {
	if n.Arbiter {
		return n.Name + ", an arbiter,"
	}
	return fmt.Sprintf("%s of group %d", n.Name, n.Group)
}

// noteLibraries says what PostgreSQL would not start without.
func noteLibraries(f *cmdutil.Factory, tools pghost.Tools, cfg config.Config) {
	for _, lib := range tools.MissingLibraries(cfg.PostgreSQL.Parameters["shared_preload_libraries"]) {
		fmt.Fprintf(f.Err, "note: the cluster's PostgreSQL loads %s, which is not installed on this host: install its package first, or PostgreSQL does not start here\n", lib)
	}
}

// joinedBefore lets a join be repeated: the same node renews its certificate. Another cluster's state is never overwritten.
func joinedBefore(f *cmdutil.Factory, opts joinOptions, cfg *config.Config) (nodeID string, err error) {
	dir := identity.Dir(cfg.StateDir)
	if !dir.Exists() {
		if free, err := config.Free(f.ConfigFile); err != nil {
			return "", err
		} else if !free {
			return "", fmt.Errorf("%s exists, but the state directory %s belongs to no cluster: move the file away, or name another with --config", f.ConfigFile, dir)
		}
		return "", nil
	}
	id, err := dir.Load()
	if err != nil {
		return "", err
	}
	if id.ClusterID != opts.token.ClusterID {
		return "", fmt.Errorf("this host is node %s of cluster %s; the token is for cluster %s: nothing was changed", id.Name, id.ClusterID, opts.token.ClusterID)
	}
	if old, err := f.LoadConfig(); err == nil { // what was configured by hand since stays
		if opts.hasName && cfg.Node.Name != old.Node.Name || cfg.Node.Arbiter && !old.Node.Arbiter ||
			opts.group != nil && (cfg.Node.Group != old.Node.Group || old.Node.Arbiter) {
			return "", fmt.Errorf("this host is node %s already and cannot become %s: nothing was changed; take it out with `matriarch remove %s` first, then join with an empty state directory",
				called(old.Node), strings.TrimSuffix(called(cfg.Node), ","), old.Node.Name)
		}
		*cfg = old
	}
	return string(id.NodeID), nil
}

// hostTools checks the host before a first join; a repeated one finds its own ports in use.
func hostTools(cfg config.Config, isRepeated, adopt bool) (pghost.Tools, error) {
	if isRepeated && cfg.Node.Arbiter {
		return pghost.Tools{}, nil
	}
	if isRepeated {
		return pghost.FindTools(cfg.PostgreSQL.BinDir)
	}
	return checkHost(cfg, adopt)
}

// draft is what must not change between two tries of one join: else the first would have taken the name.
type draft struct {
	NodeID string `json:"node_id"`
	Key    []byte `json:"key"`
	CSR    []byte `json:"csr"`
}

func draftFile(dir identity.Dir) string { return filepath.Join(string(dir), "join.json") }

func openDraft(dir identity.Dir) (d draft, err error) {
	b, err := os.ReadFile(draftFile(dir))
	switch {
	case err == nil:
		if err := json.Unmarshal(b, &d); err != nil {
			return d, fmt.Errorf("read %s: %w: remove it and join again", draftFile(dir), err)
		}
		return d, nil
	case !errors.Is(err, fs.ErrNotExist):
		return d, fmt.Errorf("read the unfinished join: %w", err)
	}
	d.NodeID = uuid.NewString()
	if d.Key, d.CSR, err = pki.NewKeyAndCSR(); err != nil {
		return d, fmt.Errorf("make the node's key: %w", err)
	}
	if b, err = json.Marshal(d); err != nil {
		return d, fmt.Errorf("encode the join: %w", err)
	}
	if err := account.Passage(string(dir)); err != nil {
		return d, fmt.Errorf("make the state directory: %w", err)
	}
	if err := renameio.WriteFile(draftFile(dir), b, 0o600); err != nil {
		return d, fmt.Errorf("begin the join: %w", err)
	}
	return d, nil
}

func joinRequest(cfg config.Config, d draft, pgMajor int) (transport.JoinRequest, error) {
	data, err := "", error(nil)
	if !cfg.Node.Arbiter {
		data, err = datadir.DataSystemID(cfg.PostgreSQL.User, cfg.PostgreSQL.DataDir)
	}
	n := identity.Member(cfg, fsm.NodeID(cfg.Node.ID))
	return transport.JoinRequest{
		NodeID: cfg.Node.ID, Name: n.Name, CSR: d.CSR, Group: int(n.Group), Zone: n.Zone, Tags: identity.TagsToWire(n.Tags), Version: version.Number, Commands: fsm.Protocol,
		Addresses: transport.Addresses{Peer: n.Peer, PG: n.Postgres, API: n.API}, Now: time.Now(), PGVersion: pgMajor, SystemID: data,
	}, err
}

// leaveOldLog sets the Raft log of an older incarnation aside. It names the voters of then: two nodes that kept theirs would
// elect each other and overwrite what was recovered.
func leaveOldLog(dir identity.Dir, raftDir string, incarnation uint64) error {
	if !dir.Exists() {
		return nil
	}
	id, err := dir.Load()
	if err != nil {
		return err
	}
	if id.Incarnation == incarnation {
		return nil
	}
	aside := fmt.Sprintf("%s.incarnation-%d-%s", raftDir, id.Incarnation, time.Now().UTC().Format("20060102T150405"))
	if err := os.Rename(raftDir, aside); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("set the Raft log of incarnation %d aside: %w", id.Incarnation, err)
	}
	return nil
}

// settle makes this host what the cluster answered.
func settle(dir identity.Dir, cfg *config.Config, d draft, res transport.JoinResponse) error {
	if cfg.Node.Arbiter && (len(res.CAKeyPEM) > 0 || len(res.Secrets) > 0) {
		return errors.New("the cluster answered with its secrets, which an arbiter must not have: nothing was written; upgrade matriarch on every node")
	}
	if err := identity.TakeAccess(cfg, res.Settings); err != nil {
		return err
	}
	if err := leaveOldLog(dir, cfg.Complete().RaftDir, res.Incarnation); err != nil {
		return err
	}
	return enter(dir, *cfg, d, res)
}

// enter writes what the cluster gave; identity.json comes last.
func enter(dir identity.Dir, cfg config.Config, d draft, res transport.JoinResponse) error {
	if err := dir.SaveMaterial(identity.Material{Cert: res.CertPEM, Key: d.Key, CA: res.CAPEM, CAKey: res.CAKeyPEM}); err != nil {
		return err
	}
	var rot identity.Rotation
	if r := res.Rotation; r != nil {
		rot = identity.Rotation{NextCert: r.NextCA, NextKey: r.NextCAKey, OldCert: r.OldCA, OldKey: r.OldCAKey}
	}
	if err := dir.SaveRotation(rot); err != nil {
		return err
	}
	if err := dir.SaveSecrets(res.Secrets); err != nil {
		return err
	}
	var peers []identity.Peer
	for _, p := range res.Peers {
		peers = append(peers, identity.Peer{ID: fsm.NodeID(p.NodeID), Name: p.Name, Addr: p.Addr})
	}
	if err := dir.SavePeers(peers); err != nil {
		return err
	}
	id := identity.Identity{ClusterID: res.ClusterID, Incarnation: res.Incarnation, NodeID: fsm.NodeID(cfg.Node.ID), Name: cfg.Node.Name}
	if err := dir.Save(id); err != nil {
		return err
	}
	if err := os.Remove(draftFile(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("end the join: %w", err)
	}
	return nil
}
