package fsm

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"
)

// Envelope carries one command through the Raft log, or from a client to a node.
type Envelope struct {
	V      int             `json:"v"`
	Type   string          `json:"type"`
	ID     string          `json:"id,omitempty"`     // ID is the request id. A Tick has none.
	Ignore bool            `json:"ignore,omitempty"` // Ignore lets a node skip a type that it does not know.
	At     time.Time       `json:"at,omitzero"`      // At is the proposer's wall-clock time.
	Body   json.RawMessage `json:"body"`
}

// Command is one change of the state.
type Command interface {
	// Kind names the command in the log.
	Kind() string
	// apply validates the command and changes the state. The changes are discarded unless the result is OK.
	apply(e transition) Result
}

// textPolicy says what happens to a command with a string that is too long or has a control character.
type textPolicy int

const (
	// sanitizeText is for a command that reports an event. A lease must be released, and a backup must end, whatever
	// error message comes with it.
	sanitizeText textPolicy = iota
	// refuseBadText is for a command that names or configures something. A changed name would mean something else.
	refuseBadText
	// keepText is for a command that removes an item. A forged snapshot can contain any key, and its item must be
	// removable. Such a key reaches the state only in a refusal or in the history, and both are sanitized.
	keepText
)

type registration struct {
	commandType reflect.Type
	text        textPolicy
}

// registry has every command of this protocol version, by kind.
var registry = map[string]registration{}

// register makes commands known to Apply. Each file registers the commands that it declares.
func register(text textPolicy, commands ...Command) {
	for _, c := range commands {
		registry[c.Kind()] = registration{reflect.TypeOf(c), text}
	}
}

// CommandKinds returns the kinds of all commands of this version, sorted.
func CommandKinds() []string { return slices.Sorted(maps.Keys(registry)) }

// Wrap puts a command into an envelope without a request id and a time.
func Wrap(c Command) (Envelope, error) {
	body, err := json.Marshal(c)
	if err != nil {
		return Envelope{}, fmt.Errorf("encode %s: %w", c.Kind(), err)
	}
	_, ignore := c.(ignorable)
	return Envelope{V: RequiredProtocol(c), Type: c.Kind(), Ignore: ignore, Body: body}, nil
}

var errUnknownCommand = errors.New("unknown command")

// Command decodes the command in the envelope. A newer version of a known command counts as unknown, because it may
// mean something else.
func (env Envelope) Command() (Command, error) {
	r, known := registry[env.Type]
	if !known || env.V > Protocol {
		return nil, fmt.Errorf("%w %.64q (version %d)", errUnknownCommand, env.Type, env.V)
	}
	c := reflect.New(r.commandType)
	if err := json.Unmarshal(env.Body, c.Interface()); err != nil {
		return nil, err
	}
	return c.Elem().Interface().(Command), nil
}

// Encode returns the Raft log entry for a command. The request id makes it safe to propose the entry again, and at is
// the proposer's time.
func Encode(c Command, id string, at time.Time) ([]byte, error) {
	env, err := Wrap(c)
	if err != nil {
		return nil, err
	}
	env.ID, env.At = id, at.UTC().Truncate(time.Millisecond)
	return json.Marshal(env)
}

// Decode returns the command in a Raft log entry.
func Decode(data []byte) (Command, error) {
	var env Envelope
	if err := json.Unmarshal(data, &env); err != nil {
		return nil, err
	}
	return env.Command()
}
