package session

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/wire"
)

// inputConn is a connection that can only be read.
type inputConn struct {
	net.Conn
	input io.Reader
}

func (c inputConn) Read(p []byte) (int, error) { return c.input.Read(p) }

// forwardInput passes input through one direction of a session.
func forwardInput(t *testing.T, isFromClient bool, input io.Reader, output io.Writer) {
	s, writer := New(inputConn{input: input}, "", ""), bufio.NewWriter(output)
	s.toServer, s.toClient, s.fromServer = writer, writer, bufio.NewReaderSize(input, bufferSize)
	s.server.Lifetime = t.Context()
	s.server.Agent = func(context.Context, Question, uint32) Reply { return Reply{Answer: IsConfirmed} }
	if isFromClient {
		_ = s.forwardRequests()
	} else {
		_ = s.forwardResponses(t.Context(), nil)
	}
	_ = writer.Flush()
}

func TestLargeMessagesNeedLittleMemory(t *testing.T) {
	message, _ := (&pgproto3.Query{String: strings.Repeat("x", 100<<20)}).Encode(nil)
	output := bytes.NewBuffer(make([]byte, 0, len(message)))
	for messageType, isFromClient := range map[byte]bool{'Q': true, 'B': true, 'D': false} {
		var before, after runtime.MemStats
		message[0] = messageType
		output.Reset()
		runtime.ReadMemStats(&before)
		forwardInput(t, isFromClient, bytes.NewReader(message), output)
		runtime.ReadMemStats(&after)
		if size := after.TotalAlloc - before.TotalAlloc; size > 2<<20 || !bytes.Equal(output.Bytes(), message) {
			t.Errorf("%c: allocated %d bytes, and forwarded %d", messageType, size, output.Len())
		}
	}
}

// FuzzFraming checks that every well-framed message is forwarded unchanged, whatever its content.
func FuzzFraming(f *testing.F) {
	var seed bytes.Buffer
	_ = wire.Write(&seed, &pgproto3.Query{String: "SET a.b = 1"},
		&pgproto3.Parse{Query: "SELECT set_config($1, '', false)"},
		&pgproto3.Bind{Parameters: [][]byte{[]byte("a.b")}}, &pgproto3.Close{ObjectType: 'S'}, &pgproto3.Sync{},
		wire.NewFatal("57P01", "x", ""), &pgproto3.ReadyForQuery{TxStatus: 'I'})
	f.Add(seed.Bytes(), true)
	f.Add(seed.Bytes(), false)
	f.Fuzz(func(t *testing.T, input []byte, isFromClient bool) {
		var output bytes.Buffer
		forwardInput(t, isFromClient, iotest.HalfReader(bytes.NewReader(input)), &output)
		framed := 0
		for {
			m, err := wire.Read(bytes.NewReader(input[framed:]), len(input))
			if err != nil {
				break
			}
			framed += len(m)
		}
		if output.Len() < framed || !bytes.HasPrefix(input, output.Bytes()) {
			t.Errorf("forwarded %q", output.Bytes())
		}
	})
}

func TestSpareBackendMustHaveSeenThePromotion(t *testing.T) {
	const name = "default_transaction_read_only"
	for _, c := range []struct {
		inHotStandby, readOnly string
		settings               []setting
		want                   bool
	}{
		{"off", "off", nil, true},
		{"on", "off", nil, false},
		{"off", "on", nil, false},
		{"off", "on", []setting{{"set", name, "on"}}, true},
	} {
		spare := nextBackend{reported: map[string]string{"in_hot_standby": c.inHotStandby, name: c.readOnly}}
		if spare.hasSeenPromotion(state{Settings: c.settings}) != c.want {
			t.Errorf("wrong result for %+v", c)
		}
	}
}

// Sessions queue for the names. If each repeated a slow read after the hold, clients would wait for minutes.
func TestNamesAreNotReadAfterHold(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var names nameCache
	server := backend{in: bufio.NewReader(strings.NewReader("")), out: io.Discard}
	_, _, err := names.get(ctx, server, nameKey{"shop", "anna"}, time.Now(), time.Now())
	require.ErrorIs(t, err, SlowProbeObstacle)
}
