package daemon

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const echo method[string, string] = "echo"

// serveEcho returns a connection to a link that answers the method echo.
func serveEcho(t *testing.T, f func(context.Context, string) (string, error)) net.Conn {
	near, far := net.Pipe()
	all := handlers{}
	echo.handle(all, f)
	go newLink(far).serve(t.Context(), all)
	return near
}

func TestLinkServesCallsWhileOneIsBlocked(t *testing.T) {
	ctx, began, canceled := t.Context(), make(chan none), make(chan none)
	l := newLink(serveEcho(t, func(ctx context.Context, text string) (string, error) {
		if text == "block" {
			close(began)
			<-ctx.Done()
			close(canceled)
		}
		return text, nil
	}))
	go l.serve(ctx, nil)
	blocked := make(chan error, 1)
	go func() { _, err := echo.call(ctx, l, "block"); blocked <- err }()
	<-began
	_, err := retire.call(ctx, l, none{})
	require.Error(t, err, "an unknown method succeeded")
	_, err = method[int, string](echo).call(ctx, l, 1)
	require.Error(t, err, "a request of the wrong type succeeded")
	got, err := echo.call(ctx, l, "two\nlines")
	require.Equal(t, "two\nlines", got)
	require.NoError(t, err)
	_ = l.conn.Close()
	<-canceled
	if err := <-blocked; !errors.Is(err, errLinkClosed) {
		t.Errorf("the blocked call returned %v", err)
	}
}

func TestLinkClosesOnMalformedMessage(t *testing.T) {
	for _, line := range []string{"no JSON", `{"error":"` + strings.Repeat("x", maxMessageSize) + `"}`} {
		conn := serveEcho(t, nil)
		_, _ = io.WriteString(conn, line+"\n"+`{"method":"other"}`+"\n")
		_, err := conn.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF, "the link is open after %.20s", line)
	}
}
