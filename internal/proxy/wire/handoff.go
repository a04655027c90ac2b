package wire

import "encoding/binary"

// These types of messages exist only between a proxy and a gateway, in this order. PostgreSQL's own types are letters
// and digits. Gateways are upgraded separately from the nodes, so the values must not change.
const (
	// TypeLeaving asks the gateway to shut down its sending side, because the session continues at another proxy.
	TypeLeaving byte = 0x80 + iota
	// TypeHandoff has the bytes that the gateway sends to the next proxy in place of a startup packet.
	TypeHandoff
	// TypeUnread has the bytes of the client that have reached no server.
	TypeUnread
	// TypeState is the last part of a handoff, and has the session's state.
	TypeState
	// TypeResumed notifies the gateway that the next proxy has restored the session, and takes the client's bytes.
	TypeResumed
)

// MaxHandoffSize limits each of these messages, in bytes. It exceeds a session's state and the buffers of a connection.
const MaxHandoffSize = 32 << 20

// NewMessage returns a message with the given type and body.
func NewMessage(messageType byte, body []byte) Message {
	const lengthSize = HeaderSize - 1
	return append(binary.BigEndian.AppendUint32([]byte{messageType}, uint32(lengthSize+len(body))), body...)
}
