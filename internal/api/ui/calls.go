package ui

import (
	"time"

	"matriarch/transport/rpc"
)

// GetLoginCode is the RPC that returns a single-use code for logging in to the node's web page.
var GetLoginCode = rpc.Declare(rpc.Call[PageRequest, PageLink]{
	Name: "page", Timeout: 5 * time.Second, ToArbiter: true, WrapError: rpc.SayFailed("get a login code from"),
	Purpose: "log in to the web page", Allowed: rpc.ViewerLevel &^ rpc.Arbiter,
	SetAuthor: func(user string, _ PageRequest) (PageRequest, error) { return PageRequest{By: user, User: true}, nil },
})

// PageRequest names the user for whom a login code for the web page is requested.
type PageRequest struct {
	By string `json:"by"`
	// User is true if By names a Matriarch user, whose role then applies. Otherwise By names an operating system
	// account on a node.
	User bool `json:"user,omitempty"`
}

// PageLink holds a single-use login code for a node's web page, and the URL at which to enter it.
type PageLink struct {
	URL         string `json:"url"` // of the login form
	Code        string `json:"code"`
	Fingerprint string `json:"sha256"` // of the TLS certificate that the web page presents
	Writes      bool   `json:"writes"` // The page allows changes (api.writes).
}
