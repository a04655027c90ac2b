package inspect

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/node/membership"
	"matriarch/internal/takeover"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func doctorCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "doctor", Usage: "check this host for problems, before or after it joins a cluster",
		Description: "Checks PostgreSQL, Citus, clocks, disks, ports, the other nodes, kernel settings, names, " +
			"watchdog, permissions and certificates, and says how to fix\n" +
			"each problem. Changes nothing. Exits with 1 if a check fails.\n" +
			"Example:\n   matriarch doctor\n   matriarch doctor --peer 10.0.0.11:7400 --data-dir /data/pg",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{Name: "peer", Usage: "`HOST:PORT` that must be reachable; may be repeated"},
			cmdutil.StringFlag("pg-bin", "`DIR` of PostgreSQL's programs; overrides the configuration file"),
			cmdutil.StringFlag("state-dir", "`DIR` for Matriarch's own files; checks the defaults with it"),
			cmdutil.StringFlag("data-dir", "PostgreSQL's data `DIR`; overrides the configuration file"),
		},
		Before: cmdutil.RefuseContext,
		Action: f.Action(runDoctor),
	}
}

type doctorOptions struct {
	peers                     []string // addresses that must be reachable
	binDir, dataDir, stateDir string   // override the configuration
	localOnly                 bool     // No node is asked.
}

func runDoctor(c *cli.Context, f *cmdutil.Factory) error {
	if err := cmdutil.RefusePatroniFile(f.ConfigFile); err != nil {
		return err
	}
	opts := doctorOptions{
		peers: c.StringSlice("peer"), binDir: c.String("pg-bin"), dataDir: c.String("data-dir"),
		stateDir: c.String("state-dir"),
	}
	findings := doctor.Examine(f.GatherFacts(c.Context, buildDoctorRequest(c.Context, f, opts)))
	result := struct {
		Worst    doctor.Level     `json:"worst"`
		Findings []doctor.Finding `json:"findings"`
	}{doctor.WorstLevel(findings), findings}
	err := f.Print(result, func(w tty.Stream) { doctor.Print(w, findings) })
	return cmp.Or(err, cmdutil.FailIf(result.Worst == doctor.Fail))
}

// buildDoctorRequest collects the inputs for the checks of "matriarch doctor". A host that is not a node yet is checked
// with the default configuration.
func buildDoctorRequest(ctx context.Context, f *cmdutil.Factory, opts doctorOptions) doctor.Request {
	q := doctor.Request{ConfigFile: f.ConfigFile, Config: config.Default().Complete()}
	if free, err := config.IsUnconfigured(q.ConfigFile); err != nil || !free {
		q.Configured = true
		cfg, err := f.LoadConfig()
		if err != nil {
			q.ConfigErr = err
		} else {
			q.Config = cfg
		}
	}
	if opts.stateDir != "" && opts.stateDir != q.Config.StateDir {
		q.Config = config.Default()
		q.Config.StateDir = opts.stateDir
		q.Config = q.Config.Complete()
	}
	q.Config.PostgreSQL.BinDir = cmp.Or(opts.binDir, q.Config.PostgreSQL.BinDir)
	q.Config.PostgreSQL.DataDir = cmp.Or(opts.dataDir, q.Config.PostgreSQL.DataDir)
	for _, addr := range opts.peers {
		q.Endpoints = append(q.Endpoints, doctor.Endpoint{Node: addr, Service: "the --peer port", Addr: addr})
	}
	if q.ConfigErr == nil {
		q.RaftStore = verifyRaftStore(q.Config.RaftDir)
		record, _ := takeover.ReadRecord(q.Config.StateDir) // The agent reports an unreadable record.
		q.CameFromPatroni = record.CameFromPatroni()
		q.IsPatroniRunning = isPatroniRunningAfterTakeover(q.Config, record)
	}
	if !opts.localOnly && q.Configured && q.ConfigErr == nil {
		addClusterFacts(ctx, f, &q)
		exposure := serverconfig.FindOwnExposure(ctx, q.Config).String()
		if exposure != "" && q.AgentPID == 0 {
			q.AccessProblems = append(q.AccessProblems, exposure)
		}
	}
	return q
}

func isPatroniRunningAfterTakeover(cfg config.Config, record takeover.Record) bool {
	if !record.CameFromPatroni() || record.Phase != takeover.Managed {
		return false
	}
	as, err := osuser.LookupName(cfg.PostgreSQL.User) // 'takeover prepare' always sets the user.
	return err == nil && record.Service.IsRunning(as)
}

func verifyRaftStore(dir string) (s doctor.RaftStore) {
	var damage *consensus.DamageError
	switch err := consensus.Verify(dir); {
	case errors.As(err, &damage):
		s.Damage = damage.Describe()
	case errors.Is(err, consensus.ErrRunning):
		s.InUse = true
	case err != nil:
		s.Err = err.Error()
	}
	return s
}

// addClusterFacts queries this node and the other nodes, and adds their addresses, clock offsets and warnings to the
// doctor's request q. It skips nodes that do not answer.
func addClusterFacts(ctx context.Context, f *cmdutil.Factory, q *doctor.Request) {
	cl, err := f.OpenAsNode(q.Config)
	if err != nil {
		return
	}
	defer cl.Close()
	self := cl.Self()
	own, err := cl.StatusOf(ctx, fsm.Node{ID: self.NodeID, Name: self.Name, Peer: q.Config.Advertise})
	if err == nil && own.Self != nil {
		q.AgentPID = own.Self.Processes.Agent
		addNodeWarnings(q, self.Name, own)
	}
	var nodes []fsm.Node
	if st, err := cl.Status(ctx); err == nil {
		for _, id := range st.State.NodeIDs() {
			n := st.State.Nodes[id]
			nodes = append(nodes, n)
			host, _, _ := net.SplitHostPort(n.Peer)
			q.Locations = append(q.Locations, doctor.NodeLocation{
				Name: n.Name, Zone: n.Zone, Host: host, Arbiter: n.IsArbiter(),
			})
		}
		for _, w := range view.ZoneWarnings(st) {
			q.ZoneWarnings = append(q.ZoneWarnings, doctor.ZoneWarning{Text: w.Text, Hint: w.Hint.String()})
		}
	}
	if nodes == nil {
		nodes = listSavedPeers(q.Config.StateDir)
	}
	for _, n := range nodes {
		if n.ID == self.NodeID {
			continue
		}
		q.Endpoints = append(q.Endpoints, doctor.Endpoint{Node: n.Name, Service: "the peer port", Addr: n.Peer})
		if n.Postgres != "" && !q.Config.Node.Arbiter {
			q.Endpoints = append(q.Endpoints, doctor.Endpoint{Node: n.Name, Service: "PostgreSQL", Addr: n.Postgres})
		}
		asked := f.Now()
		other, err := cl.StatusOf(ctx, n)
		if errors.Is(err, transport.ErrOtherCA) {
			q.OtherCANodes = append(q.OtherCANodes, n.Name)
		}
		if _, isRefusal := errors.AsType[*transport.Error](err); isRefusal && !q.IsRemoved {
			q.IsRemoved, _ = membership.WasRemoved.Send(ctx, cl, n, rpc.None{})
		}
		if err != nil {
			continue
		}
		addNodeWarnings(q, n.Name, other)
		took := f.Now().Sub(asked)
		q.PeerClocks = append(q.PeerClocks, doctor.PeerClock{
			Name: n.Name, Offset: other.At.Sub(asked.Add(took / 2)), Uncertainty: took/2 + time.Millisecond,
		})
	}
}

// addNodeWarnings adds one node's warnings about its PostgreSQL parameters, its pg_hba.conf rules, its logs and its
// watchdog to the doctor's request q.
func addNodeWarnings(q *doctor.Request, name string, st view.Status) {
	if st.Self == nil {
		return
	}
	for _, text := range view.SettingWarnings(st.Self.Report.Conditions) {
		q.SettingWarnings = append(q.SettingWarnings, name+": "+text)
	}
	for _, text := range view.AccessProblems(st.Self.Report.Conditions) {
		q.AccessProblems = append(q.AccessProblems, name+": "+text)
	}
	for _, c := range st.Self.Report.Conditions {
		if c.Is(fsm.LogNotRotated) {
			q.RotationFailures = append(q.RotationFailures, name+": "+c.String())
		}
		if c.Is(fsm.WatchdogFailed) {
			q.WatchdogFailures = append(q.WatchdogFailures, name+": "+c.String())
		}
	}
}

// listSavedPeers returns the cluster's nodes as this node last saved them in its state directory. It returns none if
// the list cannot be read.
func listSavedPeers(stateDir string) (nodes []fsm.Node) {
	peers, _ := statedir.Dir(stateDir).Peers()
	for _, p := range peers {
		nodes = append(nodes, fsm.Node{ID: p.ID, Name: p.Name, Peer: p.Addr})
	}
	return nodes
}
