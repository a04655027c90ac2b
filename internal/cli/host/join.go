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
	"syscall"
	"time"
	"uuid"

	"github.com/urfave/cli/v2"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tty"
	"matriarch/internal/util/version"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/hostcheck"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func joinCommand(f *cmdutil.Factory) *cli.Command {
	cfg := config.Default()
	return &cli.Command{
		Name:      "join",
		Usage:     "add this host to an existing cluster",
		ArgsUsage: "[ADDRESS]",
		Description: "Verifies the cluster's CA against the fingerprint in the token, obtains a certificate, and " +
			"writes the configuration file. It is safe to run the command again.\n" +
			"Example: matriarch join 10.0.0.11:7400 --token mt1.... --name db2\n" +
			"         matriarch join 10.0.0.11:7400 --token mt1.... --arbiter --zone c\n" +
			"With Citus:\n   matriarch join 10.0.0.11:7400 --token mt1.... --name work1-1 --group 1",
		Flags: slices.Concat([]cli.Flag{
			cmdutil.BoolFlag("arbiter",
				"join as an arbiter, which only votes in Raft and has neither PostgreSQL nor the cluster's "+
					"secrets; use it as the third host beside two database hosts"),
			cmdutil.BoolFlag("adopt",
				"keep the server in the data directory: a running standby of the cluster's primary; with Citus, also "+
					"a worker's primary, and the group is read from the Citus metadata"),
			cmdutil.BoolFlag("from-backup",
				"with Citus, restore the first node of --group from a backup, in a cluster created with "+
					"'bootstrap --from-backup'"),
			cmdutil.BoolFlag("rebalance",
				"with Citus, move shards to this node's group once it is registered; otherwise run 'matriarch citus "+
					"rebalance' later"),
		}, cmdutil.TokenFlags("join token, the `TOKEN` that bootstrap or 'matriarch token create' printed"),
			promoteFlags(), hostFlags(&cfg), certificateFlags(&cfg)),
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			opts, err := readJoinFlags(c, f, cfg)
			return join(c.Context, f, opts, err)
		},
	}
}

// serverOnlyFlags names the flags of "matriarch join" that apply only to a node with PostgreSQL. They are refused
// together with --arbiter.
var serverOnlyFlags = []string{
	"adopt", "from-backup", "rebalance", "group", "pg-listen", "proxy-primary", "proxy-coordinator", "proxy-worker",
	"proxy-standby", "proxy-mode", "pg-bin", "data-dir", "wal-dir", "tablespace-map", "pg-user", "tag", "no-citus",
	"cert-file", "key-file", "ca-file",
}

const (
	joinTimeout       = 30 * time.Second
	joinCheckTimeout  = 5 * time.Second // for the cluster's objections to a join that the host has already refused
	joinRetryInterval = 250 * time.Millisecond
)

type joinOptions struct {
	hostOptions

	addr                  string
	token                 pki.Token
	nodeID                fsm.NodeID // the ID of a member that has lost its state directory; normally empty
	hasName               bool       // --name was given.
	fromBackup, rebalance bool
	lockedRoles           []string // see newcluster.Copier.LockedRoles
}

func readJoinFlags(c *cli.Context, f *cmdutil.Factory, cfg config.Config) (opts joinOptions, err error) {
	opts = joinOptions{hasName: c.IsSet("name"), fromBackup: c.Bool("from-backup"), rebalance: c.Bool("rebalance")}
	var errs []error
	for _, name := range serverOnlyFlags {
		if c.Bool("arbiter") && c.IsSet(name) {
			errs = append(errs,
				cmdutil.Usagef("--%s cannot be used with --arbiter, because an arbiter has no PostgreSQL", name))
		}
	}
	if c.Bool("adopt") && opts.fromBackup {
		errs = append(errs, cmdutil.Usagef("--adopt and --from-backup cannot be used together:"+
			"\nHINT: --adopt takes existing data, and --from-backup needs an empty data directory"))
	}
	opts.token, err = cmdutil.ReadToken(c)
	opts.addr = cmp.Or(c.Args().First(), opts.token.Server)
	if err == nil && opts.addr == "" {
		err = cmdutil.Usagef("join needs the address of a node of the cluster")
	}
	errs = append(errs, err)
	opts.hostOptions, err = readHostFlags(c, f, cfg)
	if old, err := f.LoadConfig(); err == nil {
		opts.proxy = proxyDefaults{} // A repeated join keeps the file's proxy settings.
		if !c.IsSet("state-dir") {
			opts.cfg.StateDir = old.StateDir // A repeated join need not name the directory again.
		}
	}
	return opts, errlist.Join(append(errs, err)...)
}

// join adds this host to the cluster. It returns flagErr, the error of readJoinFlags, together with the host's errors.
func join(ctx context.Context, f *cmdutil.Factory, opts joinOptions, flagErr error) error {
	cfg := opts.cfg
	dir := statedir.Dir(cfg.StateDir)
	knownID, previousErr := checkPreviousJoin(f, opts, &cfg)
	var tools pghost.Tools
	var err error
	if !dir.Exists() { // Otherwise the node may be running, and then its own ports are in use.
		tools, err = checkHost(ctx, cfg, opts.adopt)
	} else if !cfg.Node.Arbiter {
		tools, err = pghost.FindTools(cfg.PostgreSQL.BinDir)
	}
	if opts.fromBackup && tools.IsCitusMissing() { // The cluster would object only after the restore.
		err = errlist.Join(err, message.Errorf("the PostgreSQL in %s has no Citus, which a worker's backup needs:"+
			"\nHINT: install it as in docs/guide/install.md#citus", tools.Dir))
	}
	pending, pendingErr := loadPendingJoin(dir)
	cfg.Node.ID = cmp.Or(knownID, string(opts.nodeID), pending.NodeID)
	if err := errlist.Join(flagErr, previousErr, err, pendingErr); err != nil {
		if previousErr != nil || pendingErr != nil { // The node's ID is unknown.
			return err
		}
		return errlist.Join(err, fetchClusterObjections(ctx, opts, cfg, pending, tools))
	}
	discard, err := pending.save(dir)
	if err != nil {
		return err
	}
	res, mayBeAdmitted, err := requestMembership(ctx, f, opts, &cfg, pending, tools)
	if err != nil {
		if !mayBeAdmitted {
			discard()
		}
		return err
	}
	if err := saveConfig(cfg, f.ConfigFile); err != nil {
		return fmt.Errorf("could not write the configuration file: %w", err)
	}
	const preload = "shared_preload_libraries"
	for _, lib := range tools.MissingLibraries(preload, cmp.Or(cfg.PostgreSQL.Parameters[preload], res.Libraries)) {
		f.Note("the cluster's PostgreSQL loads " + lib + ", which is not installed on this host: " +
			"install its package first, or PostgreSQL does not start here")
	}
	warnOfUnmetNeeds(ctx, f, tools, res)
	f.Warn(append(res.Warnings, listCertificateWarnings(cfg.Complete(), res)...)...)
	if opts.rebalance {
		if err := durable.WritePrivateFile(dir.RebalanceFile(), nil); err != nil {
			return message.Errorf("the node has joined, but the rebalance request could not be saved: %w;"+
				"\nHINT: run 'matriarch citus rebalance' later", err)
		}
	}
	result := map[string]string{"cluster_id": res.ClusterID, "node_id": cfg.Node.ID, "config": f.ConfigFile}
	return f.Print(result, func(w tty.Stream) {
		fmt.Fprintf(w, "%s has joined cluster %s\nconfiguration  %s\n%sstart it with  %s\n",
			describeNode(cfg.Node, cfg.Citus.Enabled), res.ClusterID, f.ConfigFile,
			describeProxyPort(cfg.Proxy), chooseStartCommand(f.ConfigFile))
	})
}

// warnOfUnmetNeeds says what the group's data needs and is missing here. The host may still join, because a standby
// with a newer system is how an upgrade begins.
func warnOfUnmetNeeds(ctx context.Context, f *cmdutil.Factory, tools pghost.Tools, res transport.JoinResponse) {
	var needs []fsm.HostNeed
	if json.Unmarshal(res.HostNeeds, &needs) != nil { // An arbiter gets no needs, and an older release sends none.
		return
	}
	for _, fault := range hostcheck.CheckNewHost(ctx, tools, needs) {
		f.Warn("this host is not fit to be the primary: " + fault.String())
	}
}

// fetchClusterObjections completes the host's objections to a join with those of the cluster. It neither uses up the
// token nor changes anything. The cluster is not asked if the request would be incomplete: --adopt and --from-backup
// take parts of the request from data that is not prepared yet.
func fetchClusterObjections(
	ctx context.Context, opts joinOptions, cfg config.Config, pending pendingJoin, tools pghost.Tools,
) error {
	if opts.token.ID == "" || opts.addr == "" || opts.adopt || opts.fromBackup || cfg.Validate() != nil {
		return nil
	}
	req, err := newJoinRequest(cfg.Complete(), pending, tools.Version.Major())
	req.IsCitusMissing = tools.IsCitusMissing()
	if opts.proxy.isPortTaken(cfg) {
		req.TakenProxyAddress = opts.proxy.listen
	}
	ctx, cancel := context.WithTimeout(ctx, joinCheckTimeout)
	defer cancel()
	network := transport.TCP{Source: transport.SourceOf(cfg.Listen)}
	return errlist.Join(err, transport.CheckJoin(ctx, network, opts.addr, opts.token, req))
}

// requestMembership asks the cluster to admit this node, and saves the certificate and secrets from the response. It
// changes an existing data directory only after the cluster has accepted the node. mayBeAdmitted is false only if this
// attempt has certainly not added the node to the cluster.
func requestMembership(
	ctx context.Context, f *cmdutil.Factory, opts joinOptions, cfg *config.Config, pending pendingJoin,
	tools pghost.Tools,
) (res transport.JoinResponse, mayBeAdmitted bool, err error) {
	data, err := prepareInitialData(ctx, f, opts, cfg)
	if err != nil {
		return res, false, err
	}
	req, err := newJoinRequest(cfg.Complete(), pending, tools.Version.Major())
	req.IsCitusMissing = tools.IsCitusMissing()
	if opts.proxy.isPortTaken(*cfg) {
		req.TakenProxyAddress = opts.proxy.listen
	}
	req.Parameters = data.parameters.Values
	req.HBA = data.parameters.HBA
	req.Ident = data.parameters.Ident
	req.WALDigest = data.walDigest
	if from := data.origin.Source; from != nil {
		req.Point = from.Point
	}
	if err == nil && data.topology != nil {
		req.CitusTopology, err = json.Marshal(data.topology.RestrictTo(fsm.GroupID(req.Group)))
	}
	if err != nil {
		return res, false, err
	}
	network := transport.TCP{Source: transport.SourceOf(cfg.Listen)}
	res, err = repeatWithoutPrimary(ctx, f, func() (transport.JoinResponse, error) {
		req.Now = time.Now()
		return transport.Join(ctx, network, opts.addr, opts.token, req)
	})
	if err != nil {
		return res, !transport.ProvesNodeNotAdded(err), err
	}
	if res.MovesSessions {
		opts.proxy.applyTo(&cfg.Proxy)
	}
	localParameters, localHBA := maps.Clone(cfg.PostgreSQL.Parameters), cfg.PostgreSQL.HBA
	if err := applyJoinResponse(statedir.Dir(cfg.StateDir), cfg, pending, res); err != nil {
		return res, true, err
	}
	// An adopted worker keeps its own parameters, and does not get the coordinator's.
	if opts.adopt && data.walDigest == nil {
		cfg.PostgreSQL.Parameters, cfg.PostgreSQL.HBA = localParameters, localHBA
	}
	if data.promote != nil {
		err = data.promote()
	}
	if err == nil {
		err = data.installFor(f, *cfg, res)
	}
	if err != nil {
		return res, true, message.Errorf("%w;\nHINT: then repeat this command", err)
	}
	return res, true, nil
}

// repeatWithoutPrimary calls send until the cluster has the primary that the join needs. In a script, a join begins
// before the node that was started just before has opened its server, which may need a recovery of any length.
func repeatWithoutPrimary(
	ctx context.Context, f *cmdutil.Factory, send func() (transport.JoinResponse, error),
) (transport.JoinResponse, error) {
	for isFirst := true; ; isFirst = false {
		res, err := send()
		refusal, isAnswer := errors.AsType[*transport.Error](err)
		if !isAnswer || refusal.Code != transport.CodeNoPrimary {
			return res, err
		}
		if isFirst {
			f.Note(refusal.Message + ": waiting for one; Ctrl-C cancels")
		}
		if !poll.Sleep(ctx, joinRetryInterval) {
			return res, err
		}
	}
}

// prepareInitialData obtains the data with which a joining node starts: it inspects the existing data directory for
// --adopt, or restores a backup for --from-backup. It does nothing without these flags. It also does nothing if the
// configuration file exists, which means that an earlier join has already installed the data.
func prepareInitialData(
	ctx context.Context, f *cmdutil.Factory, opts joinOptions, cfg *config.Config,
) (initialData, error) {
	if !opts.adopt && !opts.fromBackup {
		return initialData{}, nil
	}
	if isFirstJoin, err := config.IsUnconfigured(f.ConfigFile); err != nil || !isFirstJoin {
		return initialData{}, err
	}
	if opts.fromBackup {
		pg := cfg.Complete().PostgreSQL
		systemID, err := datadir.DataSystemID(pg.User, pg.DataDir)
		// A join that was interrupted just before it wrote the configuration file has installed the data too.
		if err != nil || systemID != "" && statedir.Dir(cfg.StateDir).Exists() {
			return initialData{}, err
		}
		return restoreWorker(ctx, f, *cfg, opts)
	}
	return inspectAdoptedData(ctx, f, cfg, opts.hostOptions, true)
}

func describeNode(n config.Node, hasCitus bool) string {
	if n.Arbiter {
		return n.Name + ", an arbiter,"
	}
	if !hasCitus && n.Group == 0 {
		return n.Name
	}
	return fmt.Sprintf("%s of group %d", n.Name, n.Group)
}

// checkPreviousJoin detects a repeated join, which only renews the certificate. If the host has already joined this
// cluster, the function returns the node's ID and loads the existing configuration into cfg. If the host belongs to
// another cluster, it returns an error, so that the state of that cluster is never overwritten.
func checkPreviousJoin(f *cmdutil.Factory, opts joinOptions, cfg *config.Config) (nodeID string, err error) {
	dir := statedir.Dir(cfg.StateDir)
	if !dir.Exists() {
		free, err := config.IsUnconfigured(f.ConfigFile)
		if err == nil && !free {
			err = message.Errorf("configuration file %s exists, but the state directory %s belongs to no cluster:"+
				"\nHINT: move the file away, or choose another path with --config", f.ConfigFile, dir)
		}
		return "", err
	}
	id, err := dir.Load()
	if err != nil {
		return "", err
	}
	if opts.token.ClusterID != "" && id.ClusterID != opts.token.ClusterID { // An invalid token names no cluster.
		return "", fmt.Errorf("this host is node %s of cluster %s; the token is for cluster %s: nothing was changed",
			id.Name, id.ClusterID, opts.token.ClusterID)
	}
	if old, err := f.LoadConfig(); err == nil { // Manual edits are kept, except of the role names and citus.enabled.
		if opts.hasName && cfg.Node.Name != old.Node.Name || cfg.Node.Arbiter && !old.Node.Arbiter ||
			opts.group != nil && (cfg.Node.Group != old.Node.Group || old.Node.Arbiter) {
			showsGroups := old.Citus.Enabled || cfg.Node.Group != old.Node.Group
			return "", message.Errorf("this host is already node %s and cannot become %s:"+
				"\nDETAIL: nothing was changed;"+
				"\nHINT: %s", describeNode(old.Node, showsGroups),
				strings.TrimSuffix(describeNode(cfg.Node, showsGroups), ","), suggestNewJoin(f, old))
		}
		if cfg.Node.Site != "" && fsm.SiteNamed(cfg.Node.Site) != fsm.SiteNamed(old.Node.Site) {
			return "", message.Errorf("this host is already a node of site %s:\nHINT: %s",
				fsm.SiteNamed(old.Node.Site), suggestNewJoin(f, old))
		}
		*cfg = old
	}
	return string(id.NodeID), nil
}

// suggestNewJoin says how a host with the files of a node joins as another node. The host may be a copy of a machine
// that still runs that node.
func suggestNewJoin(f *cmdutil.Factory, old config.Config) string {
	return fmt.Sprintf("stop Matriarch on this host, move %s and %s away, and join again; if this host is a copy, "+
		"%s keeps running elsewhere, so remove that node only if 'matriarch status' then says that it is not "+
		"responding", old.StateDir, f.ConfigFile, old.Node.Name)
}

// pendingJoin is the node ID and the key with which this host tries to join. They are saved in a file, so that every
// attempt uses the same values. A failed attempt may already have registered the node's name under that ID.
type pendingJoin struct {
	NodeID string `json:"node_id"`
	Key    []byte `json:"key"`
	CSR    []byte `json:"csr"`

	isNew bool // No earlier attempt has used these values.
}

// loadPendingJoin returns the values of an earlier attempt, or generates new ones. It writes nothing.
func loadPendingJoin(dir statedir.Dir) (pending pendingJoin, err error) {
	b, err := os.ReadFile(dir.PendingJoinFile())
	switch {
	case err == nil:
		if err := json.Unmarshal(b, &pending); err != nil {
			return pending, message.Errorf("could not parse %s: %w:\nHINT: remove the file and join again",
				dir.PendingJoinFile(), err)
		}
		return pending, nil
	case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR):
		return pending, fmt.Errorf("could not read the state of the previous join attempt: %w", err)
	}
	pending.NodeID, pending.isNew = uuid.New().String(), true
	pending.Key, pending.CSR, err = pki.NewKeyAndCSR()
	if err != nil {
		return pending, fmt.Errorf("could not generate the node's key: %w", err)
	}
	return pending, nil
}

// save writes new values to the state directory. The function discard removes the file, and the directories that were
// created for it. It keeps the file of an earlier attempt, whose outcome is unknown.
func (p pendingJoin) save(dir statedir.Dir) (discard func(), err error) {
	if !p.isNew {
		return func() {}, nil
	}
	b, err := json.Marshal(p)
	if err != nil {
		return nil, fmt.Errorf("could not encode the state of the join: %w", err)
	}
	var created []string
	for path := dir.PendingJoinFile(); ; path = filepath.Dir(path) {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		created = append(created, path)
	}
	if err := osuser.MkdirAllTraversable(string(dir)); err != nil {
		return nil, fmt.Errorf("could not create the state directory: %w", err)
	}
	if err := durable.WritePrivateFile(dir.PendingJoinFile(), b); err != nil {
		return nil, fmt.Errorf("could not save the state of the join: %w", err)
	}
	return func() {
		for _, path := range created {
			_ = os.Remove(path) // A directory that is not empty stays.
		}
	}, nil
}

const maxCertificateSize = 32 << 10

func newJoinRequest(cfg config.Config, pending pendingJoin, pgMajor int) (_ transport.JoinRequest, err error) {
	var systemID string
	if !cfg.Node.Arbiter {
		systemID, err = datadir.DataSystemID(cfg.PostgreSQL.User, cfg.PostgreSQL.DataDir)
	}
	dir := statedir.Dir(cfg.StateDir)
	id, _ := dir.Load() // A new host has no identity.
	record, recordErr := dir.LoadSiteRecord()
	peers, _ := dir.Peers() // Without the list, the cluster omits one check.
	var known []string
	for _, p := range peers {
		known = append(known, string(p.ID))
	}
	certificate, _ := osuser.ReadConfigured(cfg.Certificates.CertFile, maxCertificateSize) // A warning names the error.
	n := statedir.Member(cfg, fsm.NodeID(cfg.Node.ID))
	tags, _ := json.Marshal(n.Tags) // Tags always encode.
	return transport.JoinRequest{
		NodeID: cfg.Node.ID, Name: n.Name, CSR: pending.CSR, Group: int(n.Group), Zone: n.Zone, Site: string(n.Site),
		Tags: tags, Version: version.Number, Commands: fsm.Protocol,
		JoinsActiveSite: cfg.Node.Site == "", Incarnation: max(id.Incarnation, record.Enters), KnownNodes: known,
		Addresses: transport.Addresses{Peer: n.Peer, PG: n.Postgres, API: n.API, SourceIPs: n.SourceIPs},
		Now:       time.Now(), PGVersion: pgMajor, SystemID: systemID,
		PGVersions:        pghost.ListVersions(cfg.PostgreSQL.BinDir),
		ServerCertificate: pki.ExtractCertificates(certificate),
	}, cmp.Or(err, recordErr)
}

// setOldRaftLogAside sets the Raft log aside if it dates from before the last disaster recovery of the cluster state.
func setOldRaftLogAside(dir statedir.Dir, raftDir string, incarnation uint64) error {
	if !dir.Exists() {
		return nil
	}
	id, err := dir.Load()
	if err != nil || id.Incarnation == incarnation {
		return err
	}
	return consensus.SetAsideIncarnation(raftDir, id.Incarnation)
}

// applyJoinResponse copies the cluster's access settings into cfg, and writes the certificates, secrets and peers to
// the state directory. It writes identity.json last, because that file makes the host a member.
func applyJoinResponse(dir statedir.Dir, cfg *config.Config, pending pendingJoin, res transport.JoinResponse) error {
	if cfg.Node.Arbiter && (len(res.CAKeyPEM) > 0 || len(res.Secrets) > 0) {
		return message.Errorf("the cluster sent its secrets to this host, but an arbiter must not have them:" +
			"\nDETAIL: nothing was written;" +
			"\nHINT: upgrade matriarch on every node")
	}
	if err := statedir.ApplyJoinSettings(cfg, res.Settings); err != nil {
		return err
	}
	cfg.Node.Site = cmp.Or(cfg.Node.Site, res.Site)
	if err := setOldRaftLogAside(dir, cfg.Complete().RaftDir, res.Incarnation); err != nil {
		return err
	}
	if err := dir.DropBootstrap(); err != nil { // An interrupted bootstrap must not create a second cluster later.
		return err
	}
	material := statedir.Material{Cert: res.CertPEM, Key: pending.Key, CA: res.CAPEM, CAKey: res.CAKeyPEM}
	if err := dir.SaveMaterial(material); err != nil {
		return err
	}
	var rot statedir.Rotation
	if r := res.Rotation; r != nil {
		rot = statedir.Rotation{NextCert: r.NextCA, NextKey: r.NextCAKey, OldCert: r.OldCA, OldKey: r.OldCAKey}
	}
	if err := dir.SaveRotation(rot); err != nil {
		return err
	}
	if err := dir.SaveSecrets(res.Secrets); err != nil {
		return err
	}
	var peers []statedir.Peer
	for _, p := range res.Peers {
		peers = append(peers, statedir.Peer{ID: fsm.NodeID(p.NodeID), Name: p.Name, Addr: p.Addr})
	}
	if err := dir.SavePeers(peers); err != nil {
		return err
	}
	id := statedir.Identity{
		ClusterID: res.ClusterID, Incarnation: res.Incarnation, NodeID: fsm.NodeID(cfg.Node.ID), Name: cfg.Node.Name,
		Fixed: statedir.FixedKeysOf(*cfg),
	}
	if err := dir.Save(id); err != nil {
		return err
	}
	if err := os.Remove(dir.PendingJoinFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("could not remove the temporary state of the join: %w", err)
	}
	return nil
}
