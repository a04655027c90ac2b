package login

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// ticketLifetime allows for a difference between the clocks of two nodes.
const ticketLifetime = 5 * time.Minute

// Ticket lets another proxy repeat a login for a short time. It is a SCRAM proof whose transcript is its own nonce and
// expiry. As in any login, only someone who has the role's verifier can recover the ClientKey from it.
type Ticket struct {
	Nonce       string `json:"nonce"`
	Expires     int64  `json:"expires"`         // in Unix seconds
	Proof       []byte `json:"proof,omitempty"` // empty after a login by trust
	Negotiation []byte `json:"negotiation,omitempty"`
}

// buildTranscript returns a text that no SCRAM exchange can have, because those begin with "n=".
func (t Ticket) buildTranscript() transcript {
	return transcript(fmt.Sprintf("ticket,%d,%s", t.Expires, t.Nonce))
}

// IssueTicket returns a ticket for the credential's login.
func (c *Credential) IssueTicket(now time.Time) Ticket {
	t := Ticket{Nonce: rand.Text(), Expires: now.Add(ticketLifetime).Unix(), Negotiation: c.negotiation}
	if c.salt != "" {
		proof := t.buildTranscript().xorWithSignature(c.clientKey, sha256.Sum256(c.clientKey[:]))
		t.Proof = proof[:]
	}
	return t
}

// Redeem authenticates the holder of a ticket to the server, up to and including AuthenticationOk. It sends the client
// nothing.
func (c Client) Redeem(s *Server, t Ticket, now time.Time) (*Credential, error) {
	credential := &Credential{negotiation: s.negotiation}
	switch {
	case now.Unix() > t.Expires:
		return credential, errors.New("its ticket has expired, or the clocks of the nodes differ by minutes")
	case !bytes.Equal(t.Negotiation, s.negotiation) || s.offers(mechanism) != (len(t.Proof) == len(Key{})):
		return credential, errOtherLogin
	case s.offers(mechanism):
		withServer, err := s.beginSCRAM()
		if err == nil {
			err = c.passProof(s, withServer, t.buildTranscript(), Key(t.Proof), credential)
		}
		if err != nil {
			return credential, err
		}
	}
	if !s.hasRequested(pgproto3.AuthTypeOk) {
		return credential, errOtherLogin
	}
	return credential, nil
}
