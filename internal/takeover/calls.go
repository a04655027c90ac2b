package takeover

import (
	"time"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// SurveyHost is the RPC that describes a node's Patroni and its server.
var SurveyHost = rpc.Declare(rpc.Call[SurveyRequest, Survey]{
	Name: "takeover_survey", Timeout: time.Minute, WrapError: rpc.NameNode,
	Purpose: "read Patroni's configuration and status", Allowed: rpc.AdminLevel,
})

const (
	// stepTimeout limits a step, except for its checkpoint.
	stepTimeout = 2 * time.Minute
	// checkpointTimeout limits the shutdown or the promotion of a server, which includes a checkpoint.
	checkpointTimeout = time.Hour
)

// RunStep is the RPC that carries out one step of a takeover from Patroni, or of its undo.
var RunStep = rpc.Declare(rpc.Call[StepRequest, rpc.None]{
	Name: "takeover_step", Timeout: stepTimeout + checkpointTimeout, WrapError: rpc.NameNode,
	Purpose: "stop or start Patroni, and hand its server over", Allowed: rpc.AdminLevel, Audit: fsm.AuditTakeoverStep,
})

// ListStoreReaders is the RPC that runs FindStoreReaders. An arbiter often shares its host with a load balancer.
var ListStoreReaders = rpc.Declare(rpc.Call[rpc.None, []string]{
	Name: "takeover_store_readers", ToArbiter: true, WrapError: rpc.SayFailed("list the processes on"),
	Purpose: "look for programs that read Patroni's store", Allowed: rpc.AdminLevel,
})
