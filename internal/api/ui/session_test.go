package ui_test

import (
	"testing"

	"matriarch/fsm"
	"matriarch/internal/api/rest"
	"matriarch/internal/api/ui"
)

// claims lists the kinds of identity for which a node can request a login code.
var claims = map[string]ui.PageRequest{"account": {By: "root@h1"}, "user": {By: "operator", User: true}}

func TestCodesAndSessionsEndWithTheirNodeOrCA(t *testing.T) {
	for event, happen := range map[string]func(*pageClient){
		"node removed": func(v *pageClient) { v.Apply(fsm.NodeRemove{Node: "extra"}) },
		"CAs changed":  func(v *pageClient) { v.CAs = "another" },
	} {
		for claim, who := range claims {
			t.Run(event+"/"+claim, func(t *testing.T) {
				v, from := newAnonymousClient(t, "healthy", rest.Access{Writes: true}), ui.Requester{Node: "extra"}
				extra := fsm.Node{ID: "extra", Name: "extra", Peer: "10.0.0.9:7400", Protocol: fsm.Protocol}
				v.Apply(fsm.Join{Node: extra, Token: "t"})
				v.wantResponse(v.post("/ui/login", v.loginForm(from, who)), 303, "")
				v.wantResponse(v.get("/ui/history"), 200, "as "+who.By)
				unused := v.loginForm(from, who)
				happen(v)
				v.wantResponse(v.get("/ui/history"), 403, "Log in")
				v.wantResponse(v.post("/ui/login", unused), 403, "get a new code")
				v.logInAs(who).wantResponse(v.get("/ui/history"), 200, "as "+who.By)
			})
		}
	}
}

func TestArbiterOpensOnlyViewerSessions(t *testing.T) {
	for claim, who := range claims {
		t.Run(claim, func(t *testing.T) {
			v := newAnonymousClient(t, "healthy", rest.Access{Writes: true})
			v.wantResponse(v.post("/ui/login", v.loginForm(ui.Requester{Node: "third", IsArbiter: true}, who)), 303, "")
			v.wantResponse(v.get("/ui/history"), 200, "as "+who.By)
			v.wantResponse(v.get("/ui/group/1/pause"), 403, "operator role")
			v.wantResponse(v.post("/ui/group/1/pause", nil), 403, "operator role")
		})
	}
}
