package session

import (
	"bufio"
	"bytes"
	"io"
	"maps"
	"net"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

func TestScanFindsParameterNames(t *testing.T) {
	const unknown = "?"
	for sql, want := range map[string]string{
		"SET a.b = 1; set SESSION C.d TO 2": "a.b c.d",
		`SET /* x */ "a" . "b" = 1`:         "a.b",
		`SET"a.b"=1`:                        "a.b",
		`SELECT 'reset ', executed_at FROM "asset" U0 WHERE (U0."id" = 1)`: "",
		"EXECUTE 'UPDATE ' || t || ' SET ' || x":                           "",
		"EXECUTE format('ALTER ROLE %I SET %s', r, x)":                     "",
		"EXECUTE 'SET LOCAL ' || x":                                        "",
		"SELECT set_config($1, $2, true)":                                  "",
		"SELECT current_setting('dynamic_library_path')":                   "",
		"SELECT current_setting('request.x-real-ip')":                      "",
		"format('SELECT set_config(%L, %L, false)', 'a.b', x)":             "a.b",
		"format('SELECT set_config(%L, %L, false)', x, 'a.b')":             unknown,
		"SET SESSION dynamic_library_path = ''":                            "dynamic_library_path",
		"SET a.\xe4 = 1":                                                   unknown,
		strings.Repeat("set /*", 1000):                                     unknown,
		"RESET a.b":                                                        "a.b",
		"SET dynamic_library_path = ''":                                    "dynamic_library_path",
		"SELECT pg_catalog.set_config('a.b'::text, x, false)":              "a.b",
		"DO 'BEGIN PERFORM set_config(''a.b'', x, false)'":                 "a.b",
		"SELECT current_setting('a.b'), current_setting(x)":                "a.b",
		"UPDATE t SET n = 1.5 OFFSET 2.0":                                  "",
		"SELECT set_config(x, 'v', true)":                                  "",
		"SELECT set_config(x, 'v', false)":                                 unknown,
		"SELECT set_config('a.' || x, 'v', false)":                         unknown,
		"SELECT set_config($1, 'v', false)":                                unknown,
		"EXECUTE format('SET %I = 1', x)":                                  unknown,
		"IF op = 'UPDATE' THEN EXECUTE format('SET %I = 1', x)":            unknown,
		"EXECUTE '-- update it\nSET ' || x":                                unknown,
		"EXECUTE 'UPDATE t SET n = 1; ' || 'SET ' || x":                    unknown,
		"EXECUTE concat_ws(' ', 'set', k, 'to', v)":                        unknown,
		`plpy.execute(f"SELECT set_config('a.{k}', '', false)")`:           unknown,
		`plpy.execute(f" SET {k} = 1")`:                                    unknown,
		"q := 'UPDATE ' || t; q := q || ' SET ' || c; EXECUTE q":           "",
		"EXECUTE q; RAISE 'could not set %, password reset failed'":        "",
		strings.Repeat("('password reset requested'),", 1000):              "",
		"UPDATE t SET a=1; EXECUTE concat_ws(' ','set',k)":                 unknown,
		"EXECUTE concat('UPDATE ', f(t), ' SET ', c)":                      "",
		"IF op IN ('set', 'add') THEN EXECUTE q":                           "",
		"EXECUTE 'UPDATE t'; q := q || 'SET ' || k":                        unknown,
		"EXECUTE format('%s %s = 1;', 'SET', k)":                           unknown,
		"EXECUTE concat_ws(' ', f(x), 'set', k)":                           unknown,
		"EXECUTE 'SET a.' || x":                                            unknown,
		`SET U&"a\002eb" = 1`:                                              unknown,
	} {
		var names parameterNames
		names.scanUnbound([]byte(sql))
		got := strings.Join(slices.Sorted(maps.Keys(names.known)), " ")
		if names.isIncomplete {
			got = unknown
		}
		if got != want {
			t.Errorf("%.80s: got %q, want %q", sql, got, want)
		}
	}
}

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
