package ops

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
)

// ServerState is the observed state of a member's PostgreSQL. In maintenance mode Matriarch does not manage PostgreSQL,
// so an operator may have changed the state manually.
type ServerState string

// These are the states in which a member's PostgreSQL can be found.
const (
	ServerWritable    ServerState = "writable"
	ServerStandby     ServerState = "standby"
	ServerStopped     ServerState = "stopped"
	ServerUnreachable ServerState = "no answer"
	ServerUnmanaged   ServerState = "no answer from its agent, PostgreSQL's port is open"
)

// Server describes the PostgreSQL server of one member.
type Server struct {
	Node     string       `json:"node"`
	Primary  bool         `json:"primary"` // The node holds the group's lease.
	State    ServerState  `json:"state"`
	Timeline fsm.Timeline `json:"timeline,omitempty"`
	LSN      fsm.LSN      `json:"lsn,omitempty"`
	// HasForeignData means that the data directory belongs to a different database cluster.
	HasForeignData bool `json:"foreign_data,omitempty"`

	job fsm.NodeState // a clone or a rewind that is running
}

func (s Server) isAgentSilent() bool {
	return s.State == ServerUnreachable || s.State == ServerUnmanaged
}

// Servers describes the PostgreSQL servers of all members of a group.
type Servers []Server

// String returns one indented line for each server.
func (all Servers) String() string {
	var lines []string
	for _, s := range all {
		line := fmt.Sprintf("  %s: %s", s.Node, s.State)
		if s.Timeline != 0 {
			line += fmt.Sprintf(", timeline %d at %s", s.Timeline, s.LSN)
		}
		if s.HasForeignData {
			line += ", with the data of a different database cluster"
		}
		if s.Primary {
			line += " (primary when maintenance mode started)"
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}

// InspectServers asks every member of a group for the state of its PostgreSQL.
func (r *Runner) InspectServers(ctx context.Context, s *fsm.State, g fsm.Group) Servers {
	return queryNodes(s.Members(g.ID), func(n fsm.Node) Server {
		server := Server{Node: n.Name, Primary: n.ID == g.Lease.Holder, State: ServerUnreachable}
		st, err := r.FetchStatus(ctx, n)
		if err != nil && isPortOpen(ctx, n.Postgres) { // The server may be accepting writes without an agent.
			server.State = ServerUnmanaged
		}
		if self := st.Self; err == nil && self != nil {
			if self.Job.IsRebuilding() {
				server.job = self.Job
			}
			server.State = ServerWritable
			server.Timeline = self.Report.Timeline
			server.LSN = self.Report.Replay
			server.HasForeignData = self.Report.HasForeignData()
			if !self.Postgres.Reachable {
				server.State = ServerStopped
			} else if self.Postgres.InRecovery {
				server.State = ServerStandby
			}
		}
		return server
	})
}

func isPortOpen(ctx context.Context, addr string) bool {
	conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", addr)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

// MaintenanceOptions holds the options for entering or leaving maintenance mode, in which Matriarch does not manage a
// group's PostgreSQL servers.
type MaintenanceOptions struct {
	Timeout time.Duration // how long Run waits for the group's nodes

	For time.Duration // For applies to the beginning. After this time, the maintenance is reported as overdue.

	// Primary applies to the end, and is the node whose data is kept. The zero value keeps the current primary.
	Primary fsm.Node
	// AcceptLoss ends the maintenance even if another server may have commits that Primary is missing.
	AcceptLoss bool
	// RequireUnchanged refuses to end the maintenance unless every server is running in the role that it had before the
	// maintenance.
	RequireUnchanged bool
	// InspectAgain makes Run inspect the servers again before it ends the maintenance. The confirmation may have taken
	// a while, and other operators may be working on the servers.
	InspectAgain bool
}

// MaintenancePlan is a validated request to turn a group's maintenance mode on or off. It has not been submitted yet.
type MaintenancePlan struct {
	fsm.MaintenanceSet

	Holder  fsm.Node // the primary once the plan has run
	Servers Servers

	r     *Runner
	state *fsm.State
	o     MaintenanceOptions
}

// ValidateBegin returns an OptionError for options with which no cluster would start maintenance mode.
func (o MaintenanceOptions) ValidateBegin() error {
	if o.For <= 0 {
		return BadOptionf("--for %s must be a positive duration, such as 2h", o.For)
	}
	return nil
}

// PlanMaintenanceBegin prepares to put a group into maintenance mode, in which Matriarch does not manage its PostgreSQL
// servers. It refuses if the primary's agent does not answer, or if a member is being cloned or rewound.
func (r *Runner) PlanMaintenanceBegin(
	ctx context.Context, s *fsm.State, g fsm.Group, o MaintenanceOptions,
) (*MaintenancePlan, error) {
	begin := fsm.MaintenanceSet{Group: g.ID, On: true, For: o.For, By: r.By}
	errs := []error{o.ValidateBegin(), CheckPreconditions(s, begin)}
	servers := r.InspectServers(ctx, s, g)
	for _, server := range servers {
		switch {
		case server.Primary && server.isAgentSilent():
			errs = append(errs, message.Errorf("the Matriarch agent on the primary %s is unreachable:"+
				"\nDETAIL: nothing was changed;"+
				"\nHINT: start the agent first, or the primary would stop without a failover", server.Node))
		case server.job != "":
			errs = append(errs, message.Errorf("node %s is busy (%s): nothing was changed;"+
				"\nHINT: wait until it has finished", server.Node, server.job))
		}
	}
	if err := errlist.Join(errs...); err != nil {
		return nil, err
	}
	return &MaintenancePlan{begin, s.Nodes[g.Lease.Holder], servers, r, s, o}, nil
}

// PlanMaintenanceEnd prepares to take a group out of maintenance mode. It inspects the servers, and chooses the node
// that will be the primary. It refuses if an operator has to choose, for example because a standby was promoted
// manually. It does not check whether commits would be lost: the node that receives the command does that (see
// decide.CheckMaintenanceEnd).
func (r *Runner) PlanMaintenanceEnd(
	ctx context.Context, s *fsm.State, g fsm.Group, o MaintenanceOptions,
) (*MaintenancePlan, error) {
	next := s.Nodes[cmp.Or(o.Primary.ID, g.Lease.Holder)]
	var errs []error
	if g.Maintenance == nil {
		errs = append(errs, fmt.Errorf("%s is not in maintenance mode: nothing was changed", s.Label(g.ID)))
	}
	if o.Primary.ID != "" && next.Group != g.ID {
		errs = append(errs, fmt.Errorf("node %s belongs to group %d: nothing was changed", next.Name, next.Group))
	}
	if err := errlist.Join(errs...); err != nil {
		return nil, err
	}
	servers := r.InspectServers(ctx, s, g)
	if o.RequireUnchanged {
		if err := servers.checkUnchanged(g); err != nil {
			return nil, err
		}
	}
	if err := servers.checkNextPrimary(next.Name, o.Primary.ID != ""); err != nil {
		return nil, fmt.Errorf("nothing was changed: %w:\n%s", err, servers)
	}
	end := fsm.MaintenanceSet{Group: g.ID, By: r.By, AcceptLoss: o.AcceptLoss}
	if next.ID != g.Lease.Holder {
		end.Primary = next.ID
	}
	return &MaintenancePlan{end, next, servers, r, s, o}, nil
}

func (all Servers) checkUnchanged(g fsm.Group) error {
	var errs []error
	last, _ := g.LastGrant()
	for _, s := range all {
		switch {
		case s.State != ServerWritable && s.State != ServerStandby:
			errs = append(errs, message.Errorf("node %s or its PostgreSQL is not responding:"+
				"\nHINT: start it, or run 'matriarch maintenance end' on the command line", s.Node))
		case s.Primary != (s.State == ServerWritable) || s.Timeline > last.Timeline:
			errs = append(errs, message.Errorf("the role of node %s was changed manually:"+
				"\nHINT: run 'matriarch maintenance end' on the command line, where you can choose whose data to "+
				"keep", s.Node))
		}
	}
	return errlist.Join(errs...)
}

// checkNextPrimary returns an error if the server with the given name must not be the primary after a maintenance. The
// argument isChosen is true if an operator has selected that server explicitly.
func (all Servers) checkNextPrimary(name string, isChosen bool) error {
	var errs []error
	if !slices.ContainsFunc(all, func(s Server) bool { return s.Node == name && !s.isAgentSilent() }) {
		errs = append(errs, message.Errorf("the Matriarch agent on the primary %s is unreachable;"+
			"\nHINT: start it; if the host is lost, choose the new primary with --primary", name))
	}
	for _, s := range all {
		switch {
		case s.Node == name:
		case s.State == ServerWritable && !isChosen:
			errs = append(errs, message.Errorf("node %s was promoted manually;"+
				"\nHINT: choose the node whose data to keep with --primary; writes that exist only on the other "+
				"nodes will be set aside there, outside the database", s.Node))
		case s.Primary && s.State == ServerWritable:
			errs = append(errs, fmt.Errorf("node %s still accepts writes. Stop its PostgreSQL first", s.Node))
		case s.Primary && s.State == ServerUnmanaged:
			errs = append(errs, message.Errorf("PostgreSQL is running on %s, and Matriarch cannot stop it because "+
				"its agent is unreachable;"+
				"\nHINT: stop it first, or it would accept writes at the same time as %s", s.Node, name))
		}
	}
	return errlist.Join(errs...)
}

// CheckDataLoss is for a dry run of the end of maintenance mode. It returns a refusal if commits might be lost, as the
// node that receives the command would. Only a database node may read the members' WAL positions. If the caller is not
// one, or if the next primary does not report its position, isChecked is false.
func (p *MaintenancePlan) CheckDataLoss(ctx context.Context, caller fsm.NodeID) (isChecked bool, err error) {
	if n, ok := p.state.Nodes[caller]; !ok || n.IsArbiter() {
		return false, nil
	}
	next := p.NextPrimary(p.state.Groups[p.Group])
	summaries := agent.CollectWALSummaries(ctx, p.r.Client, p.state, p.Group, next, func(fsm.Node, error) {})
	if _, ok := summaries[p.Holder.ID]; !ok {
		return false, nil
	}
	if err := decide.CheckMaintenanceEnd(p.state, p.MaintenanceSet, summaries); err != nil {
		return true, Refusef("nothing was changed: %v", err)
	}
	return true, nil
}

// Run turns maintenance mode on or off. When turning it on, Run waits until the primary's agent has stopped managing
// PostgreSQL. When turning it off, Run waits until a primary is open, and sets p.Holder to the primary.
func (p *MaintenancePlan) Run(ctx context.Context) error {
	if p.o.InspectAgain && !p.On {
		current, err := p.r.PlanMaintenanceEnd(ctx, p.state, p.state.Groups[p.Group], p.o)
		if err != nil {
			return err
		}
		*p = *current
	}
	if err := p.r.Submit(ctx, p.MaintenanceSet); err != nil {
		return err
	}
	group := p.state.Label(p.Group)
	if p.On {
		err := p.r.awaitNode(ctx, p.Holder, p.o.Timeout, func(self *view.Self) (bool, error) {
			return self.Report.InMaintenance, nil
		})
		return OrUnfinished(err, "maintenance mode is on, but the primary %s has not entered it yet and would still "+
			"stop PostgreSQL if its lease expired:"+
			"\nHINT: see 'matriarch explain %[1]s', or undo with '%s'",
			p.Holder.Name, "matriarch maintenance end"+group.Flag())
	}
	state := "its state is unknown"
	err := p.r.awaitCluster(ctx, p.o.Timeout, func(st view.Status) (isOpen bool) {
		// If all servers were stopped, a different server may start first and become the primary.
		if n, ok := st.State.Primary(p.Group); ok {
			p.Holder = n
		}
		own, err := p.r.FetchStatus(ctx, p.Holder)
		if err != nil || own.Self == nil {
			return false
		}
		state = own.Self.Reason
		isOpen, _ = own.IsOpenPrimary()
		return isOpen && own.State.Groups[p.Group].Maintenance == nil
	})
	return OrUnfinished(err, "the end of maintenance mode was requested, but %s has no primary that accepts writes "+
		"yet: %s: %s", group.String(), p.Holder.Name, state)
}
