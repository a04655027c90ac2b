package identity

import (
	"crypto/rand"
	"encoding/base64"
)

// NewPassword returns a password of 192 random bits.
func NewPassword() string {
	b := make([]byte, 24)
	_, _ = rand.Read(b) // It never fails.
	return base64.RawURLEncoding.EncodeToString(b)
}
