package httpport

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/ui"
	"matriarch/rpc"
	"matriarch/transport"
)

// openPage puts the web page on the HTTP port.
func (n *Port) openPage(s admin.Node) {
	a := n.Config.API
	n.page = ui.New(ui.Config{
		Source: s, Door: n.api, Log: n.Log, Now: time.Now, Writes: a.Writes == "on", ReadsClosed: a.Reads == "closed", HTTPS: a.HTTPS(), Passwords: a.Username != "",
		TrustedCAs: func() []byte { return n.TLS.CAs() },
	})
	n.api.Mount(n.page)
}

// whileInvited is TLS for a port that has no other need of it: strangers see a certificate only for 12 hours after 'matriarch ui'.
func (n *Port) whileInvited() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !n.page.Expects() {
			return nil, errors.New("no login to the web page is expected")
		}
		return n.https.GetConfigForClient(hello)
	}}
}

// invite answers 'matriarch ui'.
func (n *Port) invite(ctx context.Context, from transport.Peer, r admin.PageRequest) (link admin.PageLink, err error) {
	if n.page == nil {
		return link, rpc.Refusef("api.ui is off on this node: name another node, or set it to on")
	}
	cfg, err := n.https.GetConfigForClient(nil)
	if err != nil {
		return link, rpc.Refusef("a login needs HTTPS, and this node has no certificate for it: name another node, or set api.cert_file (%v)", err)
	}
	code := n.page.Invite(ctx, ui.Requester{Node: fsm.NodeID(from.NodeID), IsArbiter: from.IsArbiter}, r)
	return admin.PageLink{
		URL: "https://" + n.Config.API.Advertise + "/ui/login", Code: code, Writes: n.Config.API.Writes == "on",
		Fingerprint: fmt.Sprintf("%x", sha256.Sum256(cfg.Certificates[0].Certificate[0])),
	}, nil
}
