package session

import (
	"bufio"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

const (
	// maxStateSize limits what the proxy reads from a backend in one batch, in bytes.
	maxStateSize = 8 << 20
	// ownStatement is the name of the proxy's statement. A simple query would destroy the client's unnamed statement.
	ownStatement = "matriarch proxy"
)

// Obstacle is a reason why a session cannot move. After any other error, the session cannot even continue.
type Obstacle string

func (o Obstacle) Error() string { return string(o) }

var errStateTooLarge error = Obstacle(fmt.Sprintf("its state exceeds %d MB", maxStateSize>>20))

// backend sends the proxy's own requests to an idle backend.
type backend struct {
	in  *bufio.Reader
	out io.Writer
	// onAsync receives the ParameterStatus, BackendKeyData and NotificationResponse messages.
	onAsync func(wire.Message) error
	// onRow, if set, receives each row instead of the response. Only one row at a time counts toward maxStateSize.
	onRow func([]string)
}

// request is a series of messages that ends with a Sync.
type request []pgproto3.Message

// response is what the server sends for one request.
type response struct {
	rows           [][]string // A NULL is an empty string.
	ParameterTypes []uint32
	Columns        []byte // the RowDescription or NoData message
	err            *pgconn.PgError
}

func (r response) listFirstColumn() (values []string) {
	for _, row := range r.rows {
		values = append(values, row[0])
	}
	return values
}

func newQuery(sql string, args ...string) request {
	bind := &pgproto3.Bind{PreparedStatement: ownStatement}
	for _, arg := range args {
		bind.Parameters = append(bind.Parameters, []byte(arg))
	}
	return request{closeOwnStatement, &pgproto3.Parse{Name: ownStatement, Query: sql}, bind, &pgproto3.Execute{}}
}

// notDeferrableSQL keeps the next queries from waiting for all serializable writers. It applies until the next Sync.
const notDeferrableSQL = "SET transaction_deferrable = off"

// setTimeoutsSQL returns no row. The timeouts apply until the next Sync. It disables transaction_timeout, which exists
// since PostgreSQL 17 and would terminate the session.
var setTimeoutsSQL = qualify(`SELECT WHERE @concat(@set_config('lock_timeout', '50ms', true),
	@set_config('statement_timeout', '5s', true),
	CASE WHEN @current_setting('transaction_timeout', true) IS NOT NULL
		THEN @set_config('transaction_timeout', '0', true) END) IS NULL`)

// withTimeouts returns a request that cannot wait long for another session's lock.
func withTimeouts(r request) request { return append(newQuery(setTimeoutsSQL), r...) }

var (
	closeOwnStatement = &pgproto3.Close{ObjectType: 'S', Name: ownStatement}
	closeUnnamed      = &pgproto3.Close{ObjectType: 'S'}
)

// run sends the requests as a pipeline, and returns their responses.
func (b backend) run(requests ...request) ([]response, error) {
	if len(requests) == 0 {
		return nil, nil
	}
	var messages []pgproto3.Message
	for _, r := range requests {
		messages = append(append(messages, r...), &pgproto3.Sync{})
	}
	written := make(chan error, 1)
	go func() { written <- wire.Write(b.out, append(messages, closeOwnStatement, &pgproto3.Sync{})...) }()
	responses, budget := make([]response, len(requests)+1), maxStateSize
	for i := range responses {
		if err := b.readResponse(&responses[i], &budget); err != nil {
			return nil, err
		}
	}
	if err := <-written; err != nil || budget < 0 {
		return nil, cmp.Or(err, errStateTooLarge)
	}
	return responses[:len(requests)], nil
}

// newEcho returns a request with a unique answer, and the function that recognizes that answer.
func newEcho() (_ request, isAnswer func(response) bool) {
	nonce := rand.Text()
	return append(newQuery(notDeferrableSQL), newQuery("SELECT $1", nonce)...),
		func(r response) bool { return len(r.rows) == 1 && r.rows[0][0] == nonce }
}

// checkNoPendingResponse returns an error unless the backend's next answer is to the proxy, and not to the client.
func (b backend) checkNoPendingResponse() error {
	for attemptsLeft := 2; ; attemptsLeft-- {
		echo, isAnswer := newEcho()
		responses, err := b.run(echo)
		if err != nil || isAnswer(responses[0]) {
			return err
		}
		if responses[0].err == nil || attemptsLeft == 0 { // An error can result from pg_cancel_backend.
			return errors.New("the server was still answering the client")
		}
	}
}

// readAnswer returns the next message that is not asynchronous. A fatal ErrorResponse becomes an error. Each message is
// deducted from the budget, in bytes, and rows beyond the budget are discarded.
func (b backend) readAnswer(budget *int) (wire.Message, error) {
	for {
		header, err := b.in.Peek(wire.HeaderSize)
		if err != nil {
			return nil, err
		}
		size, err := wire.ParseSize(header)
		*budget -= size
		if err == nil && *budget < 0 && header[0] == 'D' {
			if _, err := b.in.Discard(size); err != nil {
				return nil, err
			}
			continue
		}
		m, err := wire.Read(b.in, maxStateSize)
		if err != nil {
			return nil, err
		}
		switch m.Type() {
		case 'N':
		case 'S', 'K', 'A':
			if err := b.onAsync(m); err != nil {
				return nil, err
			}
		default:
			if m.Type() == 'E' && m.AsError().SeverityUnlocalized != "ERROR" {
				return nil, m.AsError()
			}
			return m, nil
		}
	}
}

// readResponse reads up to a ReadyForQuery. It discards the messages once the budget, in bytes, is negative.
func (b backend) readResponse(r *response, budget *int) error {
	for {
		m, err := b.readAnswer(budget)
		if err != nil || m.Type() == 'Z' {
			return err
		}
		if *budget < 0 {
			continue
		}
		switch m.Type() {
		case 'E':
			r.err = m.AsError()
		case 'T', 'n':
			r.Columns = m
		case 't':
			var description pgproto3.ParameterDescription
			err = description.Decode(m.Body())
			r.ParameterTypes = description.ParameterOIDs
		case 'D':
			var row pgproto3.DataRow
			err = row.Decode(m.Body())
			values := make([]string, rowWidth)
			for i := range min(rowWidth, len(row.Values)) {
				values[i] = string(row.Values[i])
			}
			if b.onRow == nil {
				r.rows = append(r.rows, values)
			} else {
				b.onRow(values)
				*budget += len(m)
			}
		}
		if err != nil {
			return err
		}
	}
}

// rowWidth is the highest number of columns in the proxy's queries.
const rowWidth = 3

// newObstacle describes a failed request only by its SQLSTATE, because operators see the obstacle and the server's
// message may contain data.
func newObstacle(activity string, failure *pgconn.PgError) Obstacle {
	if failure.Code == stateLockNotAvailable {
		return LockObstacle
	}
	return Obstacle(activity + " failed with SQLSTATE " + failure.Code + sqlStateHints[failure.Code])
}

// sqlStateHints explains the SQLSTATEs that an operator can act on.
var sqlStateHints = map[string]string{
	"28000": " (login refused)", "28P01": " (invalid password)", "42501": " (insufficient privilege)",
	"53300": " (too many connections)", "57014": " (query canceled)",
}

// query runs one request. If the server rejects the request, the error is an obstacle.
func (b backend) query(r request) ([][]string, error) {
	responses, err := b.run(r)
	if err != nil {
		return nil, err
	}
	if failure := responses[0].err; failure != nil {
		return nil, newObstacle("reading its state", failure)
	}
	return responses[0].rows, nil
}
