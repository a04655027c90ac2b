package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/enroll"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

const (
	retryInterval  = 500 * time.Millisecond
	requestTimeout = 5 * time.Second // for one query of the cluster's status, or of the agent's health
	// quickQueryTimeout bounds a query of other containers, where waiting for a missing one would do harm.
	quickQueryTimeout = time.Second

	// These limits on the connections to each port keep unauthenticated clients from exhausting the container's memory.
	maxConnsPerClient = 20
	maxConns          = 200
)

var errNoLeader = errors.New("the cluster currently has no Raft leader")

// entryPoint is the state of a container's first process.
type entryPoint struct {
	env       Environment
	volume    Volume
	log       *slog.Logger
	host      enroll.Host
	startedAt time.Time
	discovery *discovery.Client
	agent     supervisor
	startup   *waitTracker
	major     int // the version of PostgreSQL that the node runs

	config         atomic.Pointer[config.Config]   // nil until the node is a member
	files          atomic.Pointer[discovery.Files] // never nil
	hasSeenCluster atomic.Bool
	isTerminating  atomic.Bool
	isStopping     atomic.Bool
}

// Run runs a node until ctx ends, and then stops the node. All logs go to out, except that the agent inherits this
// process's standard output. If the environment or the volume is wrong, Run returns before it changes any data.
func Run(ctx context.Context, out io.Writer) error {
	hostname, hostnameErr := os.Hostname()
	env, err := ParseEnvironment(os.Environ(), hostname)
	if err := errlist.Join(hostnameErr, err, checkPlatform(), ImageVolume.checkMounted()); err != nil {
		return err
	}
	if err := ImageVolume.checkContents(env); err != nil {
		return err
	}
	log, err := logs.NewLogger(out, env.LogLevel, env.LogFormat)
	if err != nil {
		return err
	}
	e := &entryPoint{
		env: env, volume: ImageVolume, log: log, discovery: discovery.NewClient(env.Key, discoveryPort),
		startedAt: time.Now(), startup: newWaitTracker(log), host: newEnrollHost(out, log),
	}
	e.reportFiles(env, errNotApplied)
	err = e.run(ctx, out)
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// newEnrollHost returns the host for a bootstrap or join. Their warnings go to log, and their other output to out.
func newEnrollHost(out io.Writer, log *slog.Logger) enroll.Host {
	warn := func(warnings ...string) {
		for _, warning := range warnings {
			log.Warn("the setup of this node has a warning", "warning", warning)
		}
	}
	return enroll.Host{ConfigFile: ImageVolume.ConfigFile(), Now: time.Now, Err: out, Warn: warn}
}

// checkPlatform returns an error if the container was started with options that PostgreSQL cannot run with.
func checkPlatform() error {
	var errs []error
	if _, err := osuser.LookupUID(uint32(os.Getuid())); err != nil || os.Getuid() == 0 {
		errs = append(errs, message.Errorf("cannot run as user %d:"+
			"\nHINT: run the container as the image's user postgres", os.Getuid()))
	}
	if err := unix.Access(os.TempDir(), unix.W_OK); err != nil {
		errs = append(errs, message.Errorf("cannot write to %s: %w:\nHINT: mount a tmpfs or an emptyDir there",
			os.TempDir(), err))
	}
	return errlist.Join(errs...)
}

func (e *entryPoint) run(ctx context.Context, out io.Writer) error {
	// The servers and the forwarding of logs continue while the node stops.
	background, endBackground := context.WithCancel(context.WithoutCancel(ctx))
	var jobs sync.WaitGroup
	defer jobs.Wait()
	defer endBackground()
	if err := e.startServer(background, &jobs, probePort, e.serveProbes); err != nil {
		return err
	}
	lock, err := e.volume.lock(ctx, e.log)
	if err != nil {
		return err
	}
	defer lock.Close()
	cfg, err := e.prepareNode(ctx)
	if err != nil {
		return err
	}
	serveDiscovery := func(ctx context.Context, l net.Listener) error { return discovery.Serve(ctx, l, e.env.Key, e) }
	if err := e.startServer(background, &jobs, discoveryPort, serveDiscovery); err != nil {
		return err
	}
	if err := e.ensureMember(ctx, cfg); err != nil {
		return err
	}
	cfg, err = e.saveConfig()
	if err != nil {
		return err
	}
	for _, path := range []string{cfg.PostgreSQL.LogFile, e.volume.path(stateDirName, "sentinel.log")} {
		file, err := openLogFile(path)
		if err != nil {
			return err
		}
		jobs.Go(func() { file.forward(background, out) })
	}
	jobs.Go(func() { e.keepPermissions(background) })
	if e.env.CACopyFile != "" {
		jobs.Go(func() { e.keepCACopy(background) })
	}
	provisionCtx, endProvisioning := context.WithCancel(ctx)
	defer endProvisioning()
	e.startup.recordWait(provisionStep, errNotApplied)
	jobs.Go(func() { e.provision(provisionCtx) })
	return e.superviseAgent(ctx)
}

// keepPermissions keeps PostgreSQL able to start, until ctx ends. Kubernetes can apply fsGroup again to the volumes of
// a running container.
func (e *entryPoint) keepPermissions(ctx context.Context) {
	for pause := retryInterval; poll.Sleep(ctx, pause); {
		pause = retryInterval
		if err := errors.Join(e.volume.restorePermissions(), e.env.WALVolume.restorePermissions()); err != nil {
			e.log.Warn("PostgreSQL may be unable to start", "error", err)
			pause = time.Minute
		}
	}
}

// startServer opens a port, and serves it in the background until ctx ends.
func (e *entryPoint) startServer(
	ctx context.Context, jobs *sync.WaitGroup, port string, serve func(context.Context, net.Listener) error,
) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+port)
	if err != nil {
		return fmt.Errorf("%w: each node needs its own network namespace", err)
	}
	jobs.Go(func() {
		limited := &limit.Listener{Listener: l, MaxPerClient: maxConnsPerClient, MaxTotal: maxConns}
		if err := serve(ctx, limited); ctx.Err() == nil {
			e.log.Error("could not serve a port of the entry point", "port", port, "error", err)
		}
	})
	return nil
}

// prepareNode checks that the node can run on the locked volume. It returns the node's configuration.
func (e *entryPoint) prepareNode(ctx context.Context) (cfg config.Config, err error) {
	// The previous holder of the lock may have changed the volume.
	if err := errlist.Join(e.volume.checkContents(e.env), e.checkVolumeMatchesCluster(ctx)); err != nil {
		return cfg, err
	}
	cfg, err = buildConfig(e.env, e.volume)
	if err != nil {
		return cfg, err
	}
	full := cfg.Complete()
	if err := e.volume.restorePermissions(); err != nil { // The checks below refuse a group-writable key.
		return cfg, err
	}
	if err := e.env.WALVolume.prepareForWAL(); err != nil {
		return cfg, err
	}
	result := preflight.Check(ctx, full, preflight.Options{IsAgentStart: true})
	if len(result.Fatal) > 0 {
		return cfg, result.Err()
	}
	e.major = result.Tools.Version.Major()
	return cfg, checkImage(result.Tools, full)
}

// saveConfig writes the configuration file of a member, and returns the configuration with its derived values.
func (e *entryPoint) saveConfig() (config.Config, error) {
	cfg, err := buildConfig(e.env, e.volume)
	if err == nil {
		err = cfg.Save(e.volume.ConfigFile())
	}
	if err != nil {
		return cfg, err
	}
	cfg = cfg.Complete()
	e.config.Store(&cfg)
	return cfg, nil
}

// withCluster calls use with a connection to the cluster, and with the cluster's current status. It opens a new
// connection each time, because the node's certificate and the list of members may have changed.
func (e *entryPoint) withCluster(ctx context.Context, use func(*ops.Runner, view.Status) error) error {
	cfg := e.config.Load()
	if cfg == nil {
		return fmt.Errorf("node %s has not started yet", e.env.Name)
	}
	client, err := admin.Open(*cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	status, err := client.Cluster(ctx)
	switch {
	case err != nil:
		return err
	case status.Raft.Leader == "":
		return errNoLeader
	case !status.Raft.Leads:
		return fmt.Errorf("the Raft leader %s does not answer", status.State.Name(status.Raft.Leader))
	}
	author := fsm.Author{Kind: fsm.AuthorAccount, Name: "entrypoint", Host: e.env.Name}
	return use(&ops.Runner{Client: client, By: author, Now: time.Now}, status)
}
