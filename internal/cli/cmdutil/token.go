package cmdutil

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/transport/pki"
)

// maxTokenSize limits how many bytes are read from a token file. Every valid token is smaller.
const maxTokenSize = 16 << 10

// TokenFlags returns the flags --token and --token-file, which supply a join token or a login token.
func TokenFlags(usage string) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "token", Usage: usage, EnvVars: []string{"MATRIARCH_TOKEN"}},
		StringFlag("token-file", "read the token from `FILE` (- for standard input), to keep it out of the process "+
			"list"),
	}
}

// ReadToken returns the token from the command line, the environment, a file or standard input.
func ReadToken(c *cli.Context) (token pki.Token, err error) {
	text, file := c.String("token"), c.String("token-file")
	switch {
	case file == "" && text == "":
		return token, Usagef("--token is missing")
	case file == "":
		return pki.ParseToken(text)
	case c.IsSet("token") && text != "":
		return token, Usagef("--token and --token-file cannot be used together")
	}
	in := c.App.Reader
	if file != "-" {
		opened, err := os.Open(file)
		if err != nil {
			return token, fmt.Errorf("could not read the token: %w", err)
		}
		defer opened.Close()
		in = opened
	}
	b, err := io.ReadAll(io.LimitReader(in, maxTokenSize))
	if err != nil {
		return token, fmt.Errorf("could not read the token: %w", err)
	}
	return pki.ParseToken(strings.TrimSpace(string(b)))
}
