package admission

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// login registers a user's key in exchange for a login token. It checks the token's secret before anything else. An
// established connection does not authenticate the client, which may have replayed the proof of the token that another
// client sent when it connected.
func (adm *Admitter) login(ctx context.Context, r transport.LoginRequest) (res transport.LoginResponse, err error) {
	for _, u := range adm.Env.CommittedState().Users {
		if u.Token == nil || u.Token.ID != r.TokenID || !pki.SecretMatches(r.Secret, u.Token.Hash) {
			continue
		}
		if time.Now().After(u.Token.Expires) {
			return res, rpc.Refusef("the login token expired at %s:"+
				"\nHINT: create another with 'matriarch user add' on a node", u.Token.Expires.Format(time.RFC3339))
		}
		done, err := adm.Env.Consensus.Submit(ctx, fsm.UserLogin{Token: r.TokenID, Key: r.Key})
		if err != nil {
			return res, fmt.Errorf("could not record the user's key: %w", err)
		}
		if !done.OK {
			return res, rpc.Refusef("%s", done.Reason)
		}
		res = transport.LoginResponse{User: u.Name, Role: string(u.Role), CAs: adm.Env.TLS.CAs()}
		for _, server := range adm.Env.State().Servers() {
			res.Nodes = append(res.Nodes, server.Peer)
		}
		return res, nil
	}
	return res, rpc.Refusef("this is not a login token:\nHINT: use a host's join token with 'matriarch join'")
}
