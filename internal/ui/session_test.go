package ui_test

import (
	"testing"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/api"
	"matriarch/internal/ui"
)

// claims are the identities that a node can ask a login code for.
var claims = map[string]admin.PageRequest{"account": {By: "root@h1"}, "user": {By: "operator", User: true}}

func TestCodesAndSessionsEndWithTheirNodeOrCA(t *testing.T) {
	for event, happen := range map[string]func(*visit){
		"node removed": func(v *visit) { v.Apply(fsm.NodeRemove{Node: "extra"}) },
		"CAs changed":  func(v *visit) { v.CAs = "another" },
	} {
		for claim, who := range claims {
			t.Run(event+"/"+claim, func(t *testing.T) {
				v, from := stranger(t, "healthy", api.Access{Writes: true}), ui.Requester{Node: "extra"}
				extra := fsm.Node{ID: "extra", Name: "extra", Peer: "10.0.0.9:7400", Protocol: fsm.Protocol}
				v.Apply(fsm.Join{Node: extra, Token: "t"})
				v.want(v.post("/ui/login", v.loginForm(from, who)), 303, "")
				v.want(v.get("/ui/history"), 200, "as "+who.By)
				unused := v.loginForm(from, who)
				happen(v)
				v.want(v.get("/ui/history"), 403, "Log in")
				v.want(v.post("/ui/login", unused), 403, "get a new code")
				v.as(who).want(v.get("/ui/history"), 200, "as "+who.By)
			})
		}
	}
}

func TestArbiterOpensOnlyViewerSessions(t *testing.T) {
	for claim, who := range claims {
		t.Run(claim, func(t *testing.T) {
			v := stranger(t, "healthy", api.Access{Writes: true})
			v.want(v.post("/ui/login", v.loginForm(ui.Requester{Node: "third", IsArbiter: true}, who)), 303, "")
			v.want(v.get("/ui/history"), 200, "as "+who.By)
			v.want(v.get("/ui/group/1/pause"), 403, "operator role")
			v.want(v.post("/ui/group/1/pause", nil), 403, "operator role")
		})
	}
}
