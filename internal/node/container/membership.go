package container

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"matriarch/fsm"
	"matriarch/internal/api/admin"
	"matriarch/internal/config"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/node/membership"
	"matriarch/internal/ops"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// ensureMember bootstraps or joins if the volume is empty. It waits for the other containers until ctx ends.
func (e *entryPoint) ensureMember(ctx context.Context, enroller Enroller, cfg config.Config) error {
	for !e.volume.stateDir().Exists() {
		decision := discovery.DecideFirstStart(e.Status(), e.discovery.FetchStatuses(ctx, e.env.listOtherHosts()))
		err := decision.Reason
		switch decision.Action {
		case discovery.Fail:
			return err
		case discovery.Bootstrap:
			e.log.Info("creating a new cluster, because the volumes of all peers are empty")
			settings := fsm.DefaultSettings()
			settings.Databases = []string{e.env.Database}
			if err := e.env.assignSettings(&settings); err != nil {
				return err
			}
			settings.Backups = fsm.DefaultSettings().Backups // Creating a repository needs a running server.
			return enroller.Bootstrap(ctx, cfg, settings)
		case discovery.Join:
			e.hasSeenCluster.Store(true)
			err = e.joinThrough(ctx, decision.Members[rand.N(len(decision.Members))], enroller, cfg)
			if err == nil || isRefusal(err) {
				return err
			}
		}
		e.startup.recordWait("join or create the cluster", err)
		if !poll.Sleep(ctx, retryInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// isRefusal reports whether the cluster has refused a join, as opposed to being unable to answer.
func isRefusal(err error) bool {
	answer, hasAnswer := errors.AsType[*transport.Error](err)
	return ops.IsError[*discovery.RefusedError](err) || hasAnswer && answer.Code == transport.CodeRefused
}

func (e *entryPoint) joinThrough(ctx context.Context, member string, enroller Enroller, cfg config.Config) error {
	invitation, err := e.discovery.RequestInvitation(ctx, member, discovery.InvitationRequest{
		Member: discovery.Member{Name: e.env.Name, Host: e.env.Host, Group: e.env.Group}, UsesCitus: e.env.UsesCitus,
		Database: e.env.Database,
	})
	if err != nil {
		return err
	}
	if err := enroller.Join(ctx, cfg, invitation); err != nil {
		return err
	}
	e.log.Info("joined the cluster", "through", member, "was_member_before", invitation.NodeID != "")
	return nil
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
		IsTerminating:      e.isTerminating.Load(),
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

const invitationTTL = 2 * time.Minute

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
		token, err := credentials.CreateJoinToken(ctx, runner, status, options)
		invitation = discovery.Invitation{Token: token.Text, NodeID: id}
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
			"and MATRIARCH_GROUP=%d: use these values or another name, or first run 'matriarch remove %[1]s'",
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
		if isRemoved, _ := membership.WasRemoved.Send(ctx, client, peer, rpc.None{}); isRemoved {
			return fmt.Errorf("node %s was removed from the cluster, and its data remains on the volume: delete the "+
				"container, or give it an empty volume to join as a new node", e.env.Name)
		}
	}
	return err
}

// CheckNoMemberOmitted returns an error unless the list of peers includes every database node of the running cluster.
func CheckNoMemberOmitted(ctx context.Context, p Peers) error {
	return discovery.CheckNoMemberOmitted(discovery.NewClient(p.Key, discoveryPort).FetchStatuses(ctx, p.Hosts))
}
