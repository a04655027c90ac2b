package transport

import (
	"encoding/binary"
	"fmt"
	"io"
)

// otherIncarnation is the byte by which a dialer asks for the server's incarnation (its count of disaster recoveries).
// The dialer sends it after a handshake in which the server reported a mismatch. The server answers with the same byte,
// followed by its incarnation in 8 bytes.
const otherIncarnation = 'I'

// incarnationError means that the two ends of a handshake have different incarnations: one of them has missed a
// disaster recovery of the cluster.
type incarnationError struct{ local, remote uint64 }

func (e *incarnationError) Error() string {
	return fmt.Sprintf("%v: the peer has recovery number (incarnation) %d and this node has %d; "+
		"the node with the lower number must join again",
		ErrOtherIncarnation, e.remote, e.local)
}

func (e *incarnationError) Unwrap() error { return ErrOtherIncarnation }

// notifyIfNewer calls callback if the peer has a higher incarnation (count of disaster recoveries), which means that
// this node has missed a recovery. The caller must have authenticated the peer. The callback may be nil.
func (e *incarnationError) notifyIfNewer(callback func(Peer, uint64), peer Peer) {
	if callback != nil && e.remote > e.local {
		callback(peer, e.remote)
	}
}

// answerIncarnation runs on the server after a handshake has shown that the two nodes differ in their incarnation
// (count of disaster recoveries). It waits until the client asks for the server's incarnation, and sends the number.
// Errors are ignored, because the connection is closed afterwards in any case.
func answerIncarnation(conn io.ReadWriter, incarnation uint64) {
	var question [1]byte
	if _, err := io.ReadFull(conn, question[:]); err != nil || question[0] != otherIncarnation {
		return
	}
	_, _ = conn.Write(binary.BigEndian.AppendUint64([]byte{otherIncarnation}, incarnation))
}

// readIncarnation reads the incarnation (count of disaster recoveries) that a server sends when it differs from the
// client's. The connection has failed in either case, so the result is always an error: the read error, or an
// *incarnationError with the server's number. The caller must fill in the local number.
func readIncarnation(r io.Reader) error {
	var b [8]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return err
	}
	return &incarnationError{remote: binary.BigEndian.Uint64(b[:])}
}
