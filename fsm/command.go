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
	// V is the lowest protocol version that can apply the command.
	V    int    `json:"v"`
	Type string `json:"type"`
	ID   string `json:"id,omitempty"` // ID is the request id. A Tick has none.
	// Ignore lets a node skip the command if the node does not know its type.
	Ignore bool            `json:"ignore,omitempty"`
	At     time.Time       `json:"at,omitzero"` // At is the proposer's wall-clock time.
	Body   json.RawMessage `json:"body"`
	// Format is the Format of the Raft log. Only a Bootstrap has it, because that command begins the log.
	Format int `json:"format,omitempty"`
}

// Command is a change of the replicated state. Each Raft log entry carries one command.
type Command interface {
	// Kind returns the command's type name in the Raft log.
	Kind() string
	// apply validates the command and changes the state. The changes are discarded unless the result is OK.
	apply(e transition) Result
}

// textPolicy says what happens to a command with a string that is too long or has a control character.
type textPolicy int

const (
	// sanitizeText repairs invalid strings. It is for commands that report an event: a lease must be released, and a
	// backup must end, whatever error message the command carries.
	sanitizeText textPolicy = iota
	// refuseBadText refuses the command. It is for commands that name or configure something, because a repaired name
	// would refer to something else.
	refuseBadText
	// keepText leaves the strings unchanged. It is for commands that remove an item: a forged snapshot can contain an
	// item with any key, and that item must be removable. The command's key is stored only in a refusal or in the
	// history, which are both sanitized. ConfigChange also uses keepText, because it applies each part's own policy.
	keepText
)

// registration is the Go type and the text policy of one kind of command.
type registration struct {
	commandType reflect.Type
	text        textPolicy
}

// registry maps the kind of each command that this binary knows to its registration.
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
		return Envelope{}, fmt.Errorf("could not encode command %s: %w", c.Kind(), err)
	}
	_, ignore := c.(ignorable)
	return Envelope{V: RequiredProtocol(c), Type: c.Kind(), Ignore: ignore, Body: body}, nil
}

var errUnknownCommand = errors.New("unknown command")

// Command decodes the command in the envelope. It returns an error if the command's type is unknown. It also returns an
// error if the command has a newer protocol version than this binary, because the meaning of the command may have
// changed in that version.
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

// Encode returns the Raft log entry for a command. The argument id is the request id, which makes it safe to propose
// the entry again. The argument at is the proposer's wall-clock time.
func Encode(c Command, id string, at time.Time) ([]byte, error) {
	env, err := Wrap(c)
	if err != nil {
		return nil, err
	}
	env.ID, env.At = id, at.UTC().Truncate(time.Millisecond)
	if _, isFirst := c.(Bootstrap); isFirst {
		env.Format = Format
	}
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
