package session

import (
	"context"
	"time"
)

// Question is what the proxy asks a server's agent about a backend.
type Question string

// These are the questions.
const (
	// AskActivity is answered with AwaitsStandby, WritesWAL or IsCancellable.
	AskActivity Question = "activity"
	// AskWarnings is answered with HidesWarnings or ShowsWarnings, according to the defaults of client_min_messages.
	AskWarnings Question = "warnings"
	// AskReplicated is answered with IsConfirmed once the synchronous standbys have all commits of the server.
	AskReplicated Question = "replicated"
	// AskSecondPhase is answered with IsConfirmed once the groups that took part in the backend's two-phase commits
	// have completed them.
	AskSecondPhase Question = "second_phase"
	// AskCompleted extends AskReplicated to all groups, where no prepared transaction of the backend may be left.
	AskCompleted Question = "completed"
	// AskForProbe concerns no backend. It is answered with IsConfirmed, and makes the agent test its server's logins.
	AskForProbe Question = "probe"
)

// Answer is the result of a Question.
type Answer string

// These are the answers.
const (
	NoAnswer      Answer = ""
	IsUnsupported Answer = "unsupported" // The agent has version 0.3.0.
	AwaitsStandby Answer = "awaits_standby"
	WritesWAL     Answer = "writes_wal" // The backend may be flushing its commit record.
	IsCancellable Answer = "cancellable"
	HidesWarnings Answer = "hides_warnings"
	ShowsWarnings Answer = "shows_warnings"
	IsConfirmed   Answer = "confirmed"
)

// Reply is an Answer with its details.
type Reply struct {
	Answer Answer `json:"answer"`
	XID    string `json:"xid,omitempty"` // the transaction to which AwaitsStandby or WritesWAL refers
}

// Agent asks the agent of one server about the backend with the given process ID.
type Agent func(ctx context.Context, q Question, pid uint32) Reply

// AskWithin returns NoAnswer after the timeout.
func (a Agent) AskWithin(ctx context.Context, timeout time.Duration, q Question, pid uint32) Reply {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return a(ctx, q, pid)
}
