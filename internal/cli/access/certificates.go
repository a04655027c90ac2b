package access

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/certificates"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
)

func certificatesCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "certificates", Usage: "show and renew the nodes' certificates", Category: "Change",
		Description: "Certificates renew themselves after two thirds of their life.\nExample:\n" +
			"   matriarch certificates show",
		Subcommands: []*cli.Command{
			{
				Name: "show", Usage: "show each node's certificates and when they expire",
				Description: "Asks every node, and names those that do not answer.\nExample:\n" +
					"   matriarch certificates show",
				Action: func(c *cli.Context) error {
					return showCertificates(c.Context, f, admin.CertificatesRequest{})
				},
				Flags: []cli.Flag{cmdutil.GridFlag(certificateHeader)},
			},
			{
				Name: "renew", Usage: "issue every certificate again, now",
				Description: "Nothing is restarted and no connection ends.\nExample:\n   matriarch certificates renew",
				Action: func(c *cli.Context) error {
					return showCertificates(c.Context, f, admin.CertificatesRequest{Renew: true})
				},
			},
		},
	}
}

var certificateHeader = []string{"Node", "Certificate", "CA", "Valid until", "Renewed at", "Names"}

func showCertificates(ctx context.Context, f *cmdutil.Factory, r admin.CertificatesRequest) error {
	cl, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	s, reports := st.State, map[fsm.NodeID]certificates.Report{}
	var gone ops.NodeErrors
	for _, n := range append(s.Servers(), s.Members(fsm.NoGroup)...) {
		if report, err := admin.Certificates.Send(ctx, cl, n, r); err != nil {
			gone = append(gone, err)
		} else {
			reports[n.ID] = report
		}
	}
	out := make([]any, 0, len(reports))
	var rows [][]string
	for _, id := range s.NodeIDs() {
		report, ok := reports[id]
		if !ok {
			continue
		}
		out = append(out, report)
		for _, x := range report.Certs {
			rows = append(rows, []string{
				s.Name(id), x.Use, ops.ShortFingerprint(x.Issuer), render.Time(x.NotAfter),
				render.Time(x.Due), strings.Join(x.Hosts, " "),
			})
		}
	}
	if err := f.Print(out, func(w io.Writer) {
		render.Grid(w, "", certificateHeader, rows, -1)
	}); err != nil {
		return err
	}
	if gone != nil {
		return fmt.Errorf("%s: not all nodes answered: %w", f.Command, gone)
	}
	return joinRefusedFiles(f, s, reports)
}

// joinRefusedFiles returns an error that names each node which does not use the operator's certificate files, and why.
func joinRefusedFiles(f *cmdutil.Factory, s *fsm.State, reports map[fsm.NodeID]certificates.Report) error {
	var errs []error
	for _, id := range s.NodeIDs() {
		if why := reports[id].Refused; why != "" {
			errs = append(errs, fmt.Errorf("%s: %s: %s", f.Command, s.Name(id), why))
		}
	}
	return errors.Join(errs...)
}
