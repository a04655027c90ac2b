package login

import (
	"crypto/sha256"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTicketHidesTheKeyAndExpires(t *testing.T) {
	credential, now := &Credential{clientKey: Key{1, 2, 3}, salt: example.salt}, time.Now()
	recoverKey := func(ticket Ticket) Key {
		return ticket.buildTranscript().xorWithSignature(Key(ticket.Proof), sha256.Sum256(credential.clientKey[:]))
	}
	ticket := credential.IssueTicket(now)
	require.NotEqual(t, credential.clientKey[:], ticket.Proof)
	require.Equal(t, credential.clientKey, recoverKey(ticket))

	_, err := Client{}.Redeem(&Server{}, ticket, now.Add(ticketLifetime+time.Second))
	require.ErrorContains(t, err, "expired")
	ticket.Expires++
	require.NotEqual(t, credential.clientKey, recoverKey(ticket), "an extended ticket")
}
