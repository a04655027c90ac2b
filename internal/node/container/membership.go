package container

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/enroll"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/node/membership"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// ensureMember bootstraps or joins if the volume is empty. Until ctx ends, it waits for the other containers, and for
// the operator to correct a declaration from which no cluster can be created.
func (e *entryPoint) ensureMember(ctx context.Context, cfg config.Config) error {
	for !e.volume.stateDir().Exists() {
		env, err := e.env.reload()
		if err != nil {
			return err
		}
		others := e.discovery.FetchStatuses(ctx, env.listOtherHosts())
		decision := discovery.DecideFirstStart(e.Status(), others)
		err = decision.Reason
		switch decision.Action {
		case discovery.Fail:
			return err
		case discovery.Bootstrap:
			e.reportFiles(env, errors.New("the cluster is being created"))
			if err = e.bootstrap(ctx, cfg, env); err != nil {
				err = declaration.FailedError{Err: err}
			}
		case discovery.Join:
			e.hasSeenCluster.Store(true)
			member := decision.Members[rand.N(len(decision.Members))]
			err = e.joinThrough(ctx, member, newInvitationRequest(env, others), cfg)
		}
		if err == nil || isRefusal(err) || e.volume.stateDir().Exists() {
			return err
		}
		e.reportFiles(env, err)
		e.startup.recordWait("join or create the cluster", err)
		delay := retryInterval
		if ops.IsError[declaration.FailedError](err) {
			e.log.Error("could not create or restore the cluster", "error", err)
			delay = failureBackoff
		}
		env.awaitChange(ctx, delay)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

// newInvitationRequest describes this container. The answers of the other peers are in the order of env.Hosts.
func newInvitationRequest(env Environment, others []discovery.Answer) discovery.InvitationRequest {
	earlier := others[:max(0, slices.Index(env.Hosts, env.Host))]
	mayShareGroup := func(a discovery.Answer) bool { return a.Err != nil || a.Group == env.Group }
	return discovery.InvitationRequest{
		Name: env.Name, Host: env.Host, Group: env.Group, UsesCitus: env.UsesCitus,
		Database: env.Database, IsFirstOfGroup: !slices.ContainsFunc(earlier, mayShareGroup),
	}
}

// isRefusal reports whether the cluster has refused a join, as opposed to being unable to answer.
func isRefusal(err error) bool {
	answer, hasAnswer := errors.AsType[*transport.Error](err)
	return ops.IsError[*discovery.RefusedError](err) || hasAnswer && answer.Code == transport.CodeRefused
}

func (e *entryPoint) joinThrough(
	ctx context.Context, member string, request discovery.InvitationRequest, cfg config.Config,
) error {
	invitation, err := e.discovery.RequestInvitation(ctx, member, request)
	if err != nil {
		return err
	}
	if err := e.join(ctx, cfg, invitation); err != nil {
		if invitation.MustRestore {
			return declaration.FailedError{Err: err}
		}
		return err
	}
	e.log.Info("joined the cluster", "through", member, "was_member_before", invitation.NodeID != "")
	return nil
}

func (e *entryPoint) join(ctx context.Context, cfg config.Config, invitation discovery.Invitation) error {
	token, err := pki.ParseToken(invitation.Token)
	if err != nil {
		return err
	}
	opts := enroll.JoinOptions{
		Config: cfg, Addr: token.Server, Token: token, NodeID: invitation.NodeID,
		FromBackup: invitation.MustRestore, LockedRoles: e.env.roles().ListWithPasswords(),
	}
	_, err = enroll.Join(ctx, e.host, opts, nil)
	return err
}

// checkVolumeMatchesCluster returns an error if the volume belongs to another cluster than the peers. A different
// secret causes only a warning, because a member does not need the secret to run, and the secret is replaced one
// container at a time.
func (e *entryPoint) checkVolumeMatchesCluster(ctx context.Context) error {
	clusterID := e.Status().ClusterID
	if clusterID == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, quickQueryTimeout) // Peers that are down must not delay the start.
	defer cancel()
	answers := e.discovery.FetchStatuses(ctx, e.env.listOtherHosts())
	if hosts := discovery.ListMismatchedHosts(answers); len(hosts) > 0 {
		e.log.Warn("some peers have a different cluster secret: this node could not rejoin through them if it lost "+
			"its volume", "peers", hosts)
	}
	return discovery.CheckSameCluster(clusterID, answers)
}

// Status implements discovery.Handler. It reads only the volume, so it also works while the agent is down.
func (e *entryPoint) Status() discovery.Status {
	dir := e.volume.stateDir()
	id, _ := dir.Load() // If the file is unreadable, HasSeenCluster still prevents a bootstrap.
	status := discovery.Status{
		Host: e.env.Host, FirstPeer: e.env.Hosts[0], ClusterID: id.ClusterID, IsStopping: e.isStopping.Load(),
		IsTerminating: e.isTerminating.Load(), Group: e.env.Group, Files: *e.files.Load(),
		HasSeenCluster:     e.hasSeenCluster.Load() || exists(dir.File()) || exists(dir.PendingJoinFile()),
		HasStartedRecently: time.Since(e.startedAt) < e.env.DNSCacheTime,
	}
	peers, _ := dir.Peers() // An empty list means that the members are unknown.
	for _, p := range peers {
		status.Members = append(status.Members, discovery.Member{Name: p.Name, Host: hostOf(p.Addr), Group: p.Group})
	}
	return status
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

const (
	invitationTTL = 2 * time.Minute
	// restoreInvitationTTL applies to a container that uses its token only after it has restored a backup.
	restoreInvitationTTL = 24 * time.Hour
)

// formatTokenID returns the ID of a node's join token. Each invitation replaces the previous token with that ID, so a
// container that keeps failing does not fill the cluster state with tokens.
func formatTokenID(nodeName string) string { return "container-" + nodeName }

// Invite implements discovery.Handler.
func (e *entryPoint) Invite(ctx context.Context, r discovery.InvitationRequest) (discovery.Invitation, error) {
	var invitation discovery.Invitation
	err := e.withCluster(ctx, func(runner *ops.Runner, status view.Status) error {
		id, err := findFormerNodeID(status, r)
		if err != nil {
			return err
		}
		options := credentials.TokenOptions{ID: formatTokenID(r.Name), TTL: invitationTTL, Uses: 1}
		mustRestore := status.State.Cluster.Origin.AwaitsGroup(r.Group)
		if mustRestore {
			if !r.IsFirstOfGroup {
				return fmt.Errorf("the first container of group %d has not restored its backup yet", r.Group)
			}
			options.TTL = restoreInvitationTTL
		}
		token, err := credentials.CreateJoinToken(ctx, runner, status, options)
		invitation = discovery.Invitation{Token: token.Text, NodeID: id, MustRestore: mustRestore}
		return err
	})
	return invitation, err
}

// findFormerNodeID returns the ID of the member whose place the requesting container takes, or "" for a new node. It
// returns an error if the container does not fit the cluster, or if that member may still be running.
func findFormerNodeID(status view.Status, r discovery.InvitationRequest) (fsm.NodeID, error) {
	if usesCitus := status.State.Cluster.Settings.Citus; usesCitus != r.UsesCitus {
		return "", &discovery.RefusedError{Reason: fmt.Sprintf("MATRIARCH_CITUS must be %t in this cluster", usesCitus)}
	}
	if err := checkDatabaseIsManaged(status.State, r.Database); err != nil {
		return "", &discovery.RefusedError{Reason: err.Error()}
	}
	node, isMember := status.State.NodeByName(r.Name)
	if !isMember {
		return "", nil
	}
	if node.Group != r.Group || hostOf(node.Peer) != r.Host {
		return "", &discovery.RefusedError{Reason: fmt.Sprintf("node %s is already a member, with the host name %s "+
			"and MATRIARCH_GROUP=%d: use these values or another name; remove that node only if it is lost",
			node.Name, hostOf(node.Peer), node.Group)}
	}
	silence, isKnown := status.SinceKeepalive[node.ID]
	if !isKnown {
		silence = status.Raft.LeadingFor
	}
	if ttl := status.State.Cluster.Settings.TTL; silence < ttl {
		return "", fmt.Errorf("another container may still be running as node %s: it must have been silent for %s",
			node.Name, fsm.FormatDuration(ttl))
	}
	return node.ID, nil
}

// checkNotRemoved returns an error if another node confirms that this node was removed from the cluster.
func (e *entryPoint) checkNotRemoved(ctx context.Context) error {
	client, err := admin.Open(*e.config.Load())
	if err != nil {
		return err
	}
	defer client.Close()
	peers, err := e.volume.stateDir().Peers()
	for _, p := range peers {
		peer := fsm.Node{ID: p.ID, Peer: p.Addr}
		isRemoved, _ := membership.WasRemoved.Send(ctx, client, peer, rpc.None{})
		if isRemoved || e.volume.stateDir().IsRemoved() {
			return message.Errorf("node %s was removed from the cluster, and its data remains on the volume:"+
				"\nHINT: delete the container, or give it an empty volume to join as a new node", e.env.Name)
		}
	}
	return err
}

// CheckNoMemberOmitted returns an error unless the list of peers includes every database node of the running cluster.
func CheckNoMemberOmitted(ctx context.Context, p Peers) error {
	return discovery.CheckNoMemberOmitted(discovery.NewClient(p.Key, discoveryPort).FetchStatuses(ctx, p.Hosts))
}
