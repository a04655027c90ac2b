package pgtest

import (
	"encoding/binary"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// ConfirmFutureWAL streams WAL under the given application_name, and claims to have flushed far more than exists. It
// returns the open connection once the server has processed that claim, or has ended the connection.
func ConfirmFutureWAL(t *testing.T, conninfo, name string) *pgconn.PgConn {
	t.Helper()
	c, err := pgconn.Connect(t.Context(), conninfo+" replication=database application_name="+name)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Conn().Close() })
	system, err := c.Exec(t.Context(), "IDENTIFY_SYSTEM").ReadAll()
	require.NoError(t, err)
	flushed, err := fsm.ParseLSN(string(system[0].Rows[0][2]))
	require.NoError(t, err)
	c.Frontend().Send(&pgproto3.Query{String: "START_REPLICATION PHYSICAL " + (flushed - 1).String()})
	require.NoError(t, c.Frontend().Flush())
	started, err := c.ReceiveMessage(t.Context())
	require.NoError(t, err)
	require.IsType(t, &pgproto3.CopyBothResponse{}, started)
	// A claim counts only once the walsender is streaming, which it is as soon as it has sent all WAL.
	if !receiveUntil(t, c, isEndOfWAL) {
		return c
	}

	status := []byte{'r'}
	for range 4 { // These are the written, flushed and replayed positions, and the time.
		status = binary.BigEndian.AppendUint64(status, 1<<44)
	}
	status = append(status, 1) // The server must reply with a keepalive.
	c.Frontend().Send(&pgproto3.CopyData{Data: status})
	if c.Frontend().Flush() == nil {
		receiveUntil(t, c, func(data []byte) bool { return data[0] == 'k' })
	}
	return c
}

// isEndOfWAL reports whether a message is an XLogData that reaches the server's end of WAL.
func isEndOfWAL(data []byte) bool {
	const headerSize = 25 // The header has the type, the start of the data, the end of WAL, and the time.
	return data[0] == 'w' &&
		binary.BigEndian.Uint64(data[1:])+uint64(len(data[headerSize:])) >= binary.BigEndian.Uint64(data[9:])
}

// receiveUntil reads up to the next replication message that is wanted. It returns false if the connection ends first.
func receiveUntil(t *testing.T, c *pgconn.PgConn, isWanted func(data []byte) bool) bool {
	for {
		message, err := c.ReceiveMessage(t.Context())
		if data, ok := message.(*pgproto3.CopyData); err != nil || ok && isWanted(data.Data) {
			return err == nil
		}
	}
}
