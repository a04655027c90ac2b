package admin

import (
	"time"

	"matriarch/fsm"
	"matriarch/internal/takeover"
	"matriarch/transport/rpc"
)

// TakeoverSurvey is the RPC that describes a node's Patroni and its server.
var TakeoverSurvey = rpc.Declare(rpc.Call[takeover.SurveyRequest, takeover.Survey]{
	Name: "takeover_survey", Timeout: time.Minute, ErrorFormat: "%s: %w",
	Purpose: "read Patroni's configuration and status", Allowed: rpc.AdminLevel,
})

// TakeoverStep is the RPC that carries out one step of a takeover from Patroni, or of its undo.
var TakeoverStep = rpc.Declare(rpc.Call[takeover.StepRequest, rpc.None]{
	Name: "takeover_step", Timeout: 2 * time.Minute, ErrorFormat: "%s: %w",
	Purpose: "stop or start Patroni, and hand its server over", Allowed: rpc.AdminLevel, Audit: fsm.AuditTakeoverStep,
})
