package proxy

import (
	"bytes"
	"encoding/binary"
	"io"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"
)

func TestReadPacket(t *testing.T) {
	coded := func(length int, code uint32, body int) []byte {
		out := binary.BigEndian.AppendUint32(nil, uint32(length))
		return append(binary.BigEndian.AppendUint32(out, code), make([]byte, body)...)
	}
	for name, tc := range map[string]struct {
		in   []byte
		want packetKind
		read int
		err  error
	}{
		"session":             {in: startupPacket(), want: wantSession, read: len(startupPacket())},
		"TLS":                 {in: sslRequest, want: wantEncryption, read: 8},
		"GSSAPI":              {in: coded(8, codeGSS, 0), want: wantEncryption, read: 8},
		"cancel":              {in: cancelPacket(1), want: wantCancel, read: 16},
		"cancel, long secret": {in: coded(268, codeCancel, 260), want: wantCancel, read: 268},
		"direct TLS":          {in: []byte{0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc}, want: wantTLS, read: 8},
		"largest":             {in: coded(10000, 3<<16, 9992), want: wantSession, read: 10000},
		"too large":           {in: coded(10001, 3<<16, 9993), err: errMalformed},
		"too small":           {in: coded(7, 3<<16, 0), err: errMalformed},
		"long SSL request":    {in: coded(9, codeSSL, 1), err: errMalformed},
		"short cancel":        {in: coded(15, codeCancel, 7), err: errMalformed},
		"HTTP":                {in: []byte("GET / HTTP/1.0"), err: errMalformed},
		"truncated":           {in: startupPacket()[:12], err: io.ErrUnexpectedEOF},
	} {
		t.Run(name, func(t *testing.T) {
			in := tc.in
			if tc.err == nil {
				in = append(bytes.Clone(in), "rest"...)
			}
			p, err := readPacket(bytes.NewReader(in))
			require.ErrorIs(t, err, tc.err)
			if err == nil && (p.packetKind != tc.want || !bytes.Equal(p.raw, in[:tc.read])) {
				t.Errorf("got %d with %d bytes, want %d with %d", p.packetKind, len(p.raw), tc.want, tc.read)
			}
		})
	}
}

func TestErrorResponseReadsBack(t *testing.T) {
	b := errorResponse("57P03", "waited 10s", "try again")
	a, err := readResponse(io.MultiReader(bytes.NewReader(b), strings.NewReader("rest")))
	require.NoError(t, err)
	diff := cmp.Diff(serverResponse{b, "57P03", "waited 10s"}, a, cmp.AllowUnexported(serverResponse{}))
	if diff != "" {
		t.Error(diff)
	}
}

func FuzzReadPacket(f *testing.F) {
	f.Add(startupPacket())
	f.Add(cancelPacket(1))
	f.Add(sslRequest)
	f.Fuzz(func(t *testing.T, in []byte) {
		r := bytes.NewReader(in)
		p, err := readPacket(r)
		if used := len(in) - r.Len(); err == nil && !bytes.Equal(p.raw, in[:used]) || used > maxPacketLen {
			t.Errorf("read %d bytes, kept %d", used, len(p.raw))
		}
	})
}

func FuzzReadAnswer(f *testing.F) {
	f.Add(errorResponse("57P03", "no", "hint"))
	f.Add(authOK)
	f.Fuzz(func(t *testing.T, in []byte) {
		r := bytes.NewReader(in)
		a, err := readResponse(r)
		if used := len(in) - r.Len(); err == nil && !bytes.Equal(a.raw, in[:used]) {
			t.Errorf("read %d bytes, kept %d: the client would miss some", used, len(a.raw))
		}
	})
}

// FuzzParseStartup checks that the proxy reads the same role as pgproto3 does.
func FuzzParseStartup(f *testing.F) {
	f.Add("user\x00a\x00database\x00b\x00user\x00c\x00\x00")
	f.Fuzz(func(t *testing.T, parameters string) {
		raw := []byte("\x00\x00\x00\x00\x00\x03\x00\x00" + parameters)
		var m pgproto3.StartupMessage
		if p, err := parseStartup(raw); m.Decode(raw[4:]) == nil {
			user := m.Parameters["user"]
			require.NoError(t, err)
			require.Equal(t, user[:min(len(user), 63)], p.user, "%+v: %+v", p, user)
		}
	})
}
