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
	"matriarch/internal/serverconfig"
	"matriarch/internal/view"
	"matriarch/transport"
)

func doctorCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "doctor", Usage: "examine this host, before it becomes a node and afterwards", Category: "Look",
		Description: "Looks at PostgreSQL, Citus, clocks, disks, ports, the other nodes, kernel settings, names, " +
			"watchdog, rights and certificates, and says how to fix\n" +
			"each problem. Changes nothing. Exit code 1: at least one line says fail.\n" +
			"Example:\n   matriarch doctor\n   matriarch doctor --peer 10.0.0.11:7400 --data-dir /data/pg",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{Name: "peer", Usage: "`HOST:PORT` that must be reached; may be repeated"},
			&cli.StringFlag{Name: "pg-bin", Usage: "`DIR` of PostgreSQL's programs, instead of the configuration's"},
			&cli.StringFlag{
				Name: "state-dir", Usage: "`DIR` for everything of Matriarch's, instead of the configuration's",
			},
			&cli.StringFlag{Name: "data-dir", Usage: "PostgreSQL's data `DIR`, instead of the configuration's"},
		},
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			opts := doctorOptions{
				peers: c.StringSlice("peer"), binDir: c.String("pg-bin"), dataDir: c.String("data-dir"),
				stateDir: c.String("state-dir"),
			}
			return runDoctor(c.Context, f, opts)
		},
	}
}

type doctorOptions struct {
	peers                     []string // addresses that must be reachable
	binDir, dataDir, stateDir string   // override the configuration
	localOnly                 bool     // No node is asked.
}

func runDoctor(ctx context.Context, f *cmdutil.Factory, opts doctorOptions) error {
	findings := doctor.Examine(f.GatherFacts(ctx, doctorRequest(ctx, f, opts)))
	result := struct {
		Worst    doctor.Level     `json:"worst"`
		Findings []doctor.Finding `json:"findings"`
	}{doctor.Worst(findings), findings}
	err := f.Print(result, func(w io.Writer) { doctor.Print(w, findings) })
	if err == nil && result.Worst == doctor.Fail {
		return cmdutil.ErrReported
	}
	return err
}

// doctorRequest describes what to examine. A host that is not a node yet is examined with the default configuration.
func doctorRequest(ctx context.Context, f *cmdutil.Factory, opts doctorOptions) doctor.Request {
	q := doctor.Request{ConfigFile: f.ConfigFile, Config: config.Default().Complete(), Find: serverconfig.FindBinDir}
	if free, err := config.Free(q.ConfigFile); err != nil || !free {
		q.Configured = true
		cfg, err := f.LoadConfig()
		if err != nil {
			q.ConfigErr = err.Error()
		} else {
			q.Config = cfg
		}
	}
	if opts.stateDir != "" {
		q.Config = config.Default()
		q.Config.StateDir = opts.stateDir
		q.Config = q.Config.Complete()
	}
	q.Config.PostgreSQL.BinDir = cmp.Or(opts.binDir, q.Config.PostgreSQL.BinDir)
	q.Config.PostgreSQL.DataDir = cmp.Or(opts.dataDir, q.Config.PostgreSQL.DataDir)
	for _, addr := range opts.peers {
		q.Reach = append(q.Reach, doctor.Reach{Node: addr, What: "the port given", Addr: addr})
	}
	if !opts.localOnly && q.Configured && q.ConfigErr == "" {
		addClusterFacts(ctx, f, &q)
		if exposure := view.Describe(serverconfig.FindOwnExposure(ctx, q.Config)); exposure != "" && q.AgentPID == 0 {
			q.AccessProblems = append(q.AccessProblems, exposure)
		}
	}
	return q
}

// addClusterFacts adds what this node and the other nodes report. It skips nodes that do not answer.
func addClusterFacts(ctx context.Context, f *cmdutil.Factory, q *doctor.Request) {
	cl, err := f.OpenAsNode(q.Config)
	if err != nil {
		return
	}
	defer cl.Close()
	self := cl.Self()
	if own, err := cl.StatusOf(ctx, fsm.Node{ID: self.NodeID, Name: self.Name, Peer: q.Config.Advertise}); err == nil &&
		own.Self != nil {
		q.AgentPID = own.Self.Processes.Agent
		addNodeWarnings(q, self.Name, own)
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
	for _, n := range listOtherNodes(ctx, cl, q.Config.StateDir) {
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
		addNodeWarnings(q, n.Name, other)
		took := f.Now().Sub(asked)
		q.PeerClocks = append(q.PeerClocks, doctor.PeerClock{
			Name: n.Name, Offset: other.At.Sub(asked.Add(took / 2)), Within: took/2 + time.Millisecond,
		})
	}
}

// addNodeWarnings adds what a node reports about its settings and its access rules.
func addNodeWarnings(q *doctor.Request, name string, st view.Status) {
	if st.Self == nil {
		return
	}
	for _, text := range view.SettingWarnings(st.Self.Report.Conditions) {
		q.Doubts = append(q.Doubts, name+": "+text)
	}
	for _, text := range view.AccessProblems(st.Self.Report.Conditions) {
		q.AccessProblems = append(q.AccessProblems, name+": "+text)
	}
}

// listOtherNodes returns the other nodes from the replicated state or, if no node has one, from the saved peers.
func listOtherNodes(ctx context.Context, cl cmdutil.Client, stateDir string) (out []fsm.Node) {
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
