package citus

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/util/pgxutil"
)

// DatabaseStatus compares one database's Citus metadata on every primary with the desired metadata.
type DatabaseStatus struct {
	Database    string          `json:"database"`
	Wanted      []WantedRow     `json:"wanted"`
	Nodes       []NodeStatus    `json:"nodes"`
	Differences []plan.Finding  `json:"differences,omitempty"` // reconciliation will correct them
	Problems    []plan.Finding  `json:"problems,omitempty"`    // need an operator
	Waits       []plan.Finding  `json:"waits,omitempty"`       // what the reconciliation is waiting for
	Prepared    []plan.Prepared `json:"prepared,omitempty"`    // old prepared transactions of any database
	// AwaitingStandbys says which new workers take no shards yet. It does not affect InSync.
	AwaitingStandbys []plan.Finding `json:"awaiting_standbys,omitempty"`
}

// InSync reports whether every node answered, Citus has synchronized all of them, and nothing differs.
func (d DatabaseStatus) InSync() bool {
	for _, n := range d.Nodes {
		if n.Error.Code != "" {
			return false
		}
		for _, r := range n.Rows {
			if n.Group == 0 && r.HasMetadata && !r.Synced {
				return false
			}
		}
	}
	return len(d.Differences) == 0 && len(d.Problems) == 0 && len(d.Waits) == 0
}

// WantedRow is a row that pg_dist_node should have on every primary.
type WantedRow struct {
	Group   fsm.GroupID `json:"group"`
	Role    string      `json:"role"`
	Addr    string      `json:"addr"` // host:port; none while the group has no primary
	Cluster string      `json:"cluster"`
	Keep    bool        `json:"keep,omitempty"` // the standby keeps an existing row, but gets no new row
}

// NodeStatus is one database's Citus metadata on the primary of one group.
type NodeStatus struct {
	Group      fsm.GroupID  `json:"group"`
	Addr       string       `json:"addr"`
	Error      plan.Finding `json:"error,omitzero"`
	Extension  string       `json:"extension,omitempty"` // version; empty: not created
	InRecovery bool         `json:"in_recovery,omitempty"`
	Rows       []NodeRow    `json:"rows"`
}

// NodeRow is one row of a node's pg_dist_node with its entry in pg_dist_poolinfo.
type NodeRow struct {
	NodeID      int         `json:"node_id"`
	Group       fsm.GroupID `json:"group"`
	Role        string      `json:"role"`
	Addr        string      `json:"addr"`
	Cluster     string      `json:"cluster"`
	Active      bool        `json:"active"`
	HasMetadata bool        `json:"has_metadata"`
	Synced      bool        `json:"metadata_synced"` // meaningful only on the coordinator
	TakesShards bool        `json:"should_have_shards"`
	Pool        string      `json:"pool,omitempty"`
}

func nodeStatus(g fsm.GroupID, at plan.Addr, seen map[fsm.GroupID]plan.Actual, err error) NodeStatus {
	a, answered := seen[g]
	n := NodeStatus{Group: g, Addr: at.String(), Extension: a.Extension, InRecovery: a.InRecovery}
	switch {
	case err != nil:
		n.Error = plan.ReadFailed.With(err)
	case at.IsZero():
		n.Error = plan.NoPrimary.With(g)
	case a.Dropped:
		n.Error.Code = plan.DatabaseGone
	case !answered || a.Missing:
		n.Error.Code = plan.DatabasePending
	}
	for _, r := range a.Rows {
		n.Rows = append(n.Rows, NodeRow{
			NodeID: r.NodeID, Group: r.Group, Role: r.Role, Addr: r.Addr.String(), Cluster: r.Cluster, Active: r.Active,
			HasMetadata: r.HasMetadata, Synced: r.Synced, TakesShards: r.TakesShards, Pool: a.Pool[r.NodeID],
		})
	}
	return n
}

// MaxConcurrentReads is the number of databases that one request may read at a time. Each of them takes a connection on
// every primary, so the number is below otherConnections.
const MaxConcurrentReads = 16

// Status reads the Citus metadata of every database on every primary, and compares it with wants. It uses new sessions
// and changes nothing, so any node may call it.
func (adm *Admin) Status(ctx context.Context, wants []plan.Wanted) []DatabaseStatus {
	out := make([]DatabaseStatus, len(wants))
	var reads errgroup.Group
	reads.SetLimit(MaxConcurrentReads)
	for i, want := range wants {
		reads.Go(func() error {
			out[i] = adm.statusOf(ctx, want)
			return nil
		})
	}
	_ = reads.Wait() // Each status contains its own errors.
	return out
}

func (adm *Admin) statusOf(ctx context.Context, want plan.Wanted) DatabaseStatus {
	want.Recover = false
	pool := &Pool{Dialer: adm.Dialer, sessions: map[plan.Endpoint]*metadata.Session{}}
	defer pool.Close()
	seen, failed := adm.Dialer.ObserveAll(ctx, want, pool.observeWithRetry)
	d := DatabaseStatus{Database: want.Database, Waits: plan.Waits(want, seen)}
	d.Prepared = adm.listOldPrepared(want, seen)
	d.AwaitingStandbys = plan.ListAwaitingStandbys(want, seen[0])
	refused, _ := adm.findRefusedRoles(ctx, want, seen, pool.borrowSession) // A failed server is reported anyway.
	orphans := adm.findOrphanedShards(ctx, want, seen, pool.borrowSession)
	d.Problems = slices.Concat(plan.Problems(want, seen), orphans, refused)
	if len(d.Waits) > 0 {
		d.Waits = append(d.Waits, metadata.FindMetadataLockers(ctx, want, seen, pool.borrowSession)...)
	}
	for _, s := range plan.Diff(want, seen) {
		d.Differences = append(d.Differences, s.Difference())
		if add, ok := s.(plan.AddNode); ok { // The group waits for no other group, so only an error can delay it.
			d.Waits = slices.DeleteFunc(d.Waits, func(f plan.Finding) bool {
				return f.Is(plan.RowAwaitsSync) && slices.Equal(f.Args, plan.RowAwaitsSync.With(add.Group).Args)
			})
		}
	}
	for _, g := range want.Groups() {
		if a := seen[g]; a.HasVersionMismatch() {
			d.Problems = append(d.Problems, plan.VersionMismatch.With(g, coded.Library(a.Library),
				coded.Package(a.Package), a.Extension))
		}
		d.Nodes = append(d.Nodes, nodeStatus(g, want.Primaries[g].Addr, seen, failed[g]))
		if want.IsRetired(g) {
			continue
		}
		d.Wanted = append(d.Wanted, WantedRow{
			Group: g, Role: plan.RolePrimary, Addr: want.Primaries[g].Addr.String(), Cluster: plan.DefaultCluster,
		})
		for _, s := range want.Secondaries[g] {
			if s.Availability != plan.Unavailable {
				d.Wanted = append(d.Wanted, WantedRow{
					Group: g, Role: plan.RoleSecondary, Addr: s.Addr.String(), Cluster: s.NodeCluster,
					Keep: s.Availability == plan.Uncertain,
				})
			}
		}
	}
	return d
}

// observeWithRetry reads a server's state and Citus metadata. It tries a second time if the session is terminated,
// because a switchover terminates read-only sessions that block it.
func (p *Pool) observeWithRetry(ctx context.Context, _ fsm.GroupID, at plan.Endpoint) (plan.Actual, error) {
	observe := func() (plan.Actual, error) {
		s, err := p.session(ctx, at)
		if err != nil {
			return plan.Actual{}, err
		}
		return p.Dialer.ObserveWithPackage(ctx, s)
	}
	a, err := observe()
	const ended = "57P01"
	if pgxutil.State(err) == ended {
		return observe()
	}
	return a, err
}

// listOldPrepared lists the prepared transactions that appear to be stuck. Matriarch resolves Citus' prepared
// transactions periodically, and these are older than two such periods.
func (adm *Admin) listOldPrepared(want plan.Wanted, seen map[fsm.GroupID]plan.Actual) []plan.Prepared {
	var out []plan.Prepared
	for _, g := range want.Groups() {
		for _, x := range seen[g].Prepared {
			if time.Duration(x.Seconds)*time.Second < 2*adm.RecoverEvery {
				continue
			}
			x.Group = g
			x.Node = want.Primaries[g].Addr
			x.Listed = slices.Contains(want.Databases, x.Database)
			out = append(out, x)
		}
	}
	return out
}

// sessionOpener returns a session with an endpoint, and a function that the caller must call when it is done.
type sessionOpener func(context.Context, plan.Endpoint) (metadata.Querier, func(), error)

// listGroupsWithMetadata lists the groups whose primary has answered, and has the Citus metadata of that group.
func listGroupsWithMetadata(want plan.Wanted, seen map[fsm.GroupID]plan.Actual) []fsm.GroupID {
	return slices.DeleteFunc(want.Groups(), func(g fsm.GroupID) bool {
		return seen[g].Extension == "" || seen[g].LocalGroup != g
	})
}
