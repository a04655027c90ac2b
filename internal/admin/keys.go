package admin

import "matriarch/internal/certificates"

// These are the values of KeysRequest.Do.
const (
	KeysShow   = "show"   // Change nothing.
	KeysTrust  = "trust"  // Trust the CA in Cert and Key as well.
	KeysSign   = "sign"   // Sign with CA from now on.
	KeysDrop   = "drop"   // Trust only CA.
	KeysForget = "forget" // Stop trusting CA, which must not be the signer.
	KeysExport = "hand"   // Return the certificate and key of CA, or the staged passwords if CA is empty.
	KeysStage  = "stage"  // Store Secrets as the staged passwords.
	KeysSet    = "set"    // Give the staged passwords to the roles on a primary.
	KeysCommit = "commit" // Make the staged passwords the current ones.
)

// KeysRequest is the request of Keys. It may hold secrets, which travel in mutual TLS and are never logged.
type KeysRequest struct {
	Do      string            `json:"do"`
	CA      string            `json:"ca,omitempty"` // fingerprint
	Cert    []byte            `json:"cert,omitempty"`
	Key     []byte            `json:"key,omitempty"`
	Secrets map[string]string `json:"secrets,omitempty"`
}

// String leaves out the secrets.
func (r KeysRequest) String() string { return "keys: " + r.Do }

// KeysAnswer is the answer to Keys. Only the answer to KeysExport holds secrets.
type KeysAnswer struct {
	Report certificates.Report `json:"report"`
	Staged bool                `json:"staged,omitempty"` // The node has staged passwords.
	Cert   []byte              `json:"cert,omitempty"`
	Key    []byte              `json:"key,omitempty"`

	Secrets map[string]string `json:"secrets,omitempty"`
}

// String leaves out the secrets.
func (a KeysAnswer) String() string { return "keys of " + a.Report.Node }
