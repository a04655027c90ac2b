package admission

import (
	"context"
	"encoding/json"
	"net"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// describeOrigin returns the backups from which this cluster was created. A joining host needs them in order to restore
// its group's data. A request without a valid join token is refused.
func (adm *Admitter) describeOrigin(r transport.JoinRequest) (any, error) {
	s := adm.Env.CommittedState()
	if t, known := s.Tokens[r.TokenID]; !known || !pki.SecretMatches(r.Secret, t.Hash) || time.Now().After(t.Expires) {
		return nil, rpc.Refusef("the join token is not known to this cluster, or has expired:" +
			"\nHINT: create one with `matriarch token create` on a node")
	}
	return s.Cluster.Origin, nil
}

// checkBringsGroupData checks a host that joins a Citus group whose data exists only outside the cluster, on a server
// to be adopted or in a backup to be restored. The group's first node has to supply that data. The function returns an
// error if the host would be the first node and does not have the data.
func checkBringsGroupData(s *fsm.State, r transport.JoinRequest) error {
	g, o := fsm.GroupID(r.Group), s.Cluster.Origin
	_, known := s.Nodes[fsm.NodeID(r.NodeID)]
	switch {
	case o.Source == nil && r.CitusTopology != nil, o.Source != nil && r.Point == o.Source.Point,
		known && r.SystemID != "":
		return nil
	case !known && len(s.Members(g)) > 0: // The state machine refuses the join, and names the awaited node.
		return nil
	}
	return rpc.Refusef("group %d has data that is not in this cluster yet:\nHINT: first run %s",
		g, wording.JoinHint(o, g))
}

// checkAdoptedWorker checks a host that joins with the data directory of an existing Citus worker. It returns an error
// if the worker's metadata does not match the coordinator's, or if the coordinator uses another running server for that
// group.
func (adm *Admitter) checkAdoptedWorker(ctx context.Context, s *fsm.State, r transport.JoinRequest) error {
	if r.CitusTopology == nil {
		return nil
	}
	var worker citus.Topology
	if err := json.Unmarshal(r.CitusTopology, &worker); err != nil {
		return rpc.Refusef("could not read the Citus metadata of %s: %v", r.Name, err)
	}
	wants, err := plan.WantAll(s)
	if err != nil {
		return err
	}
	if adm.Citus == nil {
		return rpc.Refusef("cannot adopt a Citus worker: this cluster runs without Citus")
	}
	coordinator, err := adm.Citus.Admin.Topology(ctx, wants)
	if err != nil {
		return rpc.Refusef("could not compare the Citus metadata of %s with the coordinator's:"+
			"\nDETAIL: %v;"+
			"\nHINT: try again when 'matriarch list' shows a primary of group 0", r.Name, err)
	}
	g := fsm.GroupID(r.Group)
	if err := coordinator.CheckWorker(worker, g); err != nil {
		return rpc.Refusef("the data directory of %s does not belong to this coordinator:"+
			"\nDETAIL: %v; it comes from another cluster or another point in time, or shards are being moved",
			r.Name, err)
	}
	at, err := plan.ParseAddr(r.Addresses.PG)
	if err != nil {
		return rpc.Refusef("%v", err)
	}
	for _, l := range coordinator.RestrictTo(g) {
		if row := l.Workers[g].Addr; isServedElsewhere(ctx, row, at) {
			return rpc.Refusef("the coordinator's pg_dist_node lists group %d at %s, where a server is running, but "+
				"the joining node %s is at %s:"+
				"\nHINT: run this command on the host of the listed server. If both addresses lead to one server, "+
				"give the listed address with --pg-listen, or change the row with citus_update_node",
				g, row, r.Name, at)
		}
	}
	return nil
}

// isServedElsewhere reports whether a server other than the joining host accepts connections at workerAddr, the
// worker's address in pg_dist_node. In that case the real worker is still running, and the joining host has only a copy
// of its data. Adopting the copy would lose the worker's newer writes.
func isServedElsewhere(ctx context.Context, workerAddr, joiningAddr plan.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	there, _ := net.DefaultResolver.LookupHost(ctx, workerAddr.Host) // A name that does not resolve has no server.
	here, _ := net.DefaultResolver.LookupHost(ctx, joiningAddr.Host)
	isSameHost := slices.ContainsFunc(there, func(ip string) bool { return slices.Contains(here, ip) })
	if isSameHost && workerAddr.Port == joiningAddr.Port {
		return false
	}
	c, err := new(net.Dialer).DialContext(ctx, "tcp", workerAddr.String())
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// checkJoinsTakeover returns an error unless a host belongs to the Patroni cluster whose takeover is being prepared.
func checkJoinsTakeover(t fsm.Takeover, r transport.JoinRequest) error {
	switch {
	case r.PatroniScope == "":
		return rpc.Refusef("the cluster is taking over from Patroni:" +
			"\nHINT: run 'matriarch takeover prepare' on a host of Patroni, and join a new host after 'matriarch " +
			"takeover begin'")
	case t.Stage != fsm.TakeoverPrepared:
		return rpc.Refusef("the cluster is not preparing a takeover from Patroni")
	case r.PatroniScope != t.Scope:
		return rpc.Refusef("the host belongs to Patroni's cluster %q, but the token is for %q", r.PatroniScope, t.Scope)
	}
	return nil
}
