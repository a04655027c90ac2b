package pgtest

import (
	"encoding/binary"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"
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
	c.Frontend().Send(&pgproto3.Query{String: "START_REPLICATION PHYSICAL " + string(system[0].Rows[0][2])})
	require.NoError(t, c.Frontend().Flush())
	started, err := c.ReceiveMessage(t.Context())
	require.NoError(t, err)
	require.IsType(t, &pgproto3.CopyBothResponse{}, started)

	status := []byte{'r'}
	for range 4 { // These are the written, flushed and replayed positions, and the time.
		status = binary.BigEndian.AppendUint64(status, 1<<44)
	}
	status = append(status, 1) // The server must reply with a keepalive.
	for range 3 {              // The first claim can arrive before the walsender counts as streaming.
		c.Frontend().Send(&pgproto3.CopyData{Data: status})
		if c.Frontend().Flush() != nil || !receiveKeepalive(t, c) {
			break
		}
	}
	return c
}

// receiveKeepalive reads up to the next keepalive. It returns false if the connection ends first.
func receiveKeepalive(t *testing.T, c *pgconn.PgConn) bool {
	for {
		message, err := c.ReceiveMessage(t.Context())
		if data, ok := message.(*pgproto3.CopyData); err != nil || ok && data.Data[0] == 'k' {
			return err == nil
		}
	}
}
