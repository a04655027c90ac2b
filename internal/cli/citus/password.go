package citus

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"matriarch/internal/citusops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
)

// maxPasswordSize is the limit of PostgreSQL's client tools, in bytes.
const maxPasswordSize = 1024

func setPasswordCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "set-password", Usage: "store the password with which a role connects between nodes", ArgsUsage: "ROLE",
		Description: "Reads the role's current password from standard input, tests it, and stores it in " +
			"pg_dist_authinfo of every group and database. It does not run ALTER ROLE.\nExample:\n" +
			"   matriarch citus set-password app < password.txt",
		Flags: []cli.Flag{databaseFlag()},
		Action: f.ClusterAction(func(c *cli.Context, f *cmdutil.Factory, _ view.Status) error {
			password, err := readPassword(c.App.Reader, f.Err)
			if err != nil {
				return err
			}
			role := c.Args().First()
			if err := citusops.SetPassword(c.Context, f.Ops, c.String("database"), role, password); err != nil {
				return wrapCitusError(f, err)
			}
			return f.Done("stored the password of role %s in all groups", role)
		}),
	}
}

// readPassword reads one line. At a terminal, it prompts and does not echo the line.
func readPassword(in io.Reader, prompt io.Writer) (_ string, err error) {
	var text []byte
	if file, isFile := in.(*os.File); isFile && term.IsTerminal(int(file.Fd())) {
		fmt.Fprint(prompt, "Password: ")
		text, err = term.ReadPassword(int(file.Fd()))
		fmt.Fprintln(prompt)
	} else {
		text, err = io.ReadAll(io.LimitReader(in, maxPasswordSize+1))
	}
	password := strings.TrimRight(string(text), "\r\n")
	if err != nil {
		return "", fmt.Errorf("could not read the password: %w", err)
	}
	if password == "" || len(text) > maxPasswordSize || strings.ContainsAny(password, "\n\x00") {
		return "", cmdutil.Usagef("standard input must have the password, as one line of at most %d bytes",
			maxPasswordSize)
	}
	return password, nil
}
