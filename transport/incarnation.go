package transport

import (
	"encoding/binary"
	"fmt"
	"io"
)

// otherIncarnation is the byte by which a dialer asks for the server's incarnation, once alpnIncarnation was chosen and
// both sides are authenticated. The server repeats it in place of the welcome, followed by its incarnation in 8 bytes.
const otherIncarnation = 'I'

// incarnationError says that the other end of a handshake belongs to another incarnation.
type incarnationError struct{ local, remote uint64 }

func (e *incarnationError) Error() string {
	return fmt.Sprintf("%v: its incarnation is %d, ours is %d: after a recovery the older side joins again",
		ErrOtherIncarnation, e.remote, e.local)
}

func (e *incarnationError) Unwrap() error { return ErrOtherIncarnation }

// notifyIfNewer calls the callback, which may be nil, if the authenticated peer's incarnation is the newer one.
func (e *incarnationError) notifyIfNewer(callback func(Peer, uint64), peer Peer) {
	if callback != nil && e.remote > e.local {
		callback(peer, e.remote)
	}
}

// answerIncarnation waits for the dialer's question and answers it. The connection is given up afterwards in any case.
func answerIncarnation(conn io.ReadWriter, incarnation uint64) {
	var question [1]byte
	if _, err := io.ReadFull(conn, question[:]); err != nil || question[0] != otherIncarnation {
		return
	}
	_, _ = conn.Write(binary.BigEndian.AppendUint64([]byte{otherIncarnation}, incarnation))
}

// readIncarnation returns an *incarnationError, whose local incarnation the caller fills in, or the read's error.
func readIncarnation(r io.Reader) error {
	var b [8]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return err
	}
	return &incarnationError{remote: binary.BigEndian.Uint64(b[:])}
}
