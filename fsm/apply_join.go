package fsm

import "regexp"

func init() {
	register(refuseBadText, Join{}, TokenPut{})
	register(keepText, TokenDrop{})
}

// These limits keep the state small enough for one answer of a node, on which 'matriarch ca rotate' depends.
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

func (c Join) apply(e transition) Result {
	if res := e.checkNotSuperseded(); !res.OK {
		return res
	}
	t, ok := e.Tokens[c.Token]
	_, known := e.Nodes[c.Node.ID]
	switch {
	case !ok:
		return refuse("join token %s is not known here: it was revoked, or belongs to another cluster; make one with `matriarch token create`", c.Token)
	case !known && t.Uses <= 0:
		return refuse("join token %s is used up: make another with `matriarch token create`", c.Token)
	}
	if res := e.mayEnter(c.Node); !res.OK {
		return res
	}
	if res := e.putNode(c.Node); !res.OK {
		return res
	}
	if !known { // a repeated join costs nothing
		t.Uses--
		e.Tokens = cloneWith(e.Tokens, c.Token, t)
	}
	return done
}

func (c TokenPut) apply(e transition) Result {
	if res := c.Token.checkIdentifiers(); !res.OK {
		return res
	}
	if _, known := e.Tokens[c.Token.ID]; !known && len(e.Tokens) >= maxTokens {
		return refuse("the cluster has %d join tokens already, including expired ones: "+
			"revoke some with 'matriarch token revoke'", len(e.Tokens))
	}
	e.Tokens = cloneWith(e.Tokens, c.Token.ID, c.Token)
	return done
}

func (c TokenDrop) apply(e transition) Result {
	if _, ok := e.Tokens[c.ID]; !ok {
		return refuse("join token %s is not known", c.ID)
	}
	e.Tokens = cloneWithout(e.Tokens, c.ID)
	return done
}
