package access

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/certificates"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/rpc"
	"matriarch/transport"
)

func certificatesVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "certificates", Usage: "show and renew the nodes' certificates", Category: "Change",
		Description: "Certificates renew themselves after two thirds of their life.\nExample:\n   matriarch certificates show",
		Subcommands: []*cli.Command{
			{
				Name: "show", Usage: "show each node's certificates and when they expire",
				Description: "Asks every node, and names those that do not answer.\nExample:\n   matriarch certificates show",
				Action:      func(c *cli.Context) error { return showCertificates(c.Context, f, admin.CertificatesRequest{}) },
				Flags:       []cli.Flag{cmdutil.GridFlag(certificateHeader)},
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

func caVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "ca", Usage: "replace the cluster's CA", Category: "Change",
		Description: "Every database node has the CA's key. After a theft, follow " +
			"docs/security.md#when-a-secret-leaks.\nExample:\n   matriarch ca rotate --keep-users",
		Subcommands: []*cli.Command{{
			Name: "rotate", Usage: "replace the CA while everything runs, and revoke users and tokens",
			Description: "Lists everything that grants access or runs code, revokes all tokens, and removes all " +
				"users except the caller.\nThen all nodes trust a new CA too, use its certificates, and stop " +
				"trusting the old CA.\nAfter an interruption, run it again on any database node: it finishes " +
				"that rotation, and then makes another.\n" +
				"Example:\n   matriarch ca rotate --dry-run\n   matriarch ca rotate --keep-users",
			Flags: []cli.Flag{
				&cli.BoolFlag{Name: "dry-run", Usage: "only list what grants access or runs code"},
				&cli.BoolFlag{Name: "keep-users", Usage: "remove no user, for a routine rotation"},
				&cli.BoolFlag{Name: "force", Usage: "continue although a node is down; that node must join again"},
				&cli.BoolFlag{Name: "abandon", Usage: "abandon an unfinished rotation, if no node uses certificates of the new CA yet; no other operator may be running it"},
				cmdutil.YesFlag(),
			},
			Action: func(c *cli.Context) error { return caRotate(c, f) },
		}},
	}
}

func passwordVerb(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "password", Usage: "change the generated passwords", Category: "Change",
		Description: "Those of the superuser and of the replication user.\nExample:\n   matriarch password rotate",
		Subcommands: []*cli.Command{{
			Name: "rotate", Usage: "generate and apply new passwords without downtime",
			Description: "Needs all database nodes, and postgresql_tls both or on: links that log in with the " +
				"password would fail in between.\nAfter an interruption, run it again: it finishes that rotation, " +
				"and then makes another.\n" +
				"Example:\n   matriarch password rotate",
			Flags:  []cli.Flag{cmdutil.YesFlag()},
			Action: func(c *cli.Context) error { return passwordRotate(c.Context, f) },
		}},
	}
}

// away names nodes that did not answer.
type away []error

func (a away) Error() string {
	words := make([]string, 0, len(a))
	for _, err := range a {
		words = append(words, err.Error())
	}
	return strings.Join(words, "; ")
}

// refused reports whether one of the nodes answered with a refusal.
func (a away) refused() bool {
	return slices.ContainsFunc(a, func(err error) bool {
		_, isRefusal := errors.AsType[*transport.Error](err)
		return isRefusal
	})
}

// readNewestState returns the replicated state with every committed entry, from a database node's own copy. It requires
// the admin role and a Raft leader. The leader's status is no substitute, because an arbiter may be the leader.
func readNewestState(ctx context.Context, cl cmdutil.Client) (*fsm.State, error) {
	snapshot, err := admin.Snapshot.Send(ctx, cl, rpc.Nearest, rpc.None{})
	if err != nil {
		return nil, err
	}
	return fsm.ReadSnapshot(bytes.NewReader(snapshot))
}

// askDatabaseNodes sends a request to every node of s except the arbiters. The second result is nil if all answered.
func askDatabaseNodes(
	ctx context.Context, cl cmdutil.Client, s *fsm.State, r admin.KeysRequest,
) (answers map[fsm.NodeID]admin.KeysAnswer, failed away) {
	answers = map[fsm.NodeID]admin.KeysAnswer{}
	for _, n := range s.Servers() {
		if a, err := admin.Keys.Send(ctx, cl, n, r); err != nil {
			failed = append(failed, err)
		} else {
			answers[n.ID] = a
		}
	}
	return answers, failed
}

var certificateHeader = []string{"Node", "Certificate", "CA", "Valid until", "Renewed at", "Names"}

func showCertificates(ctx context.Context, f *cmdutil.Factory, r admin.CertificatesRequest) error {
	cl, st, err := f.Cluster(ctx)
	if err != nil {
		return err
	}
	s, reports := st.State, map[fsm.NodeID]certificates.Report{}
	var gone away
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
			rows = append(rows, []string{s.Name(id), x.Use, short(x.Issuer), render.Time(x.NotAfter), render.Time(x.Due), strings.Join(x.Hosts, " ")})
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
	return refusedFiles(f, s, reports)
}

// refusedFiles tells of files that the operator brought and that are not in use.
func refusedFiles(f *cmdutil.Factory, s *fsm.State, reports map[fsm.NodeID]certificates.Report) error {
	var errs []error
	for _, id := range s.NodeIDs() {
		if why := reports[id].Refused; why != "" {
			errs = append(errs, fmt.Errorf("%s: %s: %s", f.Command, s.Name(id), why))
		}
	}
	return errors.Join(errs...)
}

// short is enough of a fingerprint to tell CAs apart.
func short(fingerprint string) string {
	if fingerprint == "" {
		return "unknown"
	}
	return fmt.Sprintf("%.12s", strings.TrimPrefix(fingerprint, "sha256:"))
}
