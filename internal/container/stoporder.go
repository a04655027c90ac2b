package container

import (
	"context"
	"fmt"
	"math/rand/v2"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/poll"
	"matriarch/internal/view"
)

// awaitTurnToStop waits up to Environment.StopWait until Raft keeps its majority without this node. Kubernetes updates
// all StatefulSets at the same time, and could otherwise stop most voters together.
//
// The container announces its stop before it asks the others. Of two containers that try together, at least one
// therefore sees the other. A container that must wait withdraws its announcement for a random time.
func (e *entryPoint) awaitTurnToStop(ctx context.Context) {
	defer e.isStopping.Store(true)
	ctx, cancel := context.WithTimeout(ctx, e.env.StopWait)
	defer cancel()
	waits := newPendingSteps(e.log) // A node that waits here stays ready.
	for ctx.Err() == nil && e.agent.isRunning() {
		e.isStopping.Store(true)
		var objection error
		// If the cluster does not answer, it has no majority that waiting could preserve.
		_ = poll.Within(ctx, requestTimeout, func(ctx context.Context) (bool, error) {
			err := e.withCluster(ctx, func(_ *ops.Runner, status view.Status) error {
				objection = checkMajorityRemains(status, e.env.Name, e.findStayingHosts(ctx, status))
				return nil
			})
			return err == nil, nil
		})
		if objection == nil {
			return
		}
		e.isStopping.Store(false)
		waits.recordWait("stop the node", objection)
		poll.Sleep(ctx, retryInterval+rand.N(2*retryInterval))
	}
}

func listVoters(status view.Status) (voters []fsm.Node) {
	for id, suffrage := range status.Raft.Suffrage {
		if suffrage == "voter" {
			voters = append(voters, status.State.Nodes[id])
		}
	}
	return voters
}

// findStayingHosts returns the hosts of the Raft voters whose containers confirm that they are not about to stop.
func (e *entryPoint) findStayingHosts(ctx context.Context, status view.Status) map[string]bool {
	var hosts []string
	for _, voter := range listVoters(status) {
		hosts = append(hosts, hostOf(voter.Peer))
	}
	ctx, cancel := context.WithTimeout(ctx, retryInterval) // A long announcement would block other containers.
	defer cancel()
	staying := map[string]bool{}
	for _, answer := range e.peers.FetchStatuses(ctx, hosts) {
		staying[answer.Host] = answer.Err == nil && !answer.IsStopping
	}
	return staying
}

// checkMajorityRemains returns an error if the named node is a Raft voter without which too few voters would be
// running. It returns nil for fewer than three voters, because no wait would help.
func checkMajorityRemains(status view.Status, name string, stayingHosts map[string]bool) error {
	voters, isVoter, remaining := listVoters(status), false, 0
	for _, voter := range voters {
		_, isSilent := status.Silence(voter.ID)
		if voter.Name == name {
			isVoter = true
		} else if !isSilent && stayingHosts[hostOf(voter.Peer)] {
			remaining++
		}
	}
	if !isVoter || len(voters) < 3 || remaining > len(voters)/2 {
		return nil
	}
	return fmt.Errorf("only %d of the %d Raft voters would remain", remaining, len(voters))
}
