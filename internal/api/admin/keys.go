package admin

import "matriarch/internal/security/certificates"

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
	Report certificates.Report `json:"report"`
	Staged bool                `json:"staged,omitempty"` // The node has staged passwords.
	Cert   []byte              `json:"cert,omitempty"`
	Key    []byte              `json:"key,omitempty"`

	Secrets map[string]string `json:"secrets,omitempty"`
}

// String names only the node, so that printing an answer cannot reveal its secrets.
func (a KeysAnswer) String() string { return "keys of " + a.Report.Node }
