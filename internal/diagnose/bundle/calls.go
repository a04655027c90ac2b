package bundle

import (
	"time"

	"matriarch/internal/util/message"
	"matriarch/transport/rpc"
)

// CollectFiles is the RPC that collects a node's logs and diagnostics for a support bundle. It returns the contents by
// file name, without secrets.
var CollectFiles = rpc.Declare(rpc.Call[rpc.None, map[string]string]{
	Name: "support", Timeout: 40 * time.Second, ToArbiter: true,
	WrapError: func(node string, err error) error {
		return message.Errorf("could not collect files from %s: %w;"+
			"\nHINT: run 'matriarch support-bundle --local' on that node", node, err)
	},
	Purpose: "collect logs for a support bundle", Allowed: rpc.OperatorLevel | rpc.LocalArbiter,
})
