// Package uitest provides an in-memory cluster behind the real HTTP handler and web page, for tests such as those in
// internal/api/ui and test/page. Product code must not import it.
package uitest

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/api/rest"
	"matriarch/internal/api/ui"
	"matriarch/internal/citusops"
	"matriarch/internal/leader"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// Cluster is an in-memory cluster with two groups of three nodes. coord-1 serves the web page, and coord-2 is the Raft
// leader. While requests are being served, change the fields only inside WithLock.
type Cluster struct {
	Page    *ui.Server
	Handler http.Handler

	State         *fsm.State
	Now           time.Time
	Silent        []fsm.NodeID
	LeaderlessFor time.Duration   // the time since coord-1 lost the Raft leader; 0 if it has a leader
	NoVote        bool            // coord-1 is not a Raft voter
	Writable      fsm.NodeID      // a standby that was promoted manually
	Postmaster    int             // the process ID of every server
	Superseded    *fsm.Superseded // set if a new cluster has replaced this one
	Password      string
	CAs           string         // stands for the certificates of the trusted CAs
	Calls         map[string]int // the number of RPCs, by method and node

	t  testing.TB
	mu sync.Mutex
}

// New creates a cluster in the named state, which must be a key of States.
func New(t testing.TB, state string, access rest.Access) *Cluster {
	c := &Cluster{
		t: t, State: fsm.NewState(), Now: time.Date(2030, 3, 1, 1, 0, 0, 0, time.UTC), Password: Secret,
		Calls: map[string]int{}, Postmaster: 100,
	}
	c.build()
	States[state](c)
	access.Credentials = func() (cr rest.Credentials, _ error) {
		c.WithLock(func() { cr = rest.Credentials{User: "admin", Password: c.Password} })
		return cr, nil
	}
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	port := rest.New(rest.Config{Source: c, Log: log, Access: access})
	c.Page = ui.New(ui.Config{
		Source: c, Auth: port, Log: log, Writes: access.Writes, ReadsClosed: access.ReadsClosed, HTTPS: true,
		Passwords:  true,
		TrustedCAs: func() (cas []byte) { c.WithLock(func() { cas = []byte(c.CAs) }); return cas },
		Now:        func() (now time.Time) { c.WithLock(func() { now = c.Now }); return now },
	})
	port.Mount(c.Page)
	c.Handler = port.Handler()
	return c
}

// WithLock runs f with the cluster locked, so that no request reads the cluster concurrently.
func (c *Cluster) WithLock(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// Apply applies Raft commands to the cluster state, and fails the test if a command is refused.
func (c *Cluster) Apply(all ...fsm.Command) {
	for _, cmd := range all {
		if res, err := c.apply(cmd); err != nil || !res.OK {
			c.t.Fatalf("%s: %s %v", cmd.Kind(), res.Reason, err)
		}
	}
}

func (c *Cluster) apply(cmd fsm.Command) (res fsm.Result, err error) {
	data, err := fsm.Encode(cmd, "", c.Now)
	c.State, res = fsm.Apply(c.State, c.State.Index+1, data)
	return res, err
}

// Submit implements admin.Node.
func (c *Cluster) Submit(_ context.Context, cmd fsm.Command) (res fsm.Result, err error) {
	c.WithLock(func() { res, err = c.apply(cmd) })
	return res, err
}

// Snapshot implements admin.Node.
func (c *Cluster) Snapshot(ctx context.Context) (*fsm.State, error) {
	if st := c.Status(ctx); st.Raft.Leader != "" {
		return st.State, nil
	}
	return nil, errors.New("no leader")
}

// Status implements admin.Node.
func (c *Cluster) Status(context.Context) (st view.Status) {
	c.WithLock(func() { st = c.status("coord-1") })
	return st
}

func (c *Cluster) status(id fsm.NodeID) view.Status {
	s, r := c.State, c.State.Nodes[id].Report
	g := s.Groups[s.Nodes[id].Group]
	r.InMaintenance = g.Maintenance != nil
	st := view.Status{
		Node: id, Name: string(id), At: c.Now, State: s, Superseded: c.Superseded,
		Raft: view.Raft{
			Leader: "coord-2", Leads: id == "coord-2", LastContact: c.LeaderlessFor,
			Suffrage: map[fsm.NodeID]fsm.Suffrage{"coord-2": "voter", "work1-3": "voter"},
		},
		Self: &view.Self{
			Rule: r.Rule, Reason: string(r.State), Report: r, LeaseLeft: 19200 * time.Millisecond, Epoch: g.Epoch,
			Writable: g.Lease.Holder == id, Postmaster: c.Postmaster,
			Postgres: view.Postgres{Reachable: true, InRecovery: g.Lease.Holder != id && c.Writable != id},
		},
	}
	if !c.NoVote {
		st.Raft.Suffrage["coord-1"] = "voter"
	}
	if c.LeaderlessFor > 0 {
		st.Raft.Leader = ""
	}
	if !st.Raft.Leads {
		return st
	}
	st.SinceKeepalive = map[fsm.NodeID]time.Duration{}
	st.LeaderDecisions = map[fsm.GroupID]leader.Decision{}
	st.Metadata = &leader.MetadataReport{At: c.Now, Synced: true}
	for id := range s.Nodes {
		st.SinceKeepalive[id] = 200 * time.Millisecond
	}
	for _, id := range c.Silent {
		st.SinceKeepalive[id] = 12 * time.Second
	}
	for id, g := range s.Groups {
		p := decide.Cluster(decide.GroupView{
			State: s, Group: g, SinceKeepalive: st.SinceKeepalive, RecruitingFor: 12 * time.Second,
		})
		d := leader.Decision{At: c.Now, Rule: p.Rule, Name: p.Name, Reason: p.Reason.String(), Class: p.Class}
		d.Past = []leader.Decision{d}
		st.LeaderDecisions[id] = d
	}
	return st
}

// Send implements admin.Node.
func (c *Cluster) Send(_ context.Context, to fsm.Node, m *rpc.Method, req, resp any) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Calls[m.Name+" "+to.Name]++
	if to.ID != rpc.Nearest.ID && (c.LeaderlessFor > 0 || slices.Contains(c.Silent, to.ID)) {
		return errors.New("connection refused")
	}
	switch out := resp.(type) {
	case *view.Status:
		*out = c.status(to.ID)
	case *fsm.NodeID:
		q := req.(leader.SwitchoverCheck)
		*out, err = decide.ChooseSwitchoverCandidate(c.State, c.State.Groups[q.Group], q.To,
			c.status(to.ID).SinceKeepalive)
	case *[]citusops.Answer:
		c.Calls[m.Name]++
		*out = citusAnswers()
	}
	return err
}

// citusAnswers describes a rebalance that is half done.
func citusAnswers() []citusops.Answer {
	rows := []citus.NodeRow{
		{Role: "primary", Addr: "10.0.0.1:5432"}, {Group: 1, Role: "primary", Addr: "10.0.1.2:5432", TakesShards: true},
	}
	d := citus.DatabaseStatus{Database: "app"}
	for _, r := range rows {
		d.Wanted = append(d.Wanted, citus.WantedRow{Group: r.Group, Role: r.Role, Addr: r.Addr})
		d.Nodes = append(d.Nodes, citus.NodeStatus{Group: r.Group, Addr: r.Addr, Rows: rows})
	}
	return []citusops.Answer{{Database: "app", Status: &d, Progress: &citus.Progress{
		Job: &citus.Job{ID: 5, State: "running", Tasks: map[string]int{"done": 1, "running": 1}},
		Moves: []citus.Move{
			{
				Table: Hostile, Shard: 102008, Bytes: 40 << 20, Copied: 25 << 20, State: "moving",
				From: plan.Addr{Host: "10.0.0.1", Port: 5432}, To: plan.Addr{Host: "10.0.1.2", Port: 5432},
			},
		},
	}}}
}
