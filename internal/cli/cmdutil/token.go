package cmdutil

import (
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/transport/pki"
)

// maxTokenSize is more than any token has, in bytes.
const maxTokenSize = 16 << 10

// TokenFlags returns --token and --token-file, which ReadToken reads.
func TokenFlags(usage string) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "token", Usage: usage, EnvVars: []string{"MATRIARCH_TOKEN"}},
		StringFlag("token-file", "`FILE` with the token, so that it is on no command line; -: standard input"),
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
		return token, Usagef("--token and --token-file exclude each other: use one")
	}
	in := c.App.Reader
	if file != "-" {
		opened, err := os.Open(file)
		if err != nil {
			return token, fmt.Errorf("read the join token: %w", err)
		}
		defer opened.Close()
		in = opened
	}
	b, err := io.ReadAll(io.LimitReader(in, maxTokenSize))
	if err != nil {
		return token, fmt.Errorf("read the join token: %w", err)
	}
	return pki.ParseToken(strings.TrimSpace(string(b)))
}

// IssuedToken is a new join token or login token.
type IssuedToken struct {
	Text   string    // contains the secret, and is shown to the operator once
	Addr   string    // the node that the token leads to
	Record fsm.Token // what the cluster stores, with only a hash of the secret
}

// IssueToken makes a token for the cluster whose CA has the given fingerprint.
func (f *Factory) IssueToken(clusterID, fingerprint, addr string, ttl time.Duration, uses int) (IssuedToken, error) {
	now := f.Now().UTC().Truncate(time.Second)
	expires := now.Add(ttl)
	token := pki.NewToken(clusterID, fingerprint, expires, addr)
	text, err := token.Encode()
	record := fsm.Token{ID: token.ID, Hash: pki.HashSecret(token.Secret), Expires: expires, Uses: uses, Created: now}
	return IssuedToken{text, addr, record}, err
}

// CommandLine returns the join or login command for another host. It quotes an IPv6 address, because shells take its
// brackets for a pattern.
func (t IssuedToken) CommandLine(command string) string {
	if strings.HasPrefix(t.Addr, "[") {
		t.Addr = "'" + t.Addr + "'"
	}
	return fmt.Sprintf("matriarch %s %s --token %s", command, t.Addr, t.Text)
}
