package logs

import (
	"time"

	"matriarch/transport/rpc"
)

// Fetch is the RPC that reads a part of a node's log. Unlike Support, it removes no secrets, so it requires an admin.
var Fetch = rpc.Declare(rpc.Call[Request, Excerpt]{
	Name: "logs", Timeout: 5 * time.Second, ToArbiter: true, WrapError: rpc.SayFailed("read the log of"),
	Purpose: "read unredacted logs", Allowed: rpc.AdminLevel,
})
