package transport

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
)

// Origins lets a host ask where the cluster's data came from, before it joins. tell must check the token's secret first.
func (s *JoinServer) Origins(tell func(JoinRequest) (any, error)) {
	e := &endpoint{name: "origin", log: s.log, limit: maxJoinRequest, hide: true}
	e.call = func(_ context.Context, _ net.Conn, body []byte) (any, error) {
		req, err := decodeRequest[JoinRequest](body)
		if err != nil {
			return nil, err
		}
		return tell(req)
	}
	s.names.Handle("POST /origin", e)
}

// Origin asks the node at addr. It changes nothing, and costs the token no use.
func Origin(ctx context.Context, network Network, addr string, token Token) (res json.RawMessage, err error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if err = token.inTime("token create"); err == nil {
		request := JoinRequest{TokenID: token.ID, Secret: token.Secret}
		addr, err = askByToken(ctx, network, addr, token, "/origin", request, &res)
	}
	if err != nil {
		return nil, fmt.Errorf("ask %s which backup to restore: %w", addr, err)
	}
	return res, nil
}
