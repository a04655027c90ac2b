package enroll

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/version"
	"matriarch/internal/view"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/hostcheck"
	"matriarch/transport"
	"matriarch/transport/pki"
)

const (
	joinTimeout       = 30 * time.Second
	joinCheckTimeout  = 5 * time.Second // for the cluster's objections to a join that the host has already refused
	joinRetryInterval = 250 * time.Millisecond
)

// JoinOptions describes a node that joins, and how it reaches the cluster.
type JoinOptions struct {
	Options

	Addr                  string
	Token                 pki.Token
	NodeID                fsm.NodeID // the ID of a member that has lost its state directory; normally empty
	HasName               bool       // --name was given.
	FromBackup, Rebalance bool
	LockedRoles           []string // see newcluster.Copier.LockedRoles
}

// Membership describes a node that has joined.
type Membership struct {
	ClusterID string
	Config    config.Config
}

// Join adds this host to the cluster. The argument flagErr has the caller's objections to the options. If it is not
// nil, Join changes nothing, and returns it together with the objections of the host and the cluster.
func Join(ctx context.Context, h Host, opts JoinOptions, flagErr error) (joined Membership, err error) {
	cfg := opts.Config
	dir := statedir.Dir(cfg.StateDir)
	knownID, previousErr := checkPreviousJoin(h, opts, &cfg)
	var tools pghost.Tools
	if !dir.Exists() { // Otherwise the node may be running, and then its own ports are in use.
		tools, err = checkHost(ctx, cfg, opts.Adopt)
	} else if !cfg.Node.Arbiter {
		tools, err = pghost.FindTools(cfg.PostgreSQL.BinDir)
	}
	if opts.FromBackup && tools.IsCitusMissing() { // The cluster would object only after the restore.
		err = errlist.Join(err, message.Errorf("the PostgreSQL in %s has no Citus, which a worker's backup needs:"+
			"\nHINT: install it as in docs/guide/install.md#citus", tools.Dir))
	}
	pending, pendingErr := loadPendingJoin(dir)
	cfg.Node.ID = cmp.Or(knownID, string(opts.NodeID), pending.NodeID)
	if err := errlist.Join(flagErr, previousErr, err, pendingErr); err != nil {
		if previousErr != nil || pendingErr != nil { // The node's ID is unknown.
			return joined, err
		}
		return joined, errlist.Join(err, fetchClusterObjections(ctx, opts, cfg, pending, tools))
	}
	discard, err := pending.save(dir)
	if err != nil {
		return joined, err
	}
	res, mayBeAdmitted, err := requestMembership(ctx, h, opts, &cfg, pending, tools)
	if err != nil {
		if !mayBeAdmitted {
			discard()
		}
		return joined, err
	}
	if err := SaveConfig(cfg, h.ConfigFile); err != nil {
		return joined, fmt.Errorf("could not write the configuration file: %w", err)
	}
	const preload = "shared_preload_libraries"
	for _, lib := range tools.MissingLibraries(preload, cmp.Or(cfg.PostgreSQL.Parameters[preload], res.Libraries)) {
		h.note("the cluster's PostgreSQL loads " + lib + ", which is not installed on this host: " +
			"install its package first, or PostgreSQL does not start here")
	}
	warnOfUnmetNeeds(ctx, h, tools, res)
	h.Warn(append(res.Warnings, listCertificateWarnings(cfg.Complete(), res)...)...)
	if opts.Rebalance {
		if err := durable.WritePrivateFile(dir.RebalanceFile(), nil); err != nil {
			return joined, message.Errorf("the node has joined, but the rebalance request could not be saved: %w;"+
				"\nHINT: run 'matriarch citus rebalance' later", err)
		}
	}
	return Membership{res.ClusterID, cfg}, nil
}

// warnOfUnmetNeeds says what the group's data needs and is missing here. The host may still join, because a standby
// with a newer system is how an upgrade begins.
func warnOfUnmetNeeds(ctx context.Context, h Host, tools pghost.Tools, res transport.JoinResponse) {
	var needs []fsm.HostNeed
	if json.Unmarshal(res.HostNeeds, &needs) != nil { // An arbiter gets no needs, and an older release sends none.
		return
	}
	for _, fault := range hostcheck.CheckNewHost(ctx, tools, needs) {
		h.Warn("this host is not fit to be the primary: " + fault.String())
	}
}

// listCertificateWarnings warns if a node that has joined will not present the certificate that clients expect.
func listCertificateWarnings(cfg config.Config, res transport.JoinResponse) (warnings []string) {
	own := cfg.Certificates
	if own.CertFile == "" && len(res.OperatorCertificates) > 0 {
		warnings = append(warnings, view.DescribeMissingCertificate(cfg.Node.Name, res.OperatorCertificates)+
			"; set certificates.cert_file and key_file in the configuration file")
	}
	host, _, _ := net.SplitHostPort(cfg.PostgreSQL.Advertise)
	files := certificates.OperatorFiles{CertFile: own.CertFile, KeyFile: own.KeyFile, CAFile: own.CAFile}
	for _, err := range files.Check(res.CAPEM, host, res.VerifiesCertificates, time.Now()) {
		warnings = append(warnings, "PostgreSQL will not use "+err.Error())
	}
	return warnings
}

// fetchClusterObjections completes the host's objections to a join with those of the cluster. It neither uses up the
// token nor changes anything. The cluster is not asked if the request would be incomplete: --adopt and --from-backup
// take parts of the request from data that is not prepared yet.
func fetchClusterObjections(
	ctx context.Context, opts JoinOptions, cfg config.Config, pending pendingJoin, tools pghost.Tools,
) error {
	if opts.Token.ID == "" || opts.Addr == "" || opts.Adopt || opts.FromBackup || cfg.Validate() != nil {
		return nil
	}
	req, err := newJoinRequest(cfg.Complete(), pending, tools.Version.Major())
	req.IsCitusMissing = tools.IsCitusMissing()
	if opts.Proxy.isPortTaken(cfg) {
		req.TakenProxyAddress = opts.Proxy.Listen
	}
	ctx, cancel := context.WithTimeout(ctx, joinCheckTimeout)
	defer cancel()
	network := transport.TCP{Source: transport.SourceOf(cfg.Listen)}
	return errlist.Join(err, transport.CheckJoin(ctx, network, opts.Addr, opts.Token, req))
}

// requestMembership asks the cluster to admit this node, and saves the certificate and secrets from the response. It
// changes an existing data directory only after the cluster has accepted the node. mayBeAdmitted is false only if this
// attempt has certainly not added the node to the cluster.
func requestMembership(
	ctx context.Context, h Host, opts JoinOptions, cfg *config.Config, pending pendingJoin, tools pghost.Tools,
) (res transport.JoinResponse, mayBeAdmitted bool, err error) {
	data, err := prepareInitialData(ctx, h, opts, cfg)
	if err != nil {
		return res, false, err
	}
	req, err := newJoinRequest(cfg.Complete(), pending, tools.Version.Major())
	req.IsCitusMissing = tools.IsCitusMissing()
	if opts.Proxy.isPortTaken(*cfg) {
		req.TakenProxyAddress = opts.Proxy.Listen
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
	res, err = repeatWithoutPrimary(ctx, h, func() (transport.JoinResponse, error) {
		req.Now = time.Now()
		return transport.Join(ctx, network, opts.Addr, opts.Token, req)
	})
	if err != nil {
		return res, !transport.ProvesNodeNotAdded(err), err
	}
	if res.MovesSessions {
		opts.Proxy.ApplyTo(&cfg.Proxy)
	}
	localParameters, localHBA := maps.Clone(cfg.PostgreSQL.Parameters), cfg.PostgreSQL.HBA
	if err := applyJoinResponse(statedir.Dir(cfg.StateDir), cfg, pending, res); err != nil {
		return res, true, err
	}
	// An adopted worker keeps its own parameters, and does not get the coordinator's.
	if opts.Adopt && data.walDigest == nil {
		cfg.PostgreSQL.Parameters, cfg.PostgreSQL.HBA = localParameters, localHBA
	}
	if data.promote != nil {
		err = data.promote()
	}
	if err == nil {
		err = data.installFor(h, *cfg, res)
	}
	if err != nil {
		return res, true, message.Errorf("%w;\nHINT: then repeat this command", err)
	}
	return res, true, nil
}

// repeatWithoutPrimary calls send until the cluster has the primary that the join needs. In a script, a join begins
// before the node that was started just before has opened its server, which may need a recovery of any length.
func repeatWithoutPrimary(
	ctx context.Context, h Host, send func() (transport.JoinResponse, error),
) (transport.JoinResponse, error) {
	for isFirst := true; ; isFirst = false {
		res, err := send()
		refusal, isAnswer := errors.AsType[*transport.Error](err)
		if !isAnswer || refusal.Code != transport.CodeNoPrimary {
			return res, err
		}
		if isFirst {
			h.note(refusal.Message + ": waiting for one; Ctrl-C cancels")
		}
		if !poll.Sleep(ctx, joinRetryInterval) {
			return res, err
		}
	}
}

// prepareInitialData obtains the data with which a joining node starts: it inspects the existing data directory for
// --adopt, or restores a backup for --from-backup. It does nothing without these flags. It also does nothing if the
// configuration file exists, which means that an earlier join has already installed the data.
func prepareInitialData(ctx context.Context, h Host, opts JoinOptions, cfg *config.Config) (initialData, error) {
	if !opts.Adopt && !opts.FromBackup {
		return initialData{}, nil
	}
	if isFirstJoin, err := config.IsUnconfigured(h.ConfigFile); err != nil || !isFirstJoin {
		return initialData{}, err
	}
	if opts.FromBackup {
		pg := cfg.Complete().PostgreSQL
		systemID, err := datadir.DataSystemID(pg.User, pg.DataDir)
		// A join that was interrupted just before it wrote the configuration file has installed the data too.
		if err != nil || systemID != "" && statedir.Dir(cfg.StateDir).Exists() {
			return initialData{}, err
		}
		return restoreWorker(ctx, h, *cfg, opts)
	}
	return inspectAdoptedData(ctx, h, cfg, opts.Options, true)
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
