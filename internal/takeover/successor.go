package takeover

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// ChooseSuccessor returns the standby that has the most WAL. The receiver has the surveys of one group whose primary is
// lost. It is an error if the standbys' positions are not final, or cannot be compared.
func (all Surveys) ChooseSuccessor() (Survey, error) {
	if len(all) == 0 {
		return Survey{}, errors.New("no standby is left")
	}
	for _, s := range all {
		own := s.Server
		first := all[0].Server
		name := s.Node.Name
		switch {
		case s.ServerError != "":
			return s, fmt.Errorf("%s: %s", name, s.ServerError)
		case own.IsPrimary:
			return s, fmt.Errorf("%s is already running as a primary", name)
		case own.UpstreamHost != "" && all.indexOfUpstream(own) < 0:
			return s, message.Errorf("%s is still connected to %s:"+
				"\nHINT: stop that server, or wait for wal_receiver_timeout", name, own.UpstreamHost)
		case !own.HasReplayedAllWAL:
			return s, fmt.Errorf("%s has not replayed all its WAL", name)
		case own.SystemID != first.SystemID || own.Timeline != first.Timeline || own.History != first.History:
			return s, fmt.Errorf("%s and %s are on different timelines", all[0].Node.Name, name)
		}
	}
	rankByTag := map[bool]int{false: 1, true: 0} // On a tie, a standby without the tag nofailover wins.
	return slices.MaxFunc(all, func(a, b Survey) int {
		return cmp.Or(cmp.Compare(a.Server.LSN, b.Server.LSN),
			rankByTag[a.Node.Tags.NoFailover]-rankByTag[b.Node.Tags.NoFailover])
	}), nil
}

// indexOfUpstream returns the index of the host from which a standby streams, or -1.
func (all Surveys) indexOfUpstream(standby Server) int {
	address := net.JoinHostPort(standby.UpstreamHost, standby.UpstreamPort)
	return slices.IndexFunc(all, func(s Survey) bool { return strings.EqualFold(s.Node.Postgres, address) })
}

// HaveAllCommits reports whether every commit that the primary of g acknowledged has reached one of the surveyed hosts.
func (all Surveys) HaveAllCommits(s *fsm.State, g fsm.Group) bool {
	isStrictUnderBoth := g.Strict &&
		!slices.ContainsFunc(all, func(host Survey) bool { return !host.Policy.NewGroup().IsStrict() })
	if g.Sync.Unknown || g.Sync.Overridden || g.Maintenance != nil && !isStrictUnderBoth {
		return false // The primary may have stopped waiting for its standbys, without a record in the cluster state.
	}
	sets := g.SyncSetsForElection()
	if g.InheritedSync != nil && isStrictUnderBoth { // Otherwise Patroni may have run without a synchronous standby.
		sets = []fsm.SyncSet{{K: g.InheritedSync.K, S: slices.Collect(maps.Keys(g.InheritedSync.Names))}}
	}
	isMissing := func(id fsm.NodeID) bool { return id != g.PrimaryForPatroni() && all.Find(id).Node.ID == "" }
	// An undo lets members outside the synchronous sets acknowledge commits too.
	lacksMember := slices.ContainsFunc(s.Members(g.ID), func(n fsm.Node) bool { return isMissing(n.ID) })
	return !lacksMember && len(sets) > 0 && !slices.ContainsFunc(sets, func(set fsm.SyncSet) bool {
		return set.K == 0 || slices.ContainsFunc(set.S, isMissing)
	})
}
