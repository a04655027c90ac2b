package fsm

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

func init() {
	register(refuseBadText, Bootstrap{}, NodePut{})
	register(sanitizeText, Recovered{}, Tick{})
	register(keepText, NodeRemove{})
}

// Result is the answer to one entry. Reason is a sentence for the operator when OK is false.
type Result struct {
	OK     bool   `json:"ok"`
	Reason string `json:"reason,omitempty"`
	Epoch  Epoch  `json:"epoch"` // the new epoch, of a Grant
	Index  uint64 `json:"-"`     // of a state that has it; set for who proposed, not kept
	Fatal  bool   `json:"-"`     // this binary does not know the command: the node must stop

	// Conflict is true if the command was refused only because it was derived from an outdated revision. The proposer
	// may read the state again and repeat its change.
	Conflict bool `json:"conflict,omitempty"`
}

func refuse(format string, args ...any) Result { return Result{Reason: fmt.Sprintf(format, args...)} }

// refuseConflict refuses a command that was derived from an outdated revision.
func refuseConflict(format string, args ...any) Result {
	return Result{Reason: fmt.Sprintf(format, args...), Conflict: true}
}

var done = Result{OK: true}

// transition is the state while one Raft log entry is applied. State is a shallow copy of the published state with its
// own History and, except for a Tick, its own Groups. Any other map or slice must be cloned before it is changed.
type transition struct {
	*State
	index uint64
	at    time.Time
}

// Apply is the state machine: it returns the state after the entry and the entry's answer. It never panics on content.
// A refused command changes nothing but the index and the memory of its request id.
func Apply(s *State, index uint64, data []byte) (*State, Result) {
	var env Envelope
	if err := json.Unmarshal(data, &env); err != nil {
		return s.at(index), refuse("entry %d is not a command: %v", index, err)
	}
	if len(env.ID) > maxRequestID {
		return s.at(index), refuse("entry %d has a request id of more than %d bytes", index, maxRequestID)
	}
	if env.ID != "" {
		for _, r := range slices.Backward(s.Requests) {
			if r.ID == env.ID {
				return s.at(index), r.Result
			}
		}
	}
	cmd, err := env.Command()
	switch unknown := errors.Is(err, errUnknownCommand); {
	case unknown && env.Ignore:
		return s.at(index), done
	case unknown:
		return s, Result{Fatal: true, Reason: fmt.Sprintf("entry %d is a %q command (version %d), "+
			"which this version of matriarch does not know: install a newer one", index, env.Type, env.V)}
	case err != nil:
		return s.at(index), refuse("entry %d: decode %s: %v", index, env.Type, err)
	}
	next, res := s.execute(cmd, index, env.At)
	if env.ID != "" {
		next.remember(env.ID, res)
	}
	return next, res
}

// execute applies a decoded command to a copy of the state.
func (s *State) execute(cmd Command, index uint64, at time.Time) (*State, Result) {
	tick, isTick := cmd.(Tick)
	if isTick && len(tick.Reports) == 0 {
		return s.at(index), done
	}
	e := transition{s.at(index), index, at}
	e.History = maps.Clone(s.History)
	if !isTick { // Most entries are ticks, and few ticks change a group or wake the readers of the state.
		e.Groups, e.moved = maps.Clone(s.Groups), index
	}
	cmd, res := checkOrSanitizeText(cmd)
	if res.OK {
		res = cmd.apply(e)
	}
	res.Reason = messageRule.sanitize(res.Reason) // A refusal may quote the command.
	if !res.OK {
		return s.at(index), res
	}
	return e.State, res
}

func (s *State) at(index uint64) *State {
	c := *s
	c.Index = index
	return &c
}

// cloneWith returns a copy of m, which may be nil, in which the key has the value.
func cloneWith[K comparable, V any](m map[K]V, key K, value V) map[K]V {
	if m = maps.Clone(m); m == nil {
		m = map[K]V{}
	}
	m[key] = value
	return m
}

// cloneWithout returns a copy of m without the key.
func cloneWithout[K comparable, V any](m map[K]V, key K) map[K]V {
	m = maps.Clone(m)
	delete(m, key)
	return m
}

// remember stores the answer for a proposer that repeats its request. That proposer gets a shortened reason.
func (s *State) remember(id string, res Result) {
	res.Reason = rememberedRule.sanitize(res.Reason)
	keep := s.Requests
	if len(keep) >= maxRequests {
		keep = keep[len(keep)-maxRequests+1:]
	}
	s.Requests = append(slices.Clone(keep), Request{ID: id, Result: res})
}

func (c Bootstrap) apply(e transition) Result {
	if e.Cluster.ID != "" {
		return refuse("cluster %s is bootstrapped already", e.Cluster.ID)
	}
	e.Cluster = Cluster{ID: c.ClusterID, Incarnation: c.Incarnation, Gate: c.Node.Protocol, Settings: c.Settings, Origin: c.Origin}
	if c.Token != nil {
		if res := (TokenPut{*c.Token}).apply(e); !res.OK {
			return res
		}
	}
	return e.putNode(c.Node)
}

func (c NodePut) apply(e transition) Result {
	old, ok := e.Nodes[c.Node.ID]
	if !ok {
		return refuse("node %s is not a member of this cluster: join it first", c.Node.ID)
	}
	if old.Group != c.Node.Group {
		return refuse("node %s belongs to group %d and cannot move to group %d: remove it and join again", old.Name, old.Group, c.Node.Group)
	}
	return e.putNode(c.Node)
}

// putNode is the one place where a node enters the state: names and addresses are unique, groups come into being.
func (e transition) putNode(n Node) Result {
	if _, gone := e.Removed[n.ID]; gone {
		return refuse("node %s was removed from this cluster permanently: put its state directory and its configuration file aside, and join again as a new node", n.Name)
	}
	if res := n.checkSize(); !res.OK {
		return res
	}
	if n.Protocol < e.Cluster.Gate {
		return refuse("node %s runs matriarch %s, which knows version %d of the commands; this cluster works with version %d: install what the other nodes run", n.Name, n.Version, n.Protocol, e.Cluster.Gate)
	}
	if n.Group < 0 && !n.Arbiter() {
		return refuse("group %d: groups are numbered from 0 (the coordinator)", n.Group)
	}
	for _, id := range e.NodeIDs() {
		o := e.Nodes[id]
		switch {
		case id == n.ID:
		case o.Name == n.Name:
			return refuse("the name %s is taken by another node (%s at %s): choose another with --name, or remove that node first", n.Name, o.ID, o.Peer)
		case o.Peer == n.Peer || (n.Postgres != "" && o.Postgres == n.Postgres):
			return refuse("address %s / %s is taken by node %s", n.Peer, n.Postgres, o.Name)
		}
	}
	if old, ok := e.Nodes[n.ID]; ok {
		if old.Group != n.Group {
			return refuse("node %s belongs to group %d: remove it before it joins group %d", old.Name, old.Group, n.Group)
		}
		n.Joined, n.Report = old.Joined, old.Report
	} else {
		n.Joined = e.index
	}
	e.Nodes, e.roster = cloneWith(e.Nodes, n.ID, n), &roster{}
	if _, ok := e.Groups[n.Group]; !ok && !n.Arbiter() {
		e.Groups[n.Group] = e.Cluster.Settings.NewGroup(n.Group)
	}
	return done
}

func (c NodeRemove) apply(e transition) Result {
	n, ok := e.Nodes[c.Node]
	if !ok {
		return refuse("node %s is not a member of this cluster", c.Node)
	}
	g := e.Groups[n.Group]
	only := len(e.Members(n.Group)) == 1
	last := only && g.Retired // no member is left to hand over to, or to miss it
	switch {
	case last:
	case only && g.SystemID != "" && n.Group != 0:
		return refuse("node %s is the only node of group %d, whose data would be lost: retire the group first (matriarch citus remove-group %d)", n.Name, n.Group, n.Group)
	case only && g.SystemID != "":
		return refuse("node %s is the only node of the coordinator's group, whose data would be lost", n.Name)
	case g.Lease.Holder == c.Node:
		return refuse("node %s holds the lease of group %d: fail over to another node first", n.Name, n.Group)
	case slices.ContainsFunc(g.pairs(), func(p Pair) bool { return p.Has(c.Node) }):
		return refuse("node %s is in the synchronous set of group %d: stop it and wait until the primary has removed it from the set", n.Name, n.Group)
	case g.LastHolder == c.Node && !g.Held() && g.SystemID != "":
		return refuse("node %s was the last primary of group %d and no member has taken over: its data may be the only copy", n.Name, n.Group)
	}
	e.Nodes, e.roster = cloneWithout(e.Nodes, c.Node), &roster{}
	if own := []Scope{OfNode(c.Node), OnTrial(c.Node)}; slices.ContainsFunc(own, func(x Scope) bool { _, ok := e.Cluster.Tuning.Scopes[x]; return ok }) {
		e.Cluster.Tuning.Scopes = maps.Clone(e.Cluster.Tuning.Scopes)
		maps.DeleteFunc(e.Cluster.Tuning.Scopes, func(x Scope, _ Parameters) bool { return slices.Contains(own, x) })
	}
	e.Removed = cloneWith(e.Removed, c.Node, n.Name)
	if n.Arbiter() {
		return done
	}
	if g.ClaimedBy == c.Node && g.SystemID == "" {
		g.ClaimedBy = ""
	}
	if g.Eligible != nil { // a removed node is never granted anything
		g.Eligible = slices.DeleteFunc(slices.Clone(g.Eligible), func(id NodeID) bool { return id == c.Node })
	}
	e.Groups[g.ID] = g
	if len(e.Members(n.Group)) == 0 {
		delete(e.Groups, n.Group)
	}
	return done
}

func (c Recovered) apply(e transition) Result {
	if c.Incarnation <= e.Cluster.Incarnation {
		return refuse("incarnation %d is not newer than %d", c.Incarnation, e.Cluster.Incarnation)
	}
	e.Cluster.Incarnation, e.Cluster.Superseded = c.Incarnation, Superseded{}
	for _, id := range e.GroupIDs() {
		g := withLeaseRevoked(e.Groups[id])
		g.Sync.Unknown, g.Ended = true, nil
		e.Groups[id] = g
		e.record(g, Event{Kind: EventRecovered, Number: c.Incarnation})
	}
	return done
}

func (c Tick) apply(e transition) Result {
	e.Nodes = maps.Clone(e.Nodes)
	for _, id := range slices.Sorted(maps.Keys(c.Reports)) { // the history must not depend on the order of a map
		r := c.Reports[id]
		if n, ok := e.Nodes[id]; ok {
			r.At, r.SickAt = e.at, n.Report.SickAt
			r.Flushed = e.Groups[n.Group].highestFlushed(n.Report.Flushed, r.Flushed)
			if r.IsUnhealthy() || n.Report.IsUnhealthy() {
				r.SickAt = e.at
			}
			if !r.SameButLSN(n.Report) {
				e.moved = e.index
			}
			e.noteHealth(n, r)
			e.notePromotionByHand(n, r)
			e.archived(n, r)
			n.Report = r
			e.Nodes[id] = n
		}
	}
	return done
}

// noteHealth tells the history when a node's PostgreSQL falls sick, and when it is well again.
func (e transition) noteHealth(n Node, r Report) {
	switch was := n.Report.Fault(); {
	case r.Fault().Code == was.Code:
	case r.IsUnhealthy():
		e.record(e.Groups[n.Group], Event{Kind: EventUnhealthy, Node: n.ID, Fault: r.Fault()})
	default:
		e.record(e.Groups[n.Group], Event{Kind: EventHealthy, Node: n.ID, Fault: was})
	}
}
