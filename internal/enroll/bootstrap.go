package enroll

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"
	"uuid"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/security/credentials"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/datadir"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/rebuild"
	"matriarch/transport"
)

// BootstrapOptions describes a new cluster and its first node.
type BootstrapOptions struct {
	Options

	Settings     fsm.Settings
	HasDatabases bool // --database was given.
	TokenTTL     time.Duration
	TokenUses    int
	Init         fsm.InitOptions
	FromBackup   *FromBackupOptions // nil without --from-backup

	// These fields come from a container's declaration.
	DeclaredHBA      []string
	DeclaredSettings []string // the sorted keys
}

// CheckBootstrap returns an error unless this host can become the first node. It changes nothing.
func CheckBootstrap(ctx context.Context, configFile string, opts BootstrapOptions) error {
	err := CheckNotMember(statedir.Dir(opts.Config.StateDir))
	if err != nil && !isBootstrapInterrupted(opts.Config, configFile) {
		return err
	}
	if err := checkWritable(opts.Config.StateDir); err != nil { // Several other checks would fail for the same reason.
		return err
	}
	free, fileErr := config.IsUnconfigured(configFile)
	if fileErr == nil && !free {
		fileErr = message.Errorf("configuration file %s already exists:"+
			"\nHINT: move it away, or choose another path with --config", configFile)
	}
	tools, hostErr := checkHost(ctx, opts.Config, opts.Adopt)
	if opts.Proxy.isPortTaken(opts.Config) {
		hostErr = errlist.Join(hostErr, config.NewProxyPortError(opts.Proxy.Listen))
	}
	if opts.Config.Citus.Enabled && !opts.Adopt && opts.FromBackup == nil && tools.IsCitusMissing() {
		hostErr = errlist.Join(hostErr, message.Errorf("the PostgreSQL in %s has no Citus:"+
			"\nHINT: add --no-citus for plain PostgreSQL, or install Citus as in docs/guide/install.md#citus",
			tools.Dir))
	}
	pg := opts.Config.Complete().PostgreSQL
	return errlist.Join(fileErr, hostErr, checkDataForBootstrap(pg.User, pg.DataDir, opts.Adopt),
		checkInitOptions(ctx, pg, tools, opts.Init))
}

// isBootstrapInterrupted reports whether an earlier bootstrap has ended before its last step, which writes the
// configuration file. That cluster has never run, so a new one can replace it.
func isBootstrapInterrupted(cfg config.Config, configFile string) bool {
	_, hasNeverRun, _ := statedir.Dir(cfg.StateDir).LoadBootstrap() // Both results are false after an error.
	isUnconfigured, _ := config.IsUnconfigured(configFile)
	return hasNeverRun && isUnconfigured
}

// NewCluster describes a cluster that is ready for its first run.
type NewCluster struct {
	Identity statedir.Identity // of the first node
	Config   config.Config
	Token    credentials.IssuedToken // for the other hosts
}

// Bootstrap writes the files of a new cluster's first node. CheckBootstrap must have accepted the options.
func Bootstrap(ctx context.Context, h Host, opts BootstrapOptions) (created NewCluster, err error) {
	cfg, dir := opts.Config, statedir.Dir(opts.Config.StateDir)
	cfg.Node.ID = uuid.New().String()
	opts.Proxy.ApplyTo(&cfg.Proxy)
	m, err := newFirstNode(cfg.Complete(), opts, h.Now())
	if err != nil {
		return created, err
	}
	var data initialData
	if opts.FromBackup != nil {
		data, err = restoreCoordinator(ctx, h, &cfg, *opts.FromBackup)
	} else if opts.Adopt {
		data, err = inspectAdoptedData(ctx, h, &cfg, opts.Options, false)
	}
	if err != nil {
		return created, err
	}
	m.command.Settings.Citus, m.id.Fixed = cfg.Citus.Enabled, statedir.FixedKeysOf(cfg)
	m.command.Node.Proxy = serverconfig.DescribeProxy(ctx, cfg) // The defaults of the first join depend on it.
	data.addToBootstrap(&m.command, opts.HasDatabases)
	// The first run of the agent could not recover from a refusal of this command.
	if err := ops.AsError(fsm.NewState().Simulate(h.Now(), m.command)); err != nil {
		return created, fmt.Errorf("cannot create the cluster: %w", err)
	}
	if former, err := dir.Load(); err == nil {
		h.Warn(fmt.Sprintf("this replaces cluster %s in %s, which was bootstrapped but has never run",
			former.ClusterID, dir))
	}
	if h.EndDryRun != nil {
		return created, h.EndDryRun(describeBootstrap(m.command, data.notes))
	}
	if err := dir.DropIdentity(); err != nil { // That of an interrupted bootstrap does not match the new keys.
		return created, err
	}
	if data.promote != nil { // After an interruption, the host must not be a member yet.
		if err := data.promote(); err != nil {
			return created, err
		}
	}
	if err := m.write(dir); err != nil {
		return created, err
	}
	if err := data.installFor(h, cfg, transport.JoinResponse{Secrets: m.secrets}); err != nil {
		return created, errors.Join(err, m.remove(dir))
	}
	if err := SaveConfig(cfg, h.ConfigFile); err != nil {
		return created, errors.Join(fmt.Errorf("could not write the configuration file: %w", err), m.remove(dir))
	}
	for _, g := range data.origin.Awaited {
		h.note(fmt.Sprintf("restore worker group %d next: after you start this node, run %s", g,
			wording.JoinHint(data.origin, g)))
	}
	return NewCluster{m.id, cfg, m.token}, nil
}

// describeBootstrap returns the text of a dry run. It omits the values of parameters, which may contain passwords.
func describeBootstrap(c fsm.Bootstrap, notes []string) string {
	kind := "PostgreSQL cluster without Citus"
	if c.Settings.Citus {
		kind = "Citus cluster"
	}
	lines := []string{
		fmt.Sprintf("This host becomes node %s of a new %s.", c.Node.Name, kind),
		"Managed databases: " + cmp.Or(message.List(c.Settings.Databases), "none"),
	}
	if names := slices.Sorted(maps.Keys(c.Adopted.Values)); len(names) > 0 {
		lines = append(lines, "Parameters that keep their values: "+strings.Join(names, ", "))
	}
	for _, note := range notes {
		lines = append(lines, "note: "+note)
	}
	return strings.Join(lines, "\n")
}

// checkDataForBootstrap requires an empty data directory for a new cluster, and a non-empty one for an adoption.
func checkDataForBootstrap(osUser, dataDir string, adopt bool) error {
	as, err := pghost.AccountFor(osUser, dataDir)
	if err != nil {
		return err
	}
	if err := datadir.CheckNotOnlyLostAndFound(as, dataDir); err != nil {
		return err
	}
	entries, err := as.ReadDir(dataDir)
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("could not read the data directory: %w", err)
	case !adopt && len(entries) > 0:
		return message.Errorf("data directory %s is not empty:\nHINT: take it over with --adopt, or move it away",
			dataDir)
	case adopt && len(entries) == 0:
		return fmt.Errorf("data directory %s is empty: there is nothing to adopt", dataDir)
	}
	return nil
}

// checkInitOptions returns an error if this host's initdb refuses the options, or if PostgreSQL's OS account cannot run
// the post-init script.
func checkInitOptions(ctx context.Context, pg config.PostgreSQL, tools pghost.Tools, o fsm.InitOptions) error {
	as, err := pghost.AccountFor(pg.User, pg.DataDir)
	if err != nil || tools.Dir == "" {
		return nil //nolint:nilerr // checkHost reports a missing account and missing programs.
	}
	h := &pghost.Host{Account: as, Log: slog.New(slog.DiscardHandler)}
	h.SetTools(tools)
	isExecutable := []string{"/bin/sh", "-c", `test -f "$0" && test -x "$0"`, o.PostInit}
	if o.PostInit != "" && h.RunHook(ctx, "post_init", isExecutable, nil) != nil {
		err = fmt.Errorf("post-init script %s is missing, or OS user %s cannot execute it", o.PostInit, as.Name)
	} else if o.PostInit != "" {
		err = as.CheckControls(o.PostInit)
	}
	return errlist.Join(err, rebuild.TryInitDB(ctx, h, o.InitDB))
}
