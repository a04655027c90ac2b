package fsm

func (e entry) join(c Join) Result {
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
		e.Tokens[c.Token] = t
	}
	return done
}

func (e entry) tokenDrop(c TokenDrop) Result {
	if _, ok := e.Tokens[c.ID]; !ok {
		return refuse("join token %s is not known", c.ID)
	}
	delete(e.Tokens, c.ID)
	return done
}
