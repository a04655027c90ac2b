package fence

import (
	"encoding/json"
	"fmt"
	"time"
)

// MaxLine is the maximum size of a protocol message in bytes. A longer message closes the connection.
const MaxLine = 128 << 10

// Op is the type of a request to the sentinel.
type Op string

// These are the request types. Any connection may send OpPing and OpStatus. The other requests are accepted only from
// the agent, which is the connection that last sent OpHello.
const (
	OpHello          Op = "hello"
	OpPing           Op = "ping"
	OpStart          Op = "start"
	OpDeadline       Op = "deadline"
	OpPromote        Op = "promote"
	OpStop           Op = "stop"
	OpAdopt          Op = "adopt"
	OpStatus         Op = "status"
	OpShutdown       Op = "shutdown"
	OpWatchdog       Op = "watchdog"
	OpRetireEpoch    Op = "retire_epoch" // refuse any future promotion under the given epoch
	OpSuspendFencing Op = "let_go"       // for maintenance: enforce no deadline and disarm the watchdog
	OpResumeFencing  Op = "hold"         // enforce deadlines again; a primary without one is killed at once
)

// Request is a message from the agent to the sentinel, encoded as one line of JSON. An older sentinel ignores unknown
// fields, and refuses an unknown Op.
type Request struct {
	ID       uint64        `json:"id"`
	Op       Op            `json:"op"`
	Start    *StartRequest `json:"start,omitempty"`
	Deadline *Deadline     `json:"deadline,omitempty"`
	Epoch    *Epoch        `json:"epoch,omitempty"` // for OpPromote and OpRetireEpoch
	Stop     *StopRequest  `json:"stop,omitempty"`
	Adopt    *AdoptRequest `json:"adopt,omitempty"`

	Watchdog *WatchdogRequest `json:"watchdog,omitempty"`
}

// StartRequest starts a postmaster as standby.
type StartRequest struct {
	Argv    []string `json:"argv"` // Argv[0] is the absolute path of postgres; -D and Dir must follow
	Env     []string `json:"env"`  // the whole environment, nothing is inherited
	Dir     string   `json:"dir"`  // PGDATA, absolute
	UID     uint32   `json:"uid"`
	GID     uint32   `json:"gid"`
	Groups  []uint32 `json:"groups,omitempty"`
	LogFile string   `json:"log_file"` // standard output and error are appended here
}

// Mode is a PostgreSQL shutdown mode, as in pg_ctl stop.
type Mode string

// These are the supported shutdown modes.
const (
	Fast      Mode = "fast"      // SIGINT: end the sessions, write a checkpoint
	Immediate Mode = "immediate" // SIGQUIT: end at once, recover at the next start
)

// StopRequest asks the sentinel to stop PostgreSQL. Processes that remain after TimeoutMS milliseconds are killed. With
// a TimeoutMS of 0, only the lease deadline limits the shutdown.
type StopRequest struct {
	Mode      Mode  `json:"mode"`
	TimeoutMS int64 `json:"timeout_ms"`
}

// AdoptRequest asks the sentinel to supervise a running postmaster that it did not start. A primary without a valid
// lease deadline is fenced unless a deadline arrives within GraceMS milliseconds.
type AdoptRequest struct {
	PID     int    `json:"pid"`
	Dir     string `json:"dir"` // PGDATA, absolute
	GraceMS int64  `json:"grace_ms"`
	// Epoch is the lease epoch of a primary that is adopted while fencing is suspended.
	Epoch *Epoch `json:"epoch,omitempty"`
}

// Role is the server's replication role, which the sentinel derives from the file standby.signal.
type Role string

// These are the values of Role.
const (
	RoleNone    Role = "none"    // no server
	RoleStandby Role = "standby" // standby.signal is there
	RolePrimary Role = "primary" // standby.signal is missing: writable, or about to be
)

// Status is the state of the sentinel and of the PostgreSQL server that it supervises.
type Status struct {
	Instance    string    `json:"instance"` // the random ID that the sentinel generated at its start
	SentinelPID int       `json:"sentinel_pid"`
	Postmaster  int       `json:"postmaster"` // its PID, or 0
	StartedAt   time.Time `json:"started_at,omitzero"`
	Role        Role      `json:"role"`
	Epoch       Epoch     `json:"epoch"` // the epoch of the promotion or the primary, or zero
	Deadline    *Deadline `json:"deadline,omitempty"`
	// Adopted is true if the server is not the sentinel's child. Fencing is then weaker: it relies on scanning /proc.
	Adopted bool `json:"adopted"`
	// ProcessCount is the number of the server's processes. A count of 0 is exact. Other counts may miss grandchildren
	// of the postmaster.
	ProcessCount     int             `json:"left"`
	LastExit         *Exit           `json:"last_exit,omitempty"`
	Watchdog         *WatchdogStatus `json:"watchdog,omitempty"`
	FencingSuspended bool            `json:"free,omitempty"` // see OpSuspendFencing
}

// Exit describes how the most recent PostgreSQL server ended. Exit code 0 does not imply a clean shutdown, because the
// postmaster also returns 0 after an immediate shutdown.
type Exit struct {
	Code   int       `json:"code"`   // exit code, -1: ended by a signal, or unknown
	Signal int       `json:"signal"` // 0: none, or unknown
	At     time.Time `json:"at"`
	Fenced bool      `json:"fenced"` // the sentinel stopped it because it had no valid lease
	Reason string    `json:"reason"`
	Cause  Cause     `json:"cause,omitzero"`
}

// Cause is the machine-readable reason why a PostgreSQL server exited. It is stored in the cluster's event history.
// Code selects the message (it is an fsm.ReasonCode), and Args are the values to insert into that message.
type Cause struct {
	Code string    `json:"code"`
	Args [2]string `json:"args"`
}

// Response is the sentinel's answer to the Request with the same ID. Code is empty on success.
type Response struct {
	ID      uint64  `json:"id"`
	Version string  `json:"version,omitempty"` // the sentinel's version, for OpHello
	Code    Code    `json:"code,omitempty"`
	Error   string  `json:"error,omitempty"`
	Status  *Status `json:"status,omitempty"` // nil for OpPing, OpDeadline and OpShutdown
}

// Kind is the type of an Event.
type Kind string

// These are the kinds of events.
const (
	Exited     Kind = "exited"     // all of the server's processes have exited; see Status.LastExit
	Fenced     Kind = "fenced"     // the sentinel began to stop the server because its lease expires or is missing
	RoleChange Kind = "role"       // Status.Role is the new role
	Superseded Kind = "superseded" // another agent has connected; this connection is closed
	Closed     Kind = "closed"     // the connection has closed; Client generates this as the last event
)

// Event is a notification from the sentinel to the agent. Events can be lost, so after reconnecting the agent must rely
// on Status.
type Event struct {
	Kind   Kind    `json:"event"`
	Reason string  `json:"reason,omitempty"`
	Status *Status `json:"status,omitempty"`
}

// Code says why the sentinel refused a request. It implements error, so that errors.Is(err, ErrRunning) works on the
// errors of Client.
type Code string

// These are the reasons for which the sentinel refuses a request.
const (
	ErrInvalid     Code = "invalid"      // malformed request
	ErrUnsupported Code = "unsupported"  // operation unknown to this sentinel
	ErrHello       Code = "hello_first"  // not the agent's connection (any more)
	ErrRunning     Code = "running"      // a process of that PostgreSQL is left
	ErrNotRunning  Code = "not_running"  // no server, or it is being stopped
	ErrNotStandby  Code = "not_standby"  // standby.signal is missing
	ErrInstance    Code = "instance"     // deadline for another sentinel instance
	ErrStale       Code = "stale"        // deadline older than the known one
	ErrDeadline    Code = "no_deadline"  // no valid deadline of that epoch
	ErrEpoch       Code = "epoch"        // the epoch was already used, or conflicts with the server's epoch
	ErrIdentity    Code = "not_that_one" // the process to adopt is not that data directory's postmaster
	ErrWatchdog    Code = "watchdog"     // the required watchdog is unavailable; the epoch cannot be used again
	ErrFailed      Code = "failed"       // an operating system call failed; see the message
)

// Error implements the error interface.
func (c Code) Error() string { return "sentinel: " + string(c) }

// Error is returned when the sentinel refuses a request. Message explains the reason and what to do. The error unwraps
// to its Code.
type Error struct {
	Code    Code
	Message string
}

// Error returns the message.
func (e *Error) Error() string { return e.Message }

// Unwrap returns the code.
func (e *Error) Unwrap() error { return e.Code }

func refuse(c Code, format string, args ...any) error {
	return &Error{Code: c, Message: fmt.Sprintf(format, args...)}
}

// encode returns a message as one line of JSON. It fails if the line would exceed MaxLine.
func encode(m any) ([]byte, error) {
	b, err := json.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("could not encode %T: %w", m, err)
	}
	if len(b) >= MaxLine {
		return nil, fmt.Errorf("could not encode %T: %d bytes, the limit is %d", m, len(b), MaxLine)
	}
	return append(b, '\n'), nil
}
