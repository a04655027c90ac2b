package login

import (
	"crypto"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"regexp"
	"strings"
)

// These are the mechanisms of RFC 7677, and the GS2 headers of RFC 5802.
const (
	mechanism            = "SCRAM-SHA-256"
	mechanismWithBinding = "SCRAM-SHA-256-PLUS"
	headerWithBinding    = "p=tls-server-end-point,,"
	headerNoBinding      = "n,,"
	headerNotOffered     = "y,," // The client supports channel binding, but was not offered it.
)

var errSCRAM = errors.New("the SCRAM exchange is malformed, or its nonce or channel binding is wrong")

// Key is a key or a signature of SCRAM-SHA-256.
type Key = [sha256.Size]byte

// Verifier is what PostgreSQL stores about a password. It does not suffice to log in.
type Verifier struct {
	StoredKey, ServerKey Key
	IsWithheld           bool // The role is one of Matriarch's, so the keys are zero.
}

var (
	verifierPattern = regexp.MustCompile(`^SCRAM-SHA-256\$(\d+):([^$]+)\$([^:]+):(.+)$`)
	clientFirst     = regexp.MustCompile(`^([^,]+,,)(n=[^,]*,r=([!-+\--~]+))$`)
	serverFirst     = regexp.MustCompile(`^r=([!-+\--~]+),(s=[\w+/=]+,i=\d+)$`)
)

// ParseVerifier decodes pg_authid.rolpassword. The salt has the form "s=SALT,i=ITERATIONS", as on the wire.
func ParseVerifier(stored string) (v Verifier, salt string, isValid bool) {
	parts := verifierPattern.FindStringSubmatch(stored)
	if parts == nil || !decodeKey(&v.StoredKey, parts[3]) || !decodeKey(&v.ServerKey, parts[4]) {
		return Verifier{}, "", false
	}
	return v, "s=" + parts[2] + ",i=" + parts[1], true
}

func decodeKey(key *Key, text string) bool {
	decoded, err := base64.StdEncoding.DecodeString(text)
	copy(key[:], decoded)
	return err == nil && len(decoded) == len(key)
}

func encode(b []byte) string { return base64.StdEncoding.EncodeToString(b) }

// transcript is the AuthMessage of one exchange.
type transcript string

func (t transcript) sign(key Key) []byte {
	mac := hmac.New(sha256.New, key[:])
	mac.Write([]byte(t))
	return mac.Sum(nil)
}

// xorWithSignature turns a ClientKey into a ClientProof, or a ClientProof into a ClientKey.
func (t transcript) xorWithSignature(key, storedKey Key) Key {
	subtle.XORBytes(key[:], key[:], t.sign(storedKey))
	return key
}

func (t transcript) buildServerFinal(serverKey Key) []byte {
	return []byte("v=" + encode(t.sign(serverKey)))
}

// exchange is one SCRAM exchange, either with the client or with the server.
type exchange struct {
	header  string
	binding []byte // nil unless the header asks for channel binding
	first   string // the client's first message without the header
	nonce   string // the client's part, and later the whole nonce
	salt    string // "s=SALT,i=ITERATIONS"
}

// acceptClientFirst begins the exchange with a client. The binding is nil if the client was not offered one.
func acceptClientFirst(chosen, message string, binding []byte) (exchange, error) {
	parts := clientFirst.FindStringSubmatch(message)
	if parts == nil {
		return exchange{}, errSCRAM
	}
	e := exchange{header: parts[1], first: parts[2], nonce: parts[3] + rand.Text()}
	switch {
	case chosen == mechanismWithBinding && e.header == headerWithBinding && binding != nil:
		e.binding = binding
	case chosen == mechanism && (e.header == headerNoBinding || e.header == headerNotOffered && binding == nil):
	default:
		return exchange{}, errSCRAM
	}
	return e, nil
}

// acceptServerFirst takes the nonce and the salt from the server's challenge.
func (e *exchange) acceptServerFirst(message string) error {
	parts := serverFirst.FindStringSubmatch(message)
	if parts == nil || !strings.HasPrefix(parts[1], e.nonce) || parts[1] == e.nonce {
		return errSCRAM
	}
	e.nonce, e.salt = parts[1], parts[2]
	return nil
}

// acceptClientFinal returns the client's proof, if its nonce and its channel binding are right.
func (e exchange) acceptClientFinal(message string) (proof Key, _ error) {
	if text, matches := strings.CutPrefix(message, e.buildFinalWithoutProof()+",p="); !matches ||
		!decodeKey(&proof, text) {
		return proof, errSCRAM
	}
	return proof, nil
}

func (e exchange) buildServerFirst() string { return "r=" + e.nonce + "," + e.salt }

func (e exchange) buildFinalWithoutProof() string {
	return "c=" + encode(append([]byte(e.header), e.binding...)) + ",r=" + e.nonce
}

func (e exchange) buildTranscript() transcript {
	return transcript(e.first + "," + e.buildServerFirst() + "," + e.buildFinalWithoutProof())
}

// hashCertificate returns the channel binding tls-server-end-point (RFC 5929), or nil if the certificate has none.
func hashCertificate(c *x509.Certificate) []byte {
	if c == nil || c.SignatureAlgorithm == x509.PureEd25519 {
		return nil
	}
	algorithm := crypto.SHA256
	switch c.SignatureAlgorithm {
	case x509.SHA384WithRSA, x509.SHA384WithRSAPSS, x509.ECDSAWithSHA384:
		algorithm = crypto.SHA384
	case x509.SHA512WithRSA, x509.SHA512WithRSAPSS, x509.ECDSAWithSHA512:
		algorithm = crypto.SHA512
	default:
	}
	hash := algorithm.New()
	hash.Write(c.Raw)
	return hash.Sum(nil)
}
