package proxy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func header(command, family byte, body []byte) []byte {
	out := append([]byte(headerSignature), command, family)
	return append(binary.BigEndian.AppendUint16(out, uint16(len(body))), body...)
}

func tcp4(from string) []byte {
	ip := netip.MustParseAddr(from).As4()
	return append(ip[:], 10, 0, 0, 1, 0x30, 0x39, 0x15, 0x38)
}

func tcp6(from string) []byte {
	ip := netip.MustParseAddr(from).As16()
	return append(append(ip[:], make([]byte, 16)...), 0x30, 0x39, 0x15, 0x38)
}

func TestReadHeader(t *testing.T) {
	tlv := []byte{0x04, 0, 1, 0xff}
	for name, tc := range map[string]struct {
		in   []byte
		want string
		err  error
	}{
		"IPv4": {in: header(0x21, 0x11, tcp4("198.51.100.7")), want: "198.51.100.7:12345"},
		"IPv4 with a TLV": {
			in: header(0x21, 0x11, append(tcp4("198.51.100.7"), tlv...)), want: "198.51.100.7:12345",
		},
		"IPv6":                      {in: header(0x21, 0x21, tcp6("2001:db8::7")), want: "[2001:db8::7]:12345"},
		"IPv4-mapped IPv6":          {in: header(0x21, 0x21, tcp6("::ffff:198.51.100.7")), want: "198.51.100.7:12345"},
		"health check":              {in: header(0x20, 0x00, nil)},
		"health check with address": {in: header(0x20, 0x11, tcp4("198.51.100.7"))},
		"unspecified":               {in: header(0x21, 0x00, tlv)},
		"Unix socket":               {in: header(0x21, 0x31, make([]byte, 216))},
		"UDP":                       {in: header(0x21, 0x12, tcp4("198.51.100.7")), err: errHeader},
		"addresses too short":       {in: header(0x21, 0x21, tcp4("198.51.100.7")), err: errHeader},
		"version 1":                 {in: []byte("PROXY TCP4 198.51.100.7 10.0.0.1 12345 5432\r\n"), err: errHeader},
		"version 3":                 {in: header(0x31, 0x11, tcp4("198.51.100.7")), err: errHeader},
		"unknown command":           {in: header(0x22, 0x11, tcp4("198.51.100.7")), err: errHeader},
		"too long":                  {in: header(0x21, 0x11, make([]byte, maxHeaderLen+1)), err: errHeader},
		"truncated":                 {in: header(0x21, 0x11, tcp4("198.51.100.7"))[:20], err: io.ErrUnexpectedEOF},
		"nothing":                   {err: io.EOF},
	} {
		t.Run(name, func(t *testing.T) {
			r := bytes.NewReader(append(tc.in, "rest"...))
			if tc.err != nil && !errors.Is(tc.err, errHeader) {
				r = bytes.NewReader(tc.in)
			}
			got, err := readHeader(r)
			require.ErrorIs(t, err, tc.err)
			want, _ := netip.ParseAddrPort(tc.want)
			if got != want {
				t.Errorf("got %s, want %s", got, want)
			}
			if rest, _ := io.ReadAll(r); tc.err == nil && string(rest) != "rest" {
				t.Errorf("%q remains after the header", rest)
			}
		})
	}
}

func FuzzReadHeader(f *testing.F) {
	f.Add(header(0x21, 0x11, tcp4("198.51.100.7")))
	f.Add(header(0x21, 0x21, tcp6("2001:db8::7")))
	f.Add(header(0x20, 0x00, nil))
	f.Fuzz(func(t *testing.T, in []byte) {
		r := bytes.NewReader(in)
		addr, err := readHeader(r)
		if err != nil && addr.IsValid() {
			t.Error("a rejected header returned an address")
		}
		if used := len(in) - r.Len(); used > fixedHeaderLen+maxHeaderLen {
			t.Errorf("read %d bytes", used)
		}
	})
}
