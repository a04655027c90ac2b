package inspect

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
)

const (
	// verifyingGatewayProtocol is the protocol of the first release whose proxies accept a gateway with --ca.
	verifyingGatewayProtocol = 4
	defaultGatewayPort       = "6433"
)

// buildGatewayConninfo returns the connection string of a gateway that offers the proxies' port under the same number,
// and prints that gateway's command as a hint. The string has only options that every driver knows.
func buildGatewayConninfo(c *cli.Context, f *cmdutil.Factory, st view.Status) (pgformat.Conninfo, error) {
	if slices.ContainsFunc([]string{"group", "node", "site", "any-group", "direct"}, c.IsSet) {
		return nil, cmdutil.Usagef("cannot use --gateway with --group, --node, --site, --any-group or --direct")
	}
	nodes, hosts, port := listGatewayNodes(c, st.State)
	if len(nodes) == 0 {
		key := "primary"
		if c.Bool("standby") {
			key = "standby"
		}
		return nil, message.Errorf("no node has a %s port that a gateway can use:"+
			"\nHINT: set proxy.%[1]s.listen on the nodes", key)
	}
	for _, n := range st.State.Members(0) {
		if findProxyAddress(c, n) == "" && !st.State.IsPassive(n) {
			fmt.Fprintf(f.Err, "Warning: %s is not listed, because it has no such proxy port or has not started yet.\n",
				n.Name)
		}
	}
	conninfo := pgformat.Conninfo{
		"host": "localhost", "port": port, "dbname": chooseDatabase(st.State, c.Args().First()),
	}
	args, advice := hosts, ""
	if port != defaultGatewayPort {
		args = append([]string{"--port", port}, args...)
	}
	switch ca := chooseGatewayCA(c.Context, f, nodes); ca {
	case "":
		conninfo["sslmode"] = chooseSSLMode(st.State.Cluster.Settings)
	case caFileName:
		advice = "copy pg/tls/ca.crt from a node's state directory, and "
		fallthrough
	default:
		args = append([]string{"--ca", ca}, args...)
	}
	fmt.Fprintf(f.Err, "HINT: on the application's host, %srun: matriarch gateway %s\n", advice,
		strings.Join(args, " "))
	return conninfo, nil
}

// listGatewayNodes returns the active site's nodes whose proxies share a port, with their hosts and that port. It uses
// workers only if no node of the coordinator has a proxy.
func listGatewayNodes(c *cli.Context, s *fsm.State) (nodes []fsm.Node, hosts []string, port string) {
	for _, candidates := range [][]fsm.Node{s.Members(0), s.Servers()} {
		for _, n := range candidates {
			host, nodePort, err := net.SplitHostPort(findProxyAddress(c, n))
			if err != nil || s.IsPassive(n) || port != "" && nodePort != port {
				continue
			}
			port = nodePort
			nodes, hosts = append(nodes, n), append(hosts, host)
		}
		if len(nodes) > 0 {
			break
		}
	}
	return nodes, hosts, port
}

// caFileName stands for a copy of a node's file of CAs, which includes the operator's.
const caFileName = "ca.crt"

// chooseGatewayCA returns the value for a gateway's --ca: the fingerprint of the cluster's CA, or caFileName if that is
// unknown or does not verify every node. The value is empty if a node would refuse such a gateway.
func chooseGatewayCA(ctx context.Context, f *cmdutil.Factory, nodes []fsm.Node) string {
	for _, n := range nodes {
		if !n.Proxy.MovesSessions || n.Protocol < verifyingGatewayProtocol || hasUnverifiableCertificate(n) {
			return ""
		}
	}
	if slices.ContainsFunc(nodes, func(n fsm.Node) bool { return n.Report.Conditions.Has(fsm.OperatorCertificate) }) {
		return caFileName
	}
	for _, n := range nodes {
		report, err := certificates.Inspect.Send(ctx, f.Client, n, certificates.InspectRequest{})
		if err != nil {
			continue
		}
		if !report.HasServerCertificate() {
			return ""
		}
		return report.Signing
	}
	return caFileName
}
