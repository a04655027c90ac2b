package pki

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
	"time"

	"matriarch/internal/util/message"
)

// ErrTokenDamaged means that a token was truncated or mistyped.
var ErrTokenDamaged = message.Errorf("token is damaged:\nHINT: copy the complete token")

// ErrTokenExpired means that a token has expired according to this host's clock.
var ErrTokenExpired = errors.New("token expired")

const (
	tokenPrefix = "mt1."
	tokenMax    = 2048 // characters; a real one has about 200
	secretLen   = 32   // bytes
)

var (
	tokenEncoding = base64.RawURLEncoding
	// A CRC-32 detects every burst error of up to 32 bits, and so every wrong character and every swapped pair.
	tokenTable = crc32.MakeTable(crc32.Castagnoli)
)

// Token allows a host to join the cluster. The replicated state decides whether a token is still usable; Expires only
// allows the client to fail early.
type Token struct {
	ClusterID     string
	CAFingerprint string // "sha256:" and the hash of the CA's certificate
	ID            string // public: shown in lists and logs
	Secret        string // base64 of 32 random bytes; the cluster stores only its hash
	Expires       int64  // Unix seconds; 0 means never
	Server        string // optional: an address to join at
}

// NewToken creates a join token with a random ID and secret. If expiresAt is zero, the token never expires. The
// argument server is an optional address at which to join.
func NewToken(clusterID, caFingerprint string, expiresAt time.Time, server string) Token {
	var id [4]byte
	var secret [secretLen]byte
	rand.Read(id[:]) // never fails
	rand.Read(secret[:])
	t := Token{
		ClusterID: clusterID, CAFingerprint: caFingerprint, Server: server,
		ID: hex.EncodeToString(id[:]), Secret: tokenEncoding.EncodeToString(secret[:]),
	}
	if !expiresAt.IsZero() {
		t.Expires = expiresAt.Unix()
	}
	return t
}

// HashSecret returns the SHA-256 hash of a token's secret, which the replicated state stores instead of the secret. The
// secret has 256 random bits, so it needs no salt.
func HashSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// SecretMatches compares a secret with a hash in constant time.
func SecretMatches(secret, hash string) bool {
	return subtle.ConstantTimeCompare([]byte(HashSecret(secret)), []byte(hash)) == 1
}

// String names the token without its secret.
func (t Token) String() string { return fmt.Sprintf("token %s of cluster %s", t.ID, t.ClusterID) }

// GoString hides the secret from %#v as well.
func (t Token) GoString() string { return t.String() }

// Expired reports whether the token has expired at the given time.
func (t Token) Expired(now time.Time) bool { return t.Expires != 0 && now.Unix() >= t.Expires }

// Encode returns the text that operators copy: "mt1." followed by URL-safe characters. It includes the secret.
func (t Token) Encode() (string, error) {
	if err := errors.Join(CheckID("cluster id", t.ClusterID), CheckID("token id", t.ID)); err != nil {
		return "", fmt.Errorf("could not encode token: %w", err)
	}
	fp, err := ParseFingerprint(t.CAFingerprint)
	if err != nil {
		return "", fmt.Errorf("could not encode token: %w", err)
	}
	secret, err := tokenEncoding.DecodeString(t.Secret)
	if err != nil || len(secret) != secretLen {
		return "", errors.New("internal error: could not encode token: the secret is not 32 bytes in base64")
	}
	if t.Expires < 0 || len(t.Server) > 255 {
		return "", errors.New(
			"could not encode token: the expiry is negative, or the server address is longer than 255 characters")
	}
	b := append(fp, secret...)
	b = binary.AppendUvarint(b, uint64(t.Expires))
	for _, s := range []string{t.ClusterID, t.ID, t.Server} {
		b = append(b, byte(len(s)))
		b = append(b, s...)
	}
	// The checksum is little-endian, so that a burst error spanning data and checksum is detected too.
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, tokenTable))
	return tokenPrefix + tokenEncoding.EncodeToString(b), nil
}

// ParseToken parses the output of Encode. It returns an error that wraps ErrTokenDamaged for any other input.
func ParseToken(s string) (Token, error) {
	s = strings.TrimSpace(s)
	body, ok := strings.CutPrefix(s, tokenPrefix)
	if !ok {
		return Token{}, fmt.Errorf("token must begin with %s: %w", tokenPrefix, ErrTokenDamaged)
	}
	if len(s) > tokenMax {
		return Token{}, fmt.Errorf("token is too long (%d characters): %w", len(s), ErrTokenDamaged)
	}
	b, err := tokenEncoding.DecodeString(body)
	if err != nil || len(b) < crc32.Size {
		return Token{}, fmt.Errorf("could not read token: %w", ErrTokenDamaged)
	}
	t, ok := decodeToken(b[:len(b)-crc32.Size])
	if !ok {
		return Token{}, fmt.Errorf("could not read token: %w", ErrTokenDamaged)
	}
	// Encoding the token again verifies the checksum, and ensures that a token has only one spelling.
	if again, err := t.Encode(); err != nil || again != s {
		return Token{}, fmt.Errorf("token checksum does not match: %w", ErrTokenDamaged)
	}
	return t, nil
}

func decodeToken(b []byte) (t Token, ok bool) {
	if len(b) < sha256.Size+secretLen {
		return t, false
	}
	t.CAFingerprint = "sha256:" + hex.EncodeToString(b[:sha256.Size])
	b = b[sha256.Size:]
	t.Secret = tokenEncoding.EncodeToString(b[:secretLen])
	b = b[secretLen:]
	exp, n := binary.Uvarint(b)
	if n <= 0 || exp > 1<<62 {
		return t, false
	}
	t.Expires, b = int64(exp), b[n:]
	for _, f := range []*string{&t.ClusterID, &t.ID, &t.Server} {
		if len(b) < 1 || len(b) < 1+int(b[0]) {
			return t, false
		}
		*f, b = string(b[1:1+int(b[0])]), b[1+int(b[0]):]
	}
	return t, len(b) == 0
}

// ParseFingerprint returns the hash in a fingerprint, which must be "sha256:" followed by 64 lowercase hexadecimal
// digits.
func ParseFingerprint(s string) ([]byte, error) {
	h, ok := strings.CutPrefix(s, "sha256:")
	b, err := hex.DecodeString(h)
	if !ok || err != nil || len(b) != sha256.Size || h != hex.EncodeToString(b) {
		return nil, fmt.Errorf("invalid fingerprint %q: expected sha256: and 64 hexadecimal digits", s)
	}
	return b, nil
}
