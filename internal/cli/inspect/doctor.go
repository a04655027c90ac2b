package inspect

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/doctor"
	"matriarch/internal/identity"
	"matriarch/internal/postgres"
	"matriarch/internal/view"
	"matriarch/transport"
)

func doctorVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "doctor", Usage: "examine this host, before it becomes a node and afterwards", Category: "Look",
		Description: "Looks at PostgreSQL, Citus, clocks, disks, ports, the other nodes, kernel settings, names, watchdog, rights and certificates, and says how to fix\n" +
			"each problem. Changes nothing. Exit code 1: at least one line says fail.\n" +
			"Example:\n   matriarch doctor\n   matriarch doctor --peer 10.0.0.11:7400 --data-dir /data/pg",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{Name: "peer", Usage: "`HOST:PORT` that must be reached; may be repeated"},
			&cli.StringFlag{Name: "pg-bin", Usage: "`DIR` of PostgreSQL's programs, instead of the configuration's"},
			&cli.StringFlag{Name: "state-dir", Usage: "`DIR` for everything of Matriarch's, instead of the configuration's"},
			&cli.StringFlag{Name: "data-dir", Usage: "PostgreSQL's data `DIR`, instead of the configuration's"},
		},
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			found := doctor.Examine(f.GatherFacts(c.Context, doctorRequest(c, f, true)))
			v := struct {
				Worst    doctor.Level     `json:"worst"`
				Findings []doctor.Finding `json:"findings"`
			}{doctor.Worst(found), found}
			if err := f.Print(v, func(w io.Writer) { doctor.Print(w, found) }); err != nil {
				return err
			}
			if v.Worst == doctor.Fail {
				return cmdutil.ErrReported
			}
			return nil
		},
	}
}

// doctorRequest is what the doctor is told; a host that is no node yet is examined with the defaults. The other nodes are asked if wanted.
func doctorRequest(c *cli.Context, f *cmdutil.Factory, others bool) doctor.Request {
	q := doctor.Request{ConfigFile: f.ConfigFile, Config: config.Default().Complete(), Find: postgres.Programs}
	if free, err := config.Free(q.ConfigFile); err != nil || !free {
		q.Configured = true
		cfg, err := f.LoadConfig()
		if err != nil {
			q.ConfigErr = err.Error()
		} else {
			q.Config = cfg
		}
	}
	if c.IsSet("state-dir") {
		q.Config = config.Default()
		q.Config.StateDir = c.String("state-dir")
		q.Config = q.Config.Complete()
	}
	q.Config.PostgreSQL.BinDir = cmp.Or(c.String("pg-bin"), q.Config.PostgreSQL.BinDir)
	q.Config.PostgreSQL.DataDir = cmp.Or(c.String("data-dir"), q.Config.PostgreSQL.DataDir)
	for _, addr := range c.StringSlice("peer") {
		q.Reach = append(q.Reach, doctor.Reach{Node: addr, What: "the port given", Addr: addr})
	}
	if others && q.Configured && q.ConfigErr == "" {
		askCluster(c.Context, f, &q)
		if exposure := view.Describe(postgres.FindOwnExposure(c.Context, q.Config)); exposure != "" && q.AgentPID == 0 {
			q.AccessProblems = append(q.AccessProblems, exposure)
		}
	}
	return q
}

// askCluster adds what the nodes say; nobody has to answer.
func askCluster(ctx context.Context, f *cmdutil.Factory, q *doctor.Request) {
	cl, err := f.OpenAsNode(q.Config)
	if err != nil {
		return
	}
	defer cl.Close()
	self := cl.Self()
	if own, err := cl.StatusOf(ctx, fsm.Node{ID: self.NodeID, Name: self.Name, Peer: q.Config.Advertise}); err == nil && own.Self != nil {
		q.AgentPID = own.Self.Processes.Agent
		q.Doubts, q.AccessProblems = doubtsOf(self.Name, own), accessProblems(self.Name, own)
	}
	if st, err := cl.Status(ctx); err == nil {
		for _, id := range st.State.NodeIDs() {
			n := st.State.Nodes[id]
			host, _, _ := net.SplitHostPort(n.Peer)
			q.Places = append(q.Places, doctor.Place{Name: n.Name, Zone: n.Zone, Host: host, Arbiter: n.Arbiter()})
		}
		for _, w := range view.ZoneWarnings(st) {
			q.ZoneWarnings = append(q.ZoneWarnings, doctor.ZoneWarning{Text: w.Text, Hint: w.Hint})
		}
	}
	for _, n := range othersOf(ctx, cl, q.Config.StateDir) {
		q.Reach = append(q.Reach, doctor.Reach{Node: n.Name, What: "the peer port", Addr: n.Peer})
		if n.Postgres != "" && !q.Config.Node.Arbiter {
			q.Reach = append(q.Reach, doctor.Reach{Node: n.Name, What: "PostgreSQL", Addr: n.Postgres})
		}
		asked := f.Now()
		other, err := cl.StatusOf(ctx, n)
		if errors.Is(err, transport.ErrOtherCA) {
			q.Strangers = append(q.Strangers, n.Name)
		}
		if err != nil {
			continue
		}
		q.Doubts = append(q.Doubts, doubtsOf(n.Name, other)...)
		q.AccessProblems = append(q.AccessProblems, accessProblems(n.Name, other)...)
		took := f.Now().Sub(asked)
		q.PeerClocks = append(q.PeerClocks, doctor.PeerClock{Name: n.Name, Offset: other.At.Sub(asked.Add(took / 2)), Within: took/2 + time.Millisecond})
	}
}

// doubtsOf are those of a node's PostgreSQL.
func doubtsOf(name string, st view.Status) (out []string) {
	if st.Self == nil {
		return nil
	}
	for _, d := range view.SettingWarnings(st.Self.Report.Conditions) {
		out = append(out, name+": "+d)
	}
	return out
}

// accessProblems returns what a node reports about its access rules.
func accessProblems(name string, st view.Status) (problems []string) {
	if st.Self == nil {
		return nil
	}
	for _, text := range view.AccessProblems(st.Self.Report.Conditions) {
		problems = append(problems, name+": "+text)
	}
	return problems
}

// othersOf are the other nodes, by the state or, where this node has none yet, as they were last known.
func othersOf(ctx context.Context, cl cmdutil.Client, stateDir string) (out []fsm.Node) {
	self := cl.Self().NodeID
	if st, err := cl.Status(ctx); err == nil && len(st.State.Nodes) > 0 {
		for _, id := range st.State.NodeIDs() {
			if id != self {
				out = append(out, st.State.Nodes[id])
			}
		}
		return out
	}
	peers, err := identity.Dir(stateDir).Peers()
	if err != nil {
		return nil
	}
	for _, p := range peers {
		if p.ID != self {
			out = append(out, fsm.Node{ID: p.ID, Name: p.Name, Peer: p.Addr})
		}
	}
	return out
}
