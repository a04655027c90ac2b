package fsm

import (
	"regexp"
	"time"
)

func init() {
	register(refuseBadText, TokenPut{})
	register(keepText, TokenDrop{})
}

// Token is a join token for a host, or a login token for a user. The state stores only the hash of the token's secret.
type Token struct {
	ID      string    `json:"id"`
	Hash    string    `json:"hash"`
	Expires time.Time `json:"expires"`
	Uses    int       `json:"uses"` // Uses is the number of remaining uses.
	Created time.Time `json:"created"`
}

// These limits keep the whole state small enough for one RPC response, which 'matriarch ca rotate' depends on.
const (
	maxTokens = 1000
	maxUsers  = 1000
)

// plainIdentifier matches the id of a token, and the hash of a secret or a key.
var plainIdentifier = regexp.MustCompile(`^[A-Za-z0-9_.:-]{0,128}$`)

const plainIdentifierHint = "use up to 128 letters, digits, dots, colons, hyphens and underscores"

func (t Token) checkIdentifiers() Result {
	if !plainIdentifier.MatchString(t.ID) || !plainIdentifier.MatchString(t.Hash) {
		return refuse("token %.40q has an invalid id or hash: %s", t.ID, plainIdentifierHint)
	}
	return done
}

// TokenPut is the command that adds a join token, or replaces the token with the same id.
type TokenPut struct {
	Token Token `json:"token"`
}

// Kind implements Command.
func (TokenPut) Kind() string { return "token_put" }

func (c TokenPut) apply(e transition) Result {
	if res := c.Token.checkIdentifiers(); !res.OK {
		return res
	}
	if _, known := e.Tokens[c.Token.ID]; !known && len(e.Tokens) >= maxTokens {
		return refuse("the cluster has %d join tokens already, including expired ones;"+
			"\nHINT: revoke unused ones with 'matriarch token revoke'", len(e.Tokens))
	}
	e.Tokens = cloneWith(e.Tokens, c.Token.ID, c.Token)
	return done
}

// TokenDrop is the command that revokes a join token.
type TokenDrop struct {
	ID string `json:"id"`
}

// Kind implements Command.
func (TokenDrop) Kind() string { return "token_drop" }

func (c TokenDrop) apply(e transition) Result {
	if _, ok := e.Tokens[c.ID]; !ok {
		return refuse("join token %s does not exist", c.ID)
	}
	e.Tokens = cloneWithout(e.Tokens, c.ID)
	return done
}
