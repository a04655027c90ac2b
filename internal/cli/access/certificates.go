package access

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/security/certificates"
	"matriarch/internal/security/credentials"
	"matriarch/internal/view"
)

func certificatesCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "certificates", Usage: "show and renew the nodes' certificates",
		Description: "Certificates are renewed automatically after two thirds of their lifetime.\n" +
			"Example:\n   matriarch certificates show",
		Subcommands: []*cli.Command{
			{
				Name: "show", Usage: "show each node's certificates and when they expire",
				Description: "Queries every node, and reports the nodes that do not answer.\n" +
					"Example:\n   matriarch certificates show",
				Action: f.ClusterAction(showCertificates),
				Flags:  []cli.Flag{cmdutil.GridFlag(certificateHeader)},
			},
			{
				Name: "renew", Usage: "renew all certificates now",
				Description: "Nothing is restarted, and no connection is closed. A CA that expires within 180 days\n" +
					"is extended too, and clients then need its new certificate.\n" +
					"Example:\n   matriarch certificates renew",
				Action: f.ClusterAction(showCertificates),
			},
		},
	}
}

var certificateHeader = []string{"Node", "Certificate", "CA", "Valid until", "Renewal due", "Names"}

// showCertificates prints the certificates of all nodes. For "certificates renew", the nodes renew them first. It
// returns an error if a node does not answer, or if a node has rejected the certificate files that the operator
// supplied.
func showCertificates(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	request := certificates.InspectRequest{Renew: c.Command.Name == "renew"}
	answers, unanswered := credentials.FetchCertificates(c.Context, f.Client, st.State, request)
	reports := []certificates.Report{}
	var rows [][]string
	var refusals []error
	for _, id := range st.State.NodeIDs() {
		n := st.State.Nodes[id]
		report, hasAnswered := answers[id]
		if !hasAnswered {
			continue
		}
		reports = append(reports, report)
		for _, x := range report.Certs {
			rows = append(rows, []string{
				n.Name, x.Use, credentials.ShortFingerprint(x.Issuer), render.Time(x.NotAfter), render.Time(x.Due),
				strings.Join(x.Hosts, " "),
			})
		}
		if report.Refused != "" {
			refusals = append(refusals, fmt.Errorf("%s: %s: %s", f.Command, n.Name, report.Refused))
		}
	}
	if err := f.PrintGrid(reports, certificateHeader, rows); err != nil {
		return err
	}
	if i := slices.IndexFunc(reports, func(r certificates.Report) bool { return !r.FormerExpiry.IsZero() }); i >= 0 {
		f.Warn(fmt.Sprintf("the CA's certificate was extended, and earlier join tokens no longer work; give the "+
			"clients that verify servers the new ca.crt before %s, when their copies expire",
			render.Time(reports[i].FormerExpiry)))
	}
	if unanswered != nil {
		return fmt.Errorf("%s: not all nodes answered: %w", f.Command, unanswered)
	}
	return errors.Join(refusals...)
}
