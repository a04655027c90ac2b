package proxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
)

// headerSignature is the fixed prefix of every PROXY protocol version 2 header.
const headerSignature = "\r\n\r\n\x00\r\nQUIT\n"

const (
	fixedHeaderLen = len(headerSignature) + 4
	maxHeaderLen   = 4096 // limits the variable part; addresses need 36 bytes, a certificate's name a few hundred
)

var errHeader = errors.New("malformed PROXY header")

// readHeader reads exactly one PROXY protocol version 2 header, and returns the client's address. It returns the zero
// address for a load balancer's health check (the LOCAL command) and for an address family other than IP.
func readHeader(r io.Reader) (netip.AddrPort, error) {
	var none netip.AddrPort
	head := make([]byte, fixedHeaderLen)
	if _, err := io.ReadFull(r, head); err != nil {
		return none, fmt.Errorf("could not read the PROXY header: %w", err)
	}
	if string(head[:len(headerSignature)]) != headerSignature {
		return none, fmt.Errorf("%w: missing the signature of PROXY protocol version 2", errHeader)
	}
	command := head[12]
	family := head[13]
	n := int(binary.BigEndian.Uint16(head[14:]))
	if command != 0x20 && command != 0x21 {
		return none, fmt.Errorf("%w: unsupported version and command byte %#02x", errHeader, command)
	}
	if n > maxHeaderLen {
		return none, fmt.Errorf("%w: length %d exceeds the maximum of %d bytes", errHeader, n, maxHeaderLen)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return none, fmt.Errorf("could not read the PROXY header: %w", err)
	}
	if command == 0x20 {
		return none, nil
	}
	size := map[byte]int{0x00: 0, 0x11: 4, 0x21: 16, 0x31: 0} // unspecified, TCP over IPv4, over IPv6, Unix stream
	ip, ok := size[family]
	if !ok || (ip > 0 && n < 2*ip+4) {
		return none, fmt.Errorf("%w: invalid address family %#02x or address length %d", errHeader, family, n)
	}
	if ip == 0 {
		return none, nil
	}
	addr, _ := netip.AddrFromSlice(body[:ip])
	return netip.AddrPortFrom(addr.Unmap(), binary.BigEndian.Uint16(body[2*ip:])), nil
}
