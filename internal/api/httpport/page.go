package httpport

import (
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/api/ui"
	"matriarch/internal/ops/admin"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// mountPage adds the web UI to the node's HTTP server.
func (p *Port) mountPage(s admin.Node) {
	a := p.Env.Config.API
	p.page = ui.New(ui.Config{
		Source: s, Auth: p.api, Log: p.Env.Log, Now: time.Now, Writes: p.Env.Config.AllowsAPIWrites(),
		ReadsClosed: a.Reads == "closed", HTTPS: a.HTTPS(), Passwords: a.Username != "",
		TrustedCAs: func() []byte { return p.Env.TLS.CAs() },
	})
	p.api.Mount(p.page)
}

// issueLoginLink returns the URL and a login code with which the caller can log in to this node's web UI.
func (p *Port) issueLoginLink(
	ctx context.Context, from transport.Peer, r ui.PageRequest,
) (link ui.PageLink, err error) {
	if p.page == nil {
		return link, rpc.Refusef("the web page is disabled on this node:" +
			"\nHINT: choose another node, or set api.ui to on")
	}
	cfg, err := p.https.GetConfigForClient(nil)
	if err != nil {
		return link, rpc.Refusef("logging in requires HTTPS, but this node has no certificate for HTTPS:"+
			"\nHINT: choose another node, or set api.cert_file (%v)", err)
	}
	code := p.page.IssueLoginCode(ctx, ui.Requester{Node: fsm.NodeID(from.NodeID), IsArbiter: from.IsArbiter}, r)
	return ui.PageLink{
		URL: "https://" + p.Env.Config.API.Advertise + "/ui/login", Code: code, Writes: p.Env.Config.AllowsAPIWrites(),
		Fingerprint: fmt.Sprintf("%x", sha256.Sum256(cfg.Certificates[0].Certificate[0])),
	}, nil
}
