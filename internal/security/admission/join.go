package admission

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent/shardguard"
	"matriarch/internal/config"
	"matriarch/internal/local/env"
	"matriarch/internal/local/statedir"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/version"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// Admitter handles the requests of hosts that join the cluster and of users who log in. Both kinds of client
// authenticate with a token. An arbiter admits no client, so its Admitter needs only the field Env.
type Admitter struct {
	Env         *env.Env
	Credentials *certificates.Manager
	Shards      *shardguard.Guard
	Citus       *citus.Pool // nil without Citus
	Postgres    osuser.Account

	admitted admittedRequests
}

// NewServer returns the server for join and login requests. On an arbiter, the server only redirects clients to the
// Raft leader.
func (adm *Admitter) NewServer() *transport.JoinServer {
	if adm.Env.Config.Node.Arbiter {
		return transport.NewJoinServer(adm.Env.Log, adm.redirectToLeader)
	}
	server := transport.NewJoinServer(adm.Env.Log, adm.admit)
	server.HandleOrigins(adm.describeOrigin)
	server.HandleJoinChecks(adm.listRefusals)
	server.HandleLogins(adm.login)
	return server
}

// TokenHashes returns the hashes of all join and login tokens. The server for join and login requests accepts only a
// client that proves that it knows one of these tokens. Expired and used-up tokens are included, so that a client with
// such a token can connect and gets a precise error.
func TokenHashes(e *env.Env) []string {
	if !e.IsRaftOpen.Load() {
		return nil
	}
	var out []string
	for _, t := range e.CommittedState().Tokens {
		out = append(out, t.Hash)
	}
	for _, u := range e.CommittedState().Users {
		if u.Token != nil {
			out = append(out, u.Token.Hash)
		}
	}
	return out
}

// admit checks a host's request to join, and records the new node in the cluster state. The response contains the
// node's signed certificate and, for a database node, the cluster's secrets.
func (adm *Admitter) admit(ctx context.Context, r transport.JoinRequest) (none transport.JoinResponse, _ error) {
	r = resolveSite(adm.Env.State(), r)
	isAdmitted := adm.admitted.contains(r)
	if err := checkJoin(adm.Env.State(), adm.Env.Consensus.Status(), r, time.Now(), isAdmitted); err != nil {
		return none, cmp.Or(adm.listRefusals(r), err)
	}
	if err := checkCertificate(adm.Env.State(), r, adm.Postgres.ReadFile, time.Now()); err != nil {
		return none, err
	}
	if err := checkPrimaryIsOpen(adm.Env.State(), r); err != nil {
		return none, err
	}
	if err := adm.checkAdoptedWorker(ctx, adm.Env.State(), r); err != nil {
		return none, err
	}
	if err := adm.Shards.CheckGroupNumberFree(ctx, adm.Env.State(), fsm.GroupID(r.Group)); err != nil {
		return none, err
	}
	primary, err := adm.proveHistory(ctx, adm.Env.State(), r)
	if err != nil {
		return none, err
	}
	res, err := adm.Env.Consensus.Submit(ctx, newJoinCommand(r))
	if err != nil {
		return none, fmt.Errorf("could not record the new node in the cluster state: %w", err)
	}
	if !res.OK {
		return none, rpc.Refusef("%v", res.Err())
	}
	adm.admitted.add(r)
	response, err := adm.buildJoinResponse(r)
	response.Primary = primary
	return response, err
}

// resolveSite returns the request with the site that the host joins.
func resolveSite(s *fsm.State, r transport.JoinRequest) transport.JoinRequest {
	if n, isMember := s.Nodes[fsm.NodeID(r.NodeID)]; r.JoinsActiveSite && isMember {
		r.Site = string(n.Site)
	} else if r.JoinsActiveSite {
		r.Site = string(s.Cluster.Sites.Active)
	}
	return r
}

func newJoinCommand(r transport.JoinRequest) fsm.Join {
	var tags fsm.Tags
	_ = json.Unmarshal(r.Tags, &tags) // Tags are optional, and the node announces them again when it starts.
	adopted := fsm.Parameters{Values: r.Parameters, HBA: r.HBA, Ident: r.Ident}
	return fsm.Join{Token: r.TokenID, Adopted: adopted, Node: fsm.Node{
		ID: fsm.NodeID(r.NodeID), Name: r.Name, Group: fsm.GroupID(r.Group),
		Peer: r.Addresses.Peer, Postgres: r.Addresses.PG, API: r.Addresses.API, SourceIPs: r.Addresses.SourceIPs,
		Zone: r.Zone, Site: fsm.Site(r.Site), Tags: tags, Version: r.Version, Protocol: r.Commands,
	}}
}

// listRefusals returns the objections to a join that follow from the cluster state. It changes nothing.
func (adm *Admitter) listRefusals(r transport.JoinRequest) error {
	return simulateJoin(adm.Env.State(), adm.Env.Consensus.Status(), r, time.Now(), adm.admitted.contains(r))
}

// simulateJoin is checkJoin, but also lists the refusal of the state machine, such as a name that is already used.
func simulateJoin(s *fsm.State, raft consensus.Status, r transport.JoinRequest, now time.Time, isRepeated bool) error {
	if err := checkTokenAndLeadership(s, raft, r, now, isRepeated); err != nil {
		return err
	}
	objections := checkHost(s, r, now)
	res, err := s.Simulate(now, newJoinCommand(resolveSite(s, r)))
	if err == nil && !res.OK {
		objections = errlist.Join(objections, res.Err())
	}
	if objections != nil {
		return rpc.Refusef("%v", objections)
	}
	return err
}

// admittedRequests remembers the join requests that this node has accepted. A host that lost the answer may repeat the
// same request, although its token is used up. No other request may use that token. Otherwise a leaked token could be
// used forever to obtain the identity of an existing node.
type admittedRequests struct {
	mu        sync.Mutex
	csrHashes map[string][sha256.Size]byte // the hash of the certificate request, by node id
}

// maxAdmittedRequests limits how many accepted join requests a node remembers.
const maxAdmittedRequests = 1000

func (a *admittedRequests) add(r transport.JoinRequest) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.csrHashes == nil || len(a.csrHashes) >= maxAdmittedRequests {
		a.csrHashes = map[string][sha256.Size]byte{}
	}
	a.csrHashes[r.NodeID] = sha256.Sum256(r.CSR)
}

// contains reports whether a join request with the same certificate signing request was accepted before. Answering it
// again is safe, because only the owner of the private key can use the certificate.
func (a *admittedRequests) contains(r transport.JoinRequest) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	was, ok := a.csrHashes[r.NodeID]
	return ok && was == sha256.Sum256(r.CSR)
}

// checkJoin returns an error if a host cannot join, because its token is invalid, this node is not the Raft leader, or
// the host does not fit the cluster. isRepeated is true if the same request was accepted before.
func checkJoin(s *fsm.State, raft consensus.Status, r transport.JoinRequest, now time.Time, isRepeated bool) error {
	if err := checkTokenAndLeadership(s, raft, r, now, isRepeated); err != nil {
		return err
	}
	return checkHost(s, r, now)
}

// checkTokenAndLeadership returns an error if the request's token is invalid, or if this node is not the Raft leader.
//
// The token's secret is checked first, even if another node is the leader, so that no other error reveals anything to
// an unauthenticated client. Such a client can get this far by replaying the proof of the token that another client
// sent when it connected.
func checkTokenAndLeadership(
	s *fsm.State, raft consensus.Status, r transport.JoinRequest, now time.Time, isRepeated bool,
) error {
	t, known := s.Tokens[r.TokenID]
	switch {
	case !known || !pki.SecretMatches(r.Secret, t.Hash):
		return rpc.Refusef("the join token is not known to this cluster:" +
			"\nDETAIL: it was revoked or copied incorrectly, or it is a token for 'matriarch login';" +
			"\nHINT: create a join token with `matriarch token create` on a node")
	case !raft.Leading:
		return notLeaderError(s, raft)
	case now.After(t.Expires):
		return rpc.Refusef("the join token expired at %s:"+
			"\nHINT: create another with `matriarch token create` on a node", t.Expires.Format(time.RFC3339))
	case t.Uses <= 0 && !isRepeated:
		return rpc.Refusef("the join token is used up:\nHINT: create another with `matriarch token create` on a node")
	}
	return nil
}

// notLeaderError returns the error that redirects a joining host to the Raft leader. If the leader is an arbiter, the
// error says that there is no leader, because an arbiter admits no host and soon transfers its leadership.
func notLeaderError(s *fsm.State, raft consensus.Status) error {
	if raft.LeaderAddr == "" || s.Nodes[raft.Leader].IsArbiter() {
		return &transport.Error{
			Code: transport.CodeNotLeader, Message: "the cluster currently has no Raft leader",
			Hint: "try again in a few seconds; `matriarch list` on a node shows the leader",
		}
	}
	return &transport.Error{
		Code: transport.CodeNotLeader, Message: "another node is the Raft leader",
		Leader: raft.LeaderAddr,
	}
}

// checkHost refuses a host whose incarnation, clock, ports or versions do not fit the cluster.
func checkHost(s *fsm.State, r transport.JoinRequest, now time.Time) error {
	var errs []error
	if err := s.CheckRejoin(r.Name, r.Incarnation, r.KnownNodes); err != nil {
		errs = append(errs, rpc.Refusef("%v", err))
	}
	skew := now.Sub(r.Now).Abs()
	if limit := s.Cluster.Settings.MaximumClockSkew; skew > limit {
		errs = append(errs, rpc.Refusef("the clock of the new host is off by %s (cluster: %s, new host: %s);"+
			"\nDETAIL: at most %s is allowed:"+
			"\nHINT: correct the clock (chrony, systemd-timesyncd) and join again",
			skew.Round(time.Millisecond), now.UTC().Format(time.RFC3339), r.Now.UTC().Format(time.RFC3339), limit))
	}
	if r.TakenProxyAddress != "" && hasProxyInMoveMode(s) {
		errs = append(errs, rpc.Refusef("%v", config.NewProxyPortError(r.TakenProxyAddress)))
	}
	if r.IsCitusMissing && s.Cluster.Settings.Citus {
		errs = append(errs, rpc.Refusef("the cluster uses Citus, but the PostgreSQL of the new host has none:"+
			"\nHINT: install Citus as in docs/guide/install.md#citus"))
	}
	local, joining := majorVersion(version.Number), majorVersion(r.Version)
	if local != joining && local != "" && joining != "" {
		errs = append(errs, rpc.Refusef("the new host runs matriarch %s, but the cluster runs %s:"+
			"\nHINT: install the same major version", r.Version, version.Number))
	}
	for _, m := range s.Members(fsm.GroupID(r.Group)) {
		have := m.Report.PGVersion / 10000
		if have != 0 && r.PGVersion != 0 && have != r.PGVersion && !slices.Contains(r.PGVersions, have) {
			errs = append(errs, rpc.Refusef("the new host has PostgreSQL %d, but %s runs %d (on %s):"+
				"\nDETAIL: all members need the same major version;"+
				"\nHINT: select it with --pg-bin", r.PGVersion, s.Label(m.Group), have, m.Name))
			break
		}
	}
	return errlist.Join(append(errs, checkDataDir(s, r))...)
}

// checkDataDir returns an error if the joining host already has a data directory, and that directory does not belong to
// the group that the host joins. A node that has joined before is not refused for the data directory that it has
// created since.
func checkDataDir(s *fsm.State, r transport.JoinRequest) error {
	_, known := s.Nodes[fsm.NodeID(r.NodeID)]
	g := fsm.GroupID(r.Group)
	id, label := s.Groups[g].SystemID, g.Label(s.ShowsGroups() || g != 0)
	switch {
	case g != fsm.NoGroup && (r.PatroniScope != "" || !known && !s.Cluster.Takeover.Stage.ManagesAllServers()):
		return checkJoinsTakeover(s.Cluster.Takeover, r)
	case r.WALDigest != nil && len(s.Members(g)) == 0:
		return rpc.Refusef("%s has no node yet, and the server is a standby:"+
			"\nHINT: join the group's primary first, or add --promote to make this server that primary", label)
	case r.WALDigest != nil && id == "": // The standby waits for the group's first primary.
		return nil
	case s.Cluster.Origin.AwaitsGroup(g):
		return checkBringsGroupData(s, r)
	case (r.CitusTopology != nil || r.Point != "") && id != "":
		return rpc.Refusef("%s already has data:"+
			"\nHINT: join additional hosts with an empty data directory, and they will clone it: matriarch join%s",
			label, label.Flag())
	case r.CitusTopology != nil:
		return rpc.Refusef("the data directory of %s holds group %d, which is not a worker of the adopted "+
			"coordinator:"+
			"\nDETAIL: it belongs to another Citus cluster", r.Name, g)
	case r.SystemID == "" || r.SystemID == id:
		return nil
	case id != "":
		return rpc.Refusef("the new host's data directory has system identifier %s, but %s has %s:"+
			"\nDETAIL: the directory belongs to another database cluster;"+
			"\nHINT: move the directory away, and this host will clone the data", r.SystemID, label, id)
	case !known:
		return rpc.Refusef("%s has no data yet, but the new host's data directory holds a database cluster (system "+
			"identifier %s):"+
			"\nHINT: move the directory away, or adopt it as a new cluster with `matriarch bootstrap --adopt`",
			label, r.SystemID)
	}
	return nil
}

// checkPrimaryIsOpen returns an error with transport.CodeNoPrimary while the host's data cannot be compared with the
// cluster's. A standby needs its group's primary for that, and a Citus worker needs the coordinator's.
func checkPrimaryIsOpen(s *fsm.State, r transport.JoinRequest) error {
	g := fsm.GroupID(r.Group)
	if r.CitusTopology != nil {
		g = 0
	}
	if _, isOpen := s.Primary(g); isOpen || r.WALDigest == nil && r.CitusTopology == nil {
		return nil
	}
	return &transport.Error{
		Code:    transport.CodeNoPrimary,
		Message: fmt.Sprintf("%s has no primary with which this server could be compared", s.Label(g)),
		Hint:    "see 'matriarch status' on a node",
	}
}

// majorVersion returns the text before the first dot. It is empty for a development version, which is compatible with
// every version.
func majorVersion(v string) string {
	if major, _, ok := strings.Cut(strings.TrimPrefix(v, "v"), "."); ok {
		return major
	}
	return ""
}

// listGroupWarnings returns what the operator should know about the group that a node has joined.
func listGroupWarnings(s *fsm.State, g fsm.GroupID) (warnings []string) {
	if g != 0 && len(s.Members(g)) == 1 {
		warnings = append(warnings, view.MissingSlotWarnings(s, g)...)
		if plan.WillAwaitStandbys(s, g) {
			warnings = append(warnings, fmt.Sprintf("group %d takes no shards until it has as many "+
				"synchronous standbys as the other workers", g))
		}
	}
	if slices.Contains(decide.ListUnprotectedGroups(s), g) {
		warnings = append(warnings, view.DescribeUnprotectedGroup(s, g))
	}
	return warnings
}

// buildJoinResponse signs the new node's certificate, and adds the cluster's secrets unless the node is an arbiter.
func (adm *Admitter) buildJoinResponse(r transport.JoinRequest) (transport.JoinResponse, error) {
	s := adm.Env.State()
	out := transport.JoinResponse{ClusterID: adm.Env.Self.ClusterID, Incarnation: s.Cluster.Incarnation, Site: r.Site}
	for _, p := range env.PeersOf(s) {
		out.Peers = append(out.Peers, transport.PeerAddr{NodeID: string(p.ID), Name: p.Name, Addr: p.Addr})
	}
	if site := fsm.Site(r.Site); site != s.Cluster.Sites.Active {
		out.Warnings = []string{fmt.Sprintf("%s is the standby site, whose nodes are never promoted automatically: "+
			"see 'matriarch site status'", site)}
	} else if r.JoinsActiveSite && r.Incarnation == 0 && len(s.StandbyNodes()) > 0 {
		out.Warnings = []string{fmt.Sprintf("without --site, this node has joined the active site %s", site)}
	}
	g := fsm.GroupID(r.Group)
	if g == fsm.NoGroup {
		c, err := adm.Credentials.SignForArbiter(r.CSR, r.NodeID, r.Name)
		if err != nil {
			return out, signingError(err)
		}
		out.CertPEM, out.CAPEM = c.Cert, c.CAs
		return out, nil
	}
	out.Warnings = append(out.Warnings, listGroupWarnings(s, g)...)
	id := fsm.NodeID(r.NodeID)
	out.MovesSessions = hasProxyInMoveMode(s)
	out.OperatorCertificates = view.ListOperatorCertificates(s, g)
	out.VerifiesCertificates = s.Cluster.Settings.PostgresTLS != fsm.LinksOff
	out.Libraries = s.ParametersOf(id, s.RevisionOf(id)).Values["shared_preload_libraries"]
	var ca *pki.CA
	var rot statedir.Rotation
	err := adm.Credentials.Keeper.WithLock(func() (err error) {
		ca, err = adm.Env.Dir.CA()
		if err == nil {
			rot, err = adm.Env.Dir.Rotation()
		}
		return err
	})
	if err != nil {
		return out, err
	}
	out.CertPEM, err = ca.SignCSR(r.CSR, r.NodeID, r.Name, time.Now())
	if err != nil {
		return out, signingError(fmt.Errorf("could not sign the certificate request: %w", err))
	}
	out.CAPEM = ca.CertPEM()
	out.CAKeyPEM, err = ca.KeyPEM()
	if err != nil {
		return out, err
	}
	out.HostNeeds, err = json.Marshal(s.Groups[g].Host.Needs)
	if err != nil {
		return out, err
	}
	out.Secrets, err = adm.Env.Dir.Secrets()
	if err != nil {
		return out, err
	}
	out.Settings, err = statedir.EncodeJoinSettings(adm.Env.Config)
	if err != nil {
		return out, err
	}
	if rot.NextCert != nil || rot.OldCert != nil {
		out.Rotation = &transport.Rotation{
			NextCA: rot.NextCert, NextCAKey: rot.NextKey, OldCA: rot.OldCert, OldCAKey: rot.OldKey,
		}
	}
	return out, nil
}

// redirectToLeader is an arbiter's answer to every join request: an error with the Raft leader's address. The arbiter
// cannot check the request itself, because clients never send a token's secret to an arbiter.
func (adm *Admitter) redirectToLeader(context.Context, transport.JoinRequest) (transport.JoinResponse, error) {
	return transport.JoinResponse{}, notLeaderError(adm.Env.State(), adm.Env.Consensus.Status())
}

// signingError reports a failure to issue a joining node's certificate. It is not a refusal, because the node is
// already recorded, and the host must keep its node ID for the next attempt.
func signingError(err error) error {
	return &transport.Error{Code: transport.CodeBadRequest, Message: err.Error(), Parts: message.PartsOf(err)}
}

// hasProxyInMoveMode reports whether any node offers clients a proxy to the primary in the mode move.
func hasProxyInMoveMode(s *fsm.State) bool {
	return slices.ContainsFunc(s.Servers(), func(n fsm.Node) bool {
		return n.Proxy.MovesSessions && n.Proxy.Address != ""
	})
}
