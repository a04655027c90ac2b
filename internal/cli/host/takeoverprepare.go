package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"uuid"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/enroll"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/takeover"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/tty"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// takeoverFlags returns the flags for the keys of a node's configuration that Patroni's configuration does not give.
func takeoverFlags(cfg *config.Config) []cli.Flag {
	names := []string{"zone", "listen", "state-dir", "pg-user", "pg-bin"}
	return append(slices.DeleteFunc(hostFlags(cfg), func(f cli.Flag) bool {
		return !slices.Contains(names, f.Names()[0])
	}),
		&cli.StringFlag{
			Name: "advertise", Usage: "`HOST:PORT` at which the other nodes reach this node",
			Destination: &cfg.Advertise,
			DefaultText: "the host of postgresql.connect_address",
		},
		cmdutil.StringFlag("pg-listen", "`HOST:PORT` of PostgreSQL, if Patroni lists several addresses"),
		cmdutil.StringFlag("expect-digest", "refuse if the node's file would not match the digest in `FILE`"))
}

func takeoverCheckCommand(f *cmdutil.Factory) *cli.Command {
	cfg := config.Default()
	return &cli.Command{
		Name: "check", ArgsUsage: "PATRONI_CONFIG", Before: cmdutil.RefuseContext,
		Flags: append(takeoverFlags(&cfg),
			cmdutil.BoolFlag("verbose", "list every key and parameter, also those that are kept"),
			cmdutil.StringFlag("save-digest", "write a digest of the accepted configuration to `FILE`")),
		Usage: "list what a takeover would change on this host, and what to do first",
		Description: "Changes nothing. PATRONI_CONFIG is the file or directory on the command line of the running " +
			"Patroni. The exit code is 1 if anything is refused.\n" +
			"Example: matriarch takeover check /etc/patroni/config.yml",
		Action: func(c *cli.Context) error {
			h, findings, err := checkPatroniHost(c, f, cfg)
			if err == nil && c.IsSet("save-digest") {
				err = saveConfigDigest(c.String("save-digest"), h.Record.ConfigDigest)
			}
			show := renderAllFindings
			if !c.Bool("verbose") {
				show = renderMainFindings
				isKept := func(x takeover.Finding) bool { return x.Verdict == takeover.Kept }
				findings = slices.DeleteFunc(findings, isKept)
			}
			if len(findings) > 0 {
				err = errors.Join(err, f.Print(findings, func(w tty.Stream) { show(w, findings) }))
			}
			if err == nil && f.IsTable() {
				return f.Done("Nothing on this host is refused. --verbose lists every key and parameter.")
			}
			return err
		},
	}
}

// checkPatroniHost surveys this host, and returns all objections to its takeover. On a host that is prepared already,
// the node's configuration file replaces cfg.
func checkPatroniHost(
	c *cli.Context, f *cmdutil.Factory, cfg config.Config,
) (*takeover.Host, takeover.Findings, error) {
	if c.NArg() != 1 {
		return nil, nil, cmdutil.Usagef("name Patroni's configuration file")
	}
	cfg, record, err := loadPreparedHost(f, cfg)
	if err != nil {
		return nil, nil, err
	}
	as, err := pghost.AccountFor(cfg.PostgreSQL.User, "/")
	if err != nil {
		return nil, nil, err
	}
	cfg.PostgreSQL.User, cfg.PostgreSQL.Superuser = as.Name, pgformat.AdoptedSuperuser
	record.Phase, record.PGListen = takeover.StandingBy, cmp.Or(c.String("pg-listen"), record.PGListen)
	record.Service, err = patroni.FindService(c.Context, as, c.Args().First())
	if err != nil {
		return nil, nil, err
	}
	h, err := takeover.OpenHost(c.Context, as, record, cfg, nil)
	if err != nil {
		return nil, nil, err
	}
	s, err := h.Survey(c.Context, takeover.SurveyRequest{WithParameters: true, WithStore: true})
	if s.ServerError != "" {
		err = errors.New(s.ServerError)
	} else if err == nil {
		err = errlist.Join(s.Parameters.Validate(), checkTranslatedConfig(c.Context, h.Config))
		if c.IsSet("expect-digest") {
			err = errlist.Join(err, checkConfigDigest(c.String("expect-digest"), h.Record.ConfigDigest))
		}
	}
	if sentinel := h.Config.Sentinel; sentinel.Watchdog != "off" && record.Service.Unit != "" {
		err = errlist.Join(err, doctor.CheckWatchdogAccess(sentinel.WatchdogDevice))
	}
	noteExposures(c.Context, f, h, s.Parameters)
	if err := errlist.Join(s.Findings.Err(), err, s.CheckPatroni()); err != nil {
		return nil, s.Findings, fmt.Errorf("this host cannot be taken over: %w", err)
	}
	return h, s.Findings, nil
}

// noteExposures shows the operator which secrets and rights a takeover would expose. It sets h.HookRights.
func noteExposures(ctx context.Context, f *cmdutil.Factory, h *takeover.Host, parameters fsm.Parameters) {
	for _, name := range enroll.ListPossibleSecrets(parameters) {
		f.Note(name + " seems to contain a password, which Matriarch's operators and arbiters will be able to read")
	}
	if h.HasHooks && h.Record.Service.Unit != "" {
		h.HookRights = patroni.FindHookRights(ctx, h.Account.Name)
		f.Note(h.HookRights.Note)
	}
}

func saveConfigDigest(file, digest string) error {
	if err := durable.WritePrivateFile(file, []byte(digest+"\n")); err != nil {
		return fmt.Errorf("--save-digest: %w", err)
	}
	return nil
}

// checkConfigDigest returns an error unless an earlier check saved the same digest. PostgreSQL's account can often edit
// Patroni's configuration after the operator has reviewed that check.
func checkConfigDigest(file, digest string) error {
	saved, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("--expect-digest: %w", err)
	}
	if string(saved) != digest+"\n" {
		return fmt.Errorf("the configuration has changed since the check that wrote %s: review the change, and "+
			"repeat that check", file)
	}
	return nil
}

// loadPreparedHost returns the configuration and the record of an earlier prepare, or else cfg and an empty record.
func loadPreparedHost(f *cmdutil.Factory, cfg config.Config) (_ config.Config, record takeover.Record, err error) {
	isNew, err := config.IsUnconfigured(f.ConfigFile)
	if err == nil && !isNew {
		cfg, err = f.LoadConfig()
	}
	if err == nil {
		cfg.StateDir, err = filepath.Abs(cfg.StateDir)
	}
	if err == nil {
		record, err = takeover.ReadRecord(cfg.StateDir)
	}
	switch {
	case err != nil || record.Phase == takeover.StandingBy:
	case record.Phase == takeover.Returned:
		err = message.Errorf("this host still has the files of a takeover that was undone:" +
			"\nHINT: see 'matriarch runbook takeover'")
	case record.CameFromPatroni():
		err = message.Errorf("the takeover of this host has already begun:\nHINT: see 'matriarch status'")
	case !isNew:
		err = message.Errorf("configuration file %s already exists:"+
			"\nHINT: move it away, or choose another path with --config", f.ConfigFile)
	default:
		err = errlist.Join(enroll.CheckNotMember(statedir.Dir(cfg.StateDir)), statedir.CheckNewConfigFile(f.ConfigFile))
	}
	return cfg, record, err
}

// checkTranslatedConfig returns an error unless a node could run with cfg. Patroni and PostgreSQL use their ports, so
// only the peer port is tested.
func checkTranslatedConfig(ctx context.Context, cfg config.Config) error {
	full := cfg.Complete()
	full.Node.ID = uuid.New().String()
	if err := full.Validate(); err != nil {
		return err
	}
	full.API.PasswordFile = "" // The file does not exist yet.
	errs := []error{
		preflight.Check(ctx, full, preflight.Options{IsNewNode: true}).Err(), statedir.CheckDirectories(full),
	}
	if !statedir.Dir(cfg.StateDir).Exists() {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", full.Listen)
		if err != nil {
			return errlist.Join(append(errs, config.ListenError(err, "--listen", full.Listen))...)
		}
		errs = append(errs, l.Close())
	}
	return errlist.Join(errs...)
}

func takeoverPrepareCommand(f *cmdutil.Factory) *cli.Command {
	cfg := config.Default()
	return &cli.Command{
		Name: "prepare", ArgsUsage: "PATRONI_CONFIG", Before: cmdutil.RefuseContext,
		Usage: "make this host a Matriarch node that stands by beside Patroni",
		Description: "Writes Matriarch's configuration file from Patroni's, and changes nothing in " +
			"PostgreSQL. On the first host it creates the cluster, and prints the command for the other hosts.\n" +
			"Example: matriarch takeover prepare /etc/patroni/config.yml",
		Flags: slices.Concat([]cli.Flag{cmdutil.StringFlag("join", "`HOST:PORT` of the host that was prepared first")},
			cmdutil.TokenFlags("the `TOKEN` that the first host printed"), takeoverFlags(&cfg)),
		Action: func(c *cli.Context) error {
			h, _, err := checkPatroniHost(c, f, cfg)
			if err != nil {
				return err
			}
			return prepareHost(c, f, h)
		},
	}
}

// prepareHost writes the node's files. The record comes before the identity, so that a node never runs without it, and
// the configuration file comes last.
func prepareHost(c *cli.Context, f *cmdutil.Factory, h *takeover.Host) (err error) {
	dir := statedir.Dir(h.Config.StateDir)
	result := preparedHost{Config: f.ConfigFile, isRepeated: dir.Exists()}
	switch {
	case result.isRepeated:
		err = enroll.SaveTakeoverFiles(c.Context, h)
	case c.IsSet("join") || c.IsSet("token") || c.IsSet("token-file"):
		err = joinTakeover(c, h)
	default:
		result.Token, err = enroll.BootstrapTakeover(c.Context, h, f.Now())
		// Other accounts can read a command's arguments, but not its environment.
		result.Join = "MATRIARCH_TOKEN=" + result.Token + " " + ops.JoinForShell([]string{
			"matriarch", "takeover", "prepare", h.Record.Service.ConfigPath, "--join", h.Config.Complete().Advertise,
		})
	}
	if err != nil {
		return err
	}
	id, err := dir.Load()
	if err != nil {
		return err
	}
	if token, err := cmdutil.ReadToken(c); err == nil && token.ClusterID != id.ClusterID {
		return message.Errorf("this host was prepared for another cluster than the token's:"+
			"\nHINT: stop matriarch, and delete %s and %s", dir, f.ConfigFile)
	}
	h.Config.Node.ID, result.Node = string(id.NodeID), id.Name
	if err := enroll.SaveConfig(h.Config, f.ConfigFile); err != nil {
		return fmt.Errorf("could not write the configuration file: %w", err)
	}
	return f.Print(result, result.render)
}

// preparedHost is the result of takeover prepare.
type preparedHost struct {
	Node   string `json:"node"`
	Config string `json:"config"`
	Token  string `json:"token,omitempty"`
	Join   string `json:"join,omitempty"` // the command for the other hosts

	isRepeated bool
}

func (p preparedHost) render(w tty.Stream) {
	fmt.Fprintf(w, "%s is prepared, and Patroni still manages PostgreSQL\nconfiguration  %s\n", p.Node, p.Config)
	if p.isRepeated {
		fmt.Fprintln(w, "restart it with  systemctl restart matriarch\n'matriarch token create' gives a new token "+
			"for 'takeover prepare --join'")
		return
	}
	fmt.Fprintln(w, "start it with  systemctl enable --now matriarch")
	if p.Join != "" {
		fmt.Fprintf(w, "\nthen, on every other host, within an hour:\n  %s\n", p.Join)
	}
}

func joinTakeover(c *cli.Context, h *takeover.Host) error {
	token, err := cmdutil.ReadToken(c)
	if err != nil {
		return err
	}
	return enroll.JoinTakeover(c.Context, h, cmp.Or(c.String("join"), token.Server), token)
}
