// Package wire reads and writes the framed messages of PostgreSQL's protocol, with bounded memory.
package wire

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// HeaderSize is the number of bytes of a message's type and length.
const HeaderSize = 5

// ErrMalformed means that a peer has violated the protocol.
var ErrMalformed = errors.New("malformed protocol message")

// Message is a whole message, including its header.
type Message []byte

// Type returns the byte that names the message.
func (m Message) Type() byte { return m[0] }

// Body returns the bytes after the header.
func (m Message) Body() []byte { return m[HeaderSize:] }

// AsError decodes an ErrorResponse.
func (m Message) AsError() *pgconn.PgError {
	var response pgproto3.ErrorResponse
	_ = response.Decode(m.Body()) // The fields of a malformed message stay empty.
	return pgconn.ErrorResponseToPgError(&response)
}

// CommandName returns the first word of a CommandComplete's tag.
func (m Message) CommandName() []byte {
	return m.Body()[:max(0, bytes.IndexAny(m.Body(), " \x00"))]
}

// ParseSize returns the size of a whole message, given its header.
func ParseSize(header []byte) (int, error) {
	length := binary.BigEndian.Uint32(header[1:])
	if length < 4 || length >= math.MaxInt32 {
		return 0, fmt.Errorf("%w: type %q has length %d", ErrMalformed, header[0], length)
	}
	return int(length) + 1, nil
}

// Read reads one message of at most maxSize bytes, and nothing beyond it.
func Read(r io.Reader, maxSize int) (Message, error) {
	m := make(Message, HeaderSize)
	if _, err := io.ReadFull(r, m); err != nil {
		return nil, err
	}
	size, err := ParseSize(m)
	if err != nil {
		return nil, err
	}
	if size > maxSize {
		return nil, fmt.Errorf("%w: type %q has more than %d bytes", ErrMalformed, m[0], maxSize)
	}
	m = append(m, make([]byte, size-HeaderSize)...)
	_, err = io.ReadFull(r, m.Body())
	return m, err
}

// Write sends messages with one write.
func Write(w io.Writer, messages ...pgproto3.Message) (err error) {
	var encoded []byte
	for _, m := range messages {
		encoded, err = m.Encode(encoded)
		if err != nil {
			return err
		}
	}
	_, err = w.Write(encoded)
	return err
}

// NewFatal returns the error message that ends a session.
func NewFatal(sqlState, text, detail string) *pgproto3.ErrorResponse {
	return &pgproto3.ErrorResponse{
		Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: sqlState, Message: text, Detail: detail,
	}
}

// Copy copies the next size bytes.
func Copy(to *bufio.Writer, from *bufio.Reader, size int) error {
	for size > 0 {
		part, err := from.Peek(max(1, min(size, from.Buffered())))
		if err == nil {
			_, err = to.Write(part)
		}
		if err != nil {
			return err
		}
		discarded, _ := from.Discard(len(part))
		size -= discarded
	}
	return nil
}

// ReaderFunc is a function that implements io.Reader.
type ReaderFunc func([]byte) (int, error)

func (f ReaderFunc) Read(p []byte) (int, error) { return f(p) }
