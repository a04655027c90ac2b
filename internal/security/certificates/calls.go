package certificates

import (
	"time"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// Inspect is the RPC that describes a node's certificates, and optionally renews them first. Neither the request
// nor the answer holds a secret.
var Inspect = rpc.Declare(rpc.Call[InspectRequest, Report]{
	Name: "certificates", Timeout: 20 * time.Second, ToArbiter: true, WrapError: rpc.NameNode,
	Purpose: "renew the node's certificates", Allowed: rpc.AdminLevel | rpc.LocalArbiter,
	Audit: fsm.AuditCertificateRenewal,
	Exceptions: []rpc.Exception[InspectRequest]{{
		Purpose: "describe the node's certificates", Allowed: rpc.ViewerLevel,
		If: func(_ rpc.Request, r InspectRequest) bool { return r == InspectRequest{} },
	}},
})

// InspectRequest says whether a node should renew its certificates before it describes them.
type InspectRequest struct {
	// Renew makes the node renew its certificates first. An arbiter also starts to trust the CAs that the other nodes
	// trust.
	Renew bool `json:"renew,omitempty"`
}

// Keys is the RPC that carries out one step of a rotation of the CA or of the database passwords.
var Keys = rpc.Declare(rpc.Call[KeysRequest, KeysAnswer]{
	Name: "keys", Timeout: 20 * time.Second, WrapError: rpc.NameNode,
	Purpose: "read or replace the CA's key and the passwords", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditKeyRotation,
	Exceptions: []rpc.Exception[KeysRequest]{{
		Purpose: "read the progress of a rotation", Allowed: rpc.AdminLevel,
		If: func(_ rpc.Request, r KeysRequest) bool { return r.Do == KeysShow },
	}},
})

// CheckPooler is the RPC that tests whether a node's connection pooler is ready for the next step of a CA
// rotation. It succeeds if the cluster has no poolers.
var CheckPooler = rpc.Declare(rpc.Call[PoolerRequest, rpc.None]{
	Name: "citus_check_pooler", Timeout: 15 * time.Second, WrapError: rpc.NameNode,
	Purpose: "test the connection pool with a new CA", Allowed: rpc.AdminLevel,
})

// PoolerRequest says what a connection pooler must do to pass a test.
type PoolerRequest struct {
	CA          string `json:"ca"`                     // the fingerprint of the CA whose clients it must accept
	MustPresent bool   `json:"must_present,omitempty"` // It must also present a certificate from that CA.
}

// IssueCertificate asks a node that holds the CA's key to sign an arbiter's certificate request. The request is
// PEM-encoded.
var IssueCertificate = rpc.Declare(rpc.Call[[]byte, IssuedCertificate]{
	Name: "issue_certificate", Timeout: 5 * time.Second,
	Purpose: "renew the caller's own certificate", Allowed: rpc.Arbiters,
})

// IssuedCertificate is the answer to IssueCertificate.
type IssuedCertificate struct {
	Cert []byte `json:"cert"`
	CAs  []byte `json:"cas"` // all trusted CAs, beginning with the signer
}

// These are the steps of a rotation of the CA or of the database passwords, as values of KeysRequest.Do. Staged
// passwords are new passwords that a node has stored but does not use yet.
const (
	KeysShow   = "show"   // Change nothing.
	KeysTrust  = "trust"  // Also trust the CA in the request's Cert and Key.
	KeysSign   = "sign"   // Sign new certificates with the request's CA.
	KeysDrop   = "drop"   // Trust only the request's CA.
	KeysForget = "forget" // Stop trusting the request's CA, which must not be the signing CA.
	KeysExport = "hand"   // Return the CA's certificate and key, or the staged passwords if no CA is named.
	KeysStage  = "stage"  // Store the request's Secrets as the staged passwords.
	KeysSet    = "set"    // Set the staged passwords on the roles of a primary.
	KeysCommit = "commit" // Make the staged passwords the current ones.
)

// KeysRequest asks a node to carry out one step of a rotation of the CA or of the database passwords. It may hold
// secrets, which are sent only over mutual TLS and are never logged.
type KeysRequest struct {
	Do      string            `json:"do"`
	CA      string            `json:"ca,omitempty"` // the fingerprint of a CA's certificate
	Cert    []byte            `json:"cert,omitempty"`
	Key     []byte            `json:"key,omitempty"`
	Secrets map[string]string `json:"secrets,omitempty"`
}

// String names only the step, so that printing a request cannot reveal its secrets.
func (r KeysRequest) String() string { return "keys: " + r.Do }

// KeysAnswer describes a node's certificates after one step of a rotation of the CA or of the database passwords. Cert,
// Key and Secrets are set only for the step KeysExport.
type KeysAnswer struct {
	Report Report `json:"report"`
	Staged bool   `json:"staged,omitempty"` // The node has staged passwords.
	Cert   []byte `json:"cert,omitempty"`
	Key    []byte `json:"key,omitempty"`

	Secrets map[string]string `json:"secrets,omitempty"`
}

// String names only the node, so that printing an answer cannot reveal its secrets.
func (a KeysAnswer) String() string { return "keys of " + a.Report.Node }
