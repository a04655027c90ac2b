package discovery

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
)

// Action is what a container with an empty volume does next.
type Action int

// These are the actions.
const (
	Wait Action = iota
	Join
	Bootstrap
	Fail
)

// Decision is an Action with its arguments.
type Decision struct {
	Action  Action
	Members []string // for Join: the hosts that can issue an invitation
	Reason  error    // for Wait and Fail
}

// DecideFirstStart decides for a container with an empty volume, given the answers of all other peers. Only the first
// peer bootstraps, and only if every other peer has confirmed that it knows no cluster. A peer that does not answer may
// have data, so no timeout ends the wait.
func DecideFirstStart(self Status, others []Answer) Decision {
	members := listHosts(others, func(a Answer) bool { return a.ClusterID != "" })
	mismatched := ListMismatchedHosts(others)
	switch {
	case len(countMembersByCluster(others)) > 1:
		return Decision{Action: Fail, Reason: message.Errorf("the peers %s belong to more than one cluster:"+
			"\nHINT: check the list of peers and their volumes", strings.Join(members, ", "))}
	case len(members) > 0:
		return Decision{Action: Join, Members: members}
	case len(mismatched) > len(others)/2:
		return Decision{Action: Fail, Reason: message.Errorf("this container's cluster secret differs from that of "+
			"%s:"+
			"\nHINT: give all containers the same secret", strings.Join(mismatched, ", "))}
	case self.HasSeenCluster:
		return waitBecause("a cluster exists, but none of its members answers")
	case self.Host != self.FirstPeer:
		return waitBecause("no member answers, and only %s may create a cluster", self.FirstPeer)
	}
	for _, a := range others {
		switch {
		case a.Err != nil:
			return waitBecause("%s does not answer, and may belong to a cluster: %w", a.Host, a.Err)
		case a.HasSeenCluster:
			return waitBecause("%s has begun to join an existing cluster", a.Host)
		case a.FirstPeer != self.Host:
			return waitBecause("%s has another list of peers, which begins with %s", a.Host, a.FirstPeer)
		}
	}
	return Decision{Action: Bootstrap}
}

func waitBecause(format string, args ...any) Decision {
	return Decision{Action: Wait, Reason: fmt.Errorf(format, args...)}
}

func listHosts(answers []Answer, matches func(Answer) bool) (hosts []string) {
	for _, a := range answers {
		if matches(a) {
			hosts = append(hosts, a.Host)
		}
	}
	return hosts
}

// ListMismatchedHosts returns the hosts that have a different cluster secret.
func ListMismatchedHosts(answers []Answer) []string {
	return listHosts(answers, func(a Answer) bool { return errors.Is(a.Err, ErrSecretMismatch) })
}

// countMembersByCluster returns the number of members among the answers, by cluster ID.
func countMembersByCluster(answers []Answer) map[string]int {
	counts := map[string]int{}
	for _, a := range answers {
		if a.ClusterID != "" {
			counts[a.ClusterID]++
		}
	}
	return counts
}

// CheckSameCluster returns an error if most of the other peers belong to another cluster than this container's volume.
// Requiring a majority keeps one wrong volume from stopping the containers that have the right volumes.
func CheckSameCluster(clusterID string, others []Answer) error {
	for id, count := range countMembersByCluster(others) {
		if id != clusterID && count > len(others)/2 {
			return message.Errorf("the volume belongs to cluster %s, but the peers belong to cluster %s:"+
				"\nHINT: mount this node's own volume, or an empty one", clusterID, id)
		}
	}
	return nil
}

// CheckNoMemberOmitted returns an error if the cluster has a database node that a new list of peers omits. The
// argument answers has one entry for each host of the new list. It is also an error if a cluster may exist
// whose members are unknown.
func CheckNoMemberOmitted(answers []Answer) error {
	hosts := listHosts(answers, func(Answer) bool { return true })
	var members []Member
	var failures []error
	for _, a := range answers {
		members = append(members, a.Members...)
		if a.Err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", a.Host, a.Err))
		}
	}
	mayHaveCluster := slices.ContainsFunc(answers, func(a Answer) bool { return a.Err != nil || a.HasSeenCluster })
	if len(members) == 0 && mayHaveCluster {
		return errlist.Join(append(failures, message.Errorf("could not list the cluster's members, because none of "+
			"them answers:"+
			"\nHINT: if the change removes no node, skip this check (helm upgrade --no-hooks)"))...)
	}
	isListed := func(m Member) bool { return slices.Contains(hosts, m.Host) }
	var errs []error
	for _, m := range members {
		switch {
		case isListed(m), m.Group == fsm.NoGroup:
		case slices.ContainsFunc(members, func(other Member) bool { return other.Group == m.Group && isListed(other) }):
			errs = append(errs, message.Errorf("cannot drop node %s, which is still a member:"+
				"\nHINT: first run 'matriarch remove %[1]s'", m.Name))
		default:
			errs = append(errs, message.Errorf("cannot drop group %d, which may have shards:"+
				"\nHINT: first run 'matriarch citus drain %[1]d --watch', 'matriarch citus remove-group %[1]d', and "+
				"'matriarch remove' for each of its nodes", m.Group))
		}
	}
	return errlist.Join(errs...)
}
