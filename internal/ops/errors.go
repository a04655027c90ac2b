package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport"
)

// RefusedError reports that the cluster's state does not permit a request. Nothing was changed.
type RefusedError struct {
	Reason   string
	Conflict bool            // A concurrent change caused the refusal.
	Parts    []message.Parts // Parts has the details and hints within Reason.
}

func (e *RefusedError) Error() string { return e.Reason }

// MessageParts returns the details and hints of the reason.
func (e *RefusedError) MessageParts() []message.Parts { return e.Parts }

// Refusef returns a RefusedError with a formatted reason.
func Refusef(format string, args ...any) error {
	text := message.Format(format, args...)
	return &RefusedError{Reason: text.Line, Parts: text.Parts}
}

// OptionError reports options that are out of range or contradict each other. The error does not depend on the
// cluster's state.
type OptionError struct{ error }

// MessageParts returns the details and hints of the error.
func (e OptionError) MessageParts() []message.Parts { return message.PartsOf(e.error) }

// BadOptionf returns an OptionError with a formatted text.
func BadOptionf(format string, args ...any) error {
	return OptionError{message.Errorf(format, args...)}
}

// ErrPaused is returned if the option RequireUnpaused is set and the group is under maintenance or has automatic
// failover off.
var ErrPaused = errors.New("maintenance mode is on, or automatic failover is off")

// IsError reports whether err wraps an error of the type E.
func IsError[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// InvalidError reports that a change of the configuration failed its validation. Nothing was changed.
type InvalidError struct{ Err error }

func (e *InvalidError) Error() string { return "nothing was changed: " + e.Err.Error() }

func (e *InvalidError) Unwrap() error { return e.Err }

// joinInvalid combines the objections to a change of the configuration. It returns a single objection unchanged, and
// several objections as one InvalidError.
func joinInvalid(objections []error) error {
	objections = slices.DeleteFunc(slices.Clone(objections), func(err error) bool { return err == nil })
	if len(objections) <= 1 {
		return cmp.Or(objections...)
	}
	for i, err := range objections {
		if invalid, ok := errors.AsType[*InvalidError](err); ok {
			objections[i] = invalid.Err
		}
	}
	return &InvalidError{errlist.Join(objections...)}
}

// UnfinishedError reports that a procedure has stopped waiting, after a timeout or a cancellation. The requested work
// continues in the cluster.
type UnfinishedError struct {
	Detail string // what was last seen, and how to follow the work
	Parts  []message.Parts
}

func (e *UnfinishedError) Error() string { return e.Detail }

// MessageParts returns the details and hints of the error.
func (e *UnfinishedError) MessageParts() []message.Parts { return e.Parts }

// Unfinishedf returns an UnfinishedError with a formatted text.
func Unfinishedf(format string, args ...any) error {
	text := message.Format(format, args...)
	return &UnfinishedError{text.Line, text.Parts}
}

// OrUnfinished returns an UnfinishedError with the formatted text if err is a context's timeout or cancellation.
// Otherwise it returns err unchanged.
func OrUnfinished(err error, format string, args ...any) error {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return Unfinishedf(format, args...)
	}
	return err
}

// NodeErrors holds the errors of calls to several nodes.
type NodeErrors []error

func (e NodeErrors) Error() string {
	return strings.ReplaceAll(errors.Join(e...).Error(), "\n", "; ")
}

// MessageParts returns the details and hints of the nodes' errors.
func (e NodeErrors) MessageParts() []message.Parts { return message.PartsOf(errors.Join(e...)) }

// HasRefusal reports whether one of the nodes answered with a refusal.
func (e NodeErrors) HasRefusal() bool {
	return IsError[*transport.Error](errors.Join(e...))
}

// AbortedError reports that the cluster accepted a switchover, failover or restart, and aborted it later.
type AbortedError struct {
	Group     fsm.GroupLabel
	Operation fsm.Operation
	Primary   string // the name of the group's open primary after the abort; empty if it has none
}

func newAbortedError(s *fsm.State, id fsm.GroupID, op fsm.Operation) *AbortedError {
	e := &AbortedError{Group: s.Label(id), Operation: op}
	if n, isOpen := s.Primary(id); isOpen && !s.Groups[id].Lease.Revoked {
		e.Primary = n.Name
	}
	return e
}

// hasInterruptedWrites reports whether a switchover or restart had ordered the primary to stop, or was aborted because
// the primary lost its lease.
func (e *AbortedError) hasInterruptedWrites() bool {
	return e.Operation.IsIrreversible() || e.Operation.BlocksClients() && e.Operation.Cause != ""
}

func (e *AbortedError) Error() string {
	op, reason := e.Operation, view.EndingText(e.Operation.Ending)
	if op.Kind == fsm.Failover {
		return "failover was aborted: " + reason
	}
	switch {
	case !e.hasInterruptedWrites():
	case e.Primary == "":
		reason += ". Writes were interrupted, and there is no new primary yet: see 'matriarch status'"
	default:
		reason += ". Writes were interrupted, and " + e.Primary + " is the primary now"
	}
	return fmt.Sprintf("%s%s was aborted: %s", op.Kind, e.Group.Of(), reason)
}

// AsError combines the two results of submitting a Raft command into one error. It returns a RefusedError if the state
// machine has refused the command, and otherwise err.
func AsError(res fsm.Result, err error) error {
	if err == nil && !res.OK {
		return &RefusedError{res.Reason, res.Conflict, message.PartsOf(res.Err())}
	}
	return err
}

// CheckPreconditions returns a RefusedError for each precondition of the command c that the state s does not meet. It
// returns nil if s is nil.
func CheckPreconditions(s *fsm.State, c fsm.Command) error {
	if s == nil {
		return nil
	}
	return JoinRefusals(s.Refusals(c))
}

// JoinRefusals returns the state machine's refusals as one error, or nil if there are none.
func JoinRefusals(refusals []fsm.Result) error {
	var errs []error
	for _, res := range refusals {
		errs = append(errs, AsError(res, nil))
	}
	return errlist.Join(errs...)
}

// WithRefusals completes the error of a refused request with the unmet preconditions of the command c, so that the
// operator does not learn of them only at the next attempt. The command must omit the request's invalid arguments.
// WithRefusals returns nil if err is nil.
func WithRefusals(err error, s *fsm.State, c fsm.Command) error {
	if err == nil {
		return nil
	}
	return errlist.Join(err, CheckPreconditions(s, c))
}
