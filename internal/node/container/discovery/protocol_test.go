package discovery

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type fakeMember struct{}

func (fakeMember) Status() Status { return Status{Host: "127.0.0.1", ClusterID: "one"} }

func (fakeMember) Invite(_ context.Context, r InvitationRequest) (Invitation, error) {
	errs := map[string]error{"wrong": &RefusedError{"wrong group"}, "early": errors.New("no leader")}
	return Invitation{Token: "token"}, errs[r.Name]
}

func newKey(t *testing.T, letter string) *Key {
	key, err := DeriveKey(strings.Repeat(letter, MinSecretLength))
	require.NoError(t, err)
	return key
}

func startMember(t *testing.T) (port string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go Serve(t.Context(), l, newKey(t, "a"), fakeMember{})
	_, port, _ = net.SplitHostPort(l.Addr().String())
	return port
}

func TestClientWithTheSecret(t *testing.T) {
	c := NewClient(newKey(t, "a"), startMember(t))
	answers := c.FetchStatuses(t.Context(), []string{"127.0.0.1", "localhost"})
	require.Equal(t, "one", answers[0].ClusterID, answers)
	require.Error(t, answers[1].Err)
	require.Empty(t, answers[1].ClusterID)
	for _, name := range []string{"good", "wrong", "early"} {
		got, err := c.RequestInvitation(t.Context(), "127.0.0.1", InvitationRequest{Name: name})
		_, isRefused := errors.AsType[*RefusedError](err)
		if (got.Token != "") != (name == "good") || isRefused != (name == "wrong") {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestClientWithoutTheSecret(t *testing.T) {
	port := startMember(t)
	c := NewClient(newKey(t, "b"), port)
	err := c.FetchStatuses(t.Context(), []string{"127.0.0.1"})[0].Err
	require.ErrorIs(t, err, ErrSecretMismatch, "the client accepted a server with another secret")
	stolenCertificate := newKey(t, "a")
	stolenCertificate.certificate.PrivateKey = newKey(t, "b").certificate.PrivateKey
	for name, key := range map[string]*Key{"another key": newKey(t, "b"), "none": {}, "stolen": stolenCertificate} {
		c := NewClient(key, port)
		c.transport.TLSClientConfig.VerifyConnection = nil
		_, err := c.RequestInvitation(t.Context(), "127.0.0.1", InvitationRequest{})
		require.Error(t, err, name)
	}
}
