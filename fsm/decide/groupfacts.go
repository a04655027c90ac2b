package decide

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
)

// GroupView holds everything the leader's decision about one group may depend on.
type GroupView struct {
	State     *fsm.State
	Group     fsm.Group
	Heard     map[fsm.NodeID]time.Duration // since a node's last keepalive, counted from the leader's Ready at the earliest
	Recruits  []Recruit                    // answers for the next epoch
	Refusals  map[fsm.NodeID]string        // why others could not be recruited yet
	Asking    time.Duration                // since recruiting for this epoch began; 0: not begun
	Enough    time.Duration                // since the recruits have sufficed; 0: they do not
	Leading   time.Duration                // since the leader's Ready: nodes not in Heard have been silent for as long
	Unheard   time.Duration                // the silence of a holder that is not in Heard; longer than Leading if it was the Raft leader
	Reference fsm.LSN                      // newest position the last holder reported
	Ends      int                          // how often the last holder's lease has ended in the last ReturnWindow
	Moved     time.Duration                // since the group last changed its primary without being asked; 0: never
	Due       bool                         // the time of what is planned has come
	Late      time.Duration                // and since when
	Work      Work
	Probes    map[fsm.NodeID]Probe // fresh answers about the holder of this epoch
	Probing   bool                 // some are still to come, or too new to ask again

	SinceSick time.Duration                // since the group was last taken from a primary that was sick; 0: it was not
	TriedSick time.Duration                // since a switchover for that was last begun; 0: none was, or another operation came after it
	Unhealthy map[fsm.NodeID]time.Duration // since a member was last unhealthy; members that never were are missing
}

// GroupFacts are derived once from a GroupView.
type GroupFacts struct {
	GroupView
	Members  []fsm.Node
	True     []Recruit // those that prove something
	Suffices bool
	Lacking  string
	Ranked   []Recruit
	Pending  []fsm.NodeID // alive, not answered, not refused
}

func groupFacts(v GroupView) GroupFacts {
	f := GroupFacts{GroupView: v, Members: v.State.Members(v.Group.ID)}
	var got []fsm.NodeID
	for _, r := range v.Recruits {
		got = append(got, r.Node)
		if r.countsForQuorum(v.State, v.Group) {
			f.True = append(f.True, r)
		}
	}
	f.Suffices, f.Lacking = f.witnessesHaveAllCommits()
	if v.Group.Mode == fsm.Off && !f.Suffices && !v.Group.Sync.Unknown && v.Group.Sync.Target().K == 0 {
		f.Suffices, f.Lacking = f.asyncSufficient()
	}
	op := v.Group.Op
	isTrusted := op != nil && op.Trust && slices.Contains(got, op.To) && !f.namedPrimaryHasLostWAL()
	if isTrusted || f.acceptsLoss() && v.Asking >= AliveWithin {
		f.Suffices, f.Lacking = true, ""
	}
	f.Lacking = f.withNodeNames(f.Lacking)
	f.Ranked = Candidates(v.State, v.Group, v.Recruits)
	for _, n := range f.Members {
		if ago, heard := v.Heard[n.ID]; heard && ago < AliveWithin && !slices.Contains(got, n.ID) && v.Refusals[n.ID] == "" {
			f.Pending = append(f.Pending, n.ID)
		}
	}
	return f
}

// withNodeNames puts names where a sentence has ids.
func (f GroupFacts) withNodeNames(text string) string {
	for _, n := range f.Members {
		text = strings.ReplaceAll(text, string(n.ID)+" ", n.Name+" ")
		text = strings.ReplaceAll(text, string(n.ID)+",", n.Name+",")
	}
	return text
}

func (f GroupFacts) memberIDs() (ids []fsm.NodeID) {
	for _, n := range f.Members {
		ids = append(ids, n.ID)
	}
	return ids
}

func nodesOf(rs []Recruit) (ids []fsm.NodeID) {
	for _, r := range rs {
		ids = append(ids, r.Node)
	}
	return ids
}

// asyncSufficient: an asynchronous group may elect a standby that misses at most so many bytes of what was last reported,
// once the former primary had its chance to come back.
func (f GroupFacts) asyncSufficient() (bool, string) {
	ago, heard := f.Heard[f.Group.LastHolder]
	if heard && ago < AliveWithin && f.Asking < f.State.Cluster.Settings.RestartWait {
		return false, fmt.Sprintf("asynchronous group: giving %s %s to come back", f.State.Name(f.Group.LastHolder), (f.State.Cluster.Settings.RestartWait - f.Asking).Round(time.Second))
	}
	ranked := Candidates(f.State, f.Group, f.Recruits)
	if len(ranked) == 0 {
		return false, "no candidate has answered"
	}
	if lag := int64(f.Reference) - int64(ranked[0].LSN); lag > f.State.Cluster.Settings.MaximumLag {
		return false, fmt.Sprintf("asynchronous group: %s is %d bytes behind the last position known of %s, more than maximum_lag %d", f.State.Name(ranked[0].Node), lag, f.State.Name(f.Group.LastHolder), f.State.Cluster.Settings.MaximumLag)
	}
	return true, ""
}

// Enough reports whether the recruits of a view suffice for an election.
func Enough(v GroupView) bool { return groupFacts(v).Suffices }
