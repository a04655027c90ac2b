package host

import (
	"bytes"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/gateway"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

func gatewayCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "gateway", Usage: "offer the cluster on localhost, on an application's host", ArgsUsage: "HOST...",
		Description: "The gateway forwards connections to the proxy of a node that can serve them, and closes the " +
			"sessions of a lost node within seconds. Any driver then needs only localhost, and no timeouts. " +
			"With --ca, it verifies the nodes, and sessions survive the reboot of their node. " +
			"Without it, TLS reaches from the driver to the node, as client certificates need. " +
			"Name every node of one site that has a proxy. The gateway needs no root, configuration file or secret.\n" +
			"Example:\n   matriarch gateway --ca ca.crt db1 db2 db3\n" +
			"   matriarch gateway --ca ca.crt --port 5432:6433 --port 6435 db1 db2 db3",
		Flags: []cli.Flag{
			cmdutil.StringFlag("ca", "verify the nodes with this `CA`: a file, or the fingerprint that "+
				"'matriarch dsn --gateway' prints"),
			cmdutil.BoolFlag("allow-plain-text", "with --ca, accept clients without TLS also beyond loopback"),
			&cli.StringSliceFlag{
				Name: "port", Value: cli.NewStringSlice("6433"),
				Usage: "offer the proxies' port `[LOCAL:]PORT`; repeat it for the standbys' or the workers' port",
			},
			&cli.StringSliceFlag{
				Name: "listen", Usage: "listen on this IP `ADDRESS`; may be repeated", DefaultText: "127.0.0.1 and ::1",
			},
			cmdutil.StringFlag("web-port", "also offer the web page of one node, on `[LOCAL:]PORT`"),
		},
		Before: cmdutil.RefuseContext,
		Action: func(c *cli.Context) error {
			cfg, err := parseGatewayConfig(c)
			if err != nil {
				return err
			}
			cfg.Log = slog.New(slog.NewTextHandler(f.Err, nil))
			// Other processes of the same account must not read the sessions from this one's memory.
			if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
				return err
			}
			ctx, stop := signal.NotifyContext(c.Context, syscall.SIGTERM, syscall.SIGINT)
			defer stop()
			return gateway.Run(ctx, cfg)
		},
	}
}

// hostNamePattern requires a letter in the last label, so that a mistyped IP address is no name.
var hostNamePattern = regexp.MustCompile(`^(\w[\w-]*\.)*[\w-]*[a-zA-Z][\w-]*\.?$`)

func parseGatewayConfig(c *cli.Context) (gateway.Config, error) {
	cfg := gateway.Config{Hosts: c.Args().Slice(), Listen: c.StringSlice("listen")}
	cfg.AllowsPlainText = c.Bool("allow-plain-text")
	var errs []error
	if c.IsSet("ca") {
		var err error
		cfg.CAs, err = readFingerprints(c.String("ca"))
		errs = append(errs, err)
	} else if cfg.AllowsPlainText {
		errs = append(errs, cmdutil.Usagef("cannot use --allow-plain-text without --ca"))
	}
	if len(cfg.Hosts) == 0 {
		errs = append(errs, cmdutil.Usagef("missing HOST:\nHINT: name the cluster's nodes, as in db1 db2 db3"))
	}
	for _, host := range cfg.Hosts {
		if _, err := netip.ParseAddr(host); err != nil && !hostNamePattern.MatchString(host) {
			errs = append(errs, cmdutil.Usagef("invalid host %q:"+
				"\nHINT: give each name or IP address as an argument of its own, and the port with --port", host))
		}
	}
	for _, address := range cfg.Listen {
		if _, err := netip.ParseAddr(address); err != nil {
			errs = append(errs, cmdutil.Usagef("invalid value %q for --listen:\nHINT: use an IP address", address))
		}
	}
	addPort := func(flag, text string) {
		port, isValid := parseGatewayPort(text)
		if !isValid {
			errs = append(errs, cmdutil.Usagef("invalid value %q for --%s:"+
				"\nHINT: use PORT or LOCAL:PORT, with numbers from 1 to 65535", text, flag))
		} else if slices.ContainsFunc(cfg.Ports, func(other gateway.Port) bool { return other.Local == port.Local }) {
			errs = append(errs, cmdutil.Usagef("local port %d is given twice", port.Local))
		}
		port.IsWebPage = flag == "web-port"
		cfg.Ports = append(cfg.Ports, port)
	}
	for _, text := range c.StringSlice("port") {
		addPort("port", text)
	}
	if c.IsSet("web-port") {
		addPort("web-port", c.String("web-port"))
	}
	return cfg, errlist.Join(errs...)
}

// readFingerprints returns the fingerprints that the value of --ca stands for. OpenSSL prints a fingerprint in upper
// case, and with colons.
func readFingerprints(value string) (fingerprints []string, _ error) {
	if digits, isFingerprint := strings.CutPrefix(strings.ToLower(value), "sha256:"); isFingerprint {
		fingerprint := "sha256:" + strings.ReplaceAll(digits, ":", "")
		if _, err := pki.ParseFingerprint(fingerprint); err != nil {
			return nil, cmdutil.Usagef("invalid value for --ca: %v", err)
		}
		return []string{fingerprint}, nil
	}
	const hint = "copy pg/tls/ca.crt from a node's state directory, or use the fingerprint that " +
		"'matriarch dsn --gateway' prints"
	file, err := os.ReadFile(value) //nolint:gosec // the user's argument
	if err != nil {
		return nil, cmdutil.Usagef("could not read the file of --ca: %v;\nHINT: %s", err, hint)
	}
	for _, ca := range tlspolicy.FindCertificates(bytes.TrimPrefix(file, []byte("\ufeff"))) {
		if ca.IsCA {
			fingerprints = append(fingerprints, proxy.FingerprintKey(ca))
		}
	}
	if fingerprints == nil {
		return nil, cmdutil.Usagef("file %s has no certificate of a CA in the PEM format:\nHINT: %s", value, hint)
	}
	return fingerprints, nil
}

// parseGatewayPort parses PORT or LOCAL:PORT.
func parseGatewayPort(text string) (_ gateway.Port, isValid bool) {
	localText, remoteText, hasBoth := strings.Cut(text, ":")
	if !hasBoth {
		remoteText = localText
	}
	local, localErr := strconv.ParseUint(localText, 10, 16)
	remote, remoteErr := strconv.ParseUint(remoteText, 10, 16)
	isValid = localErr == nil && remoteErr == nil && local > 0 && remote > 0
	return gateway.Port{Local: uint16(local), Remote: uint16(remote)}, isValid
}
