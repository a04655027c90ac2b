package authz

import (
	"encoding/json"
	"fmt"

	"matriarch/fsm"
	"matriarch/internal/util/audit"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

// loggedFields lists the fields of requests and commands that the audit trail quotes. None of them holds a secret.
type loggedFields struct {
	ID, Name, Host, Role, Node, Kind, To, Do, Scope shortText     `json:",omitempty"`
	Group                                           *fsm.GroupID  `json:",omitempty"`
	Base                                            uint64        `json:",omitempty"`
	On                                              *bool         `json:",omitempty"`
	User, Token, Slot, Operation, By                *loggedFields `json:",omitempty"`
}

// maxDetail is the length in bytes beyond which an entry lists no more parts of a kind that it has already listed.
const maxDetail = 1000

// shortText is truncated when it is logged.
type shortText string

func (t shortText) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "%.64s", string(t)), nil }

// formatFields returns the loggedFields of a request or a command as JSON.
func formatFields(request any) string {
	var fields loggedFields
	text, _ := json.Marshal(request)
	_ = json.Unmarshal(text, &fields) // Fields of other types stay empty.
	text, _ = json.Marshal(fields)
	return string(text)
}

// describeCall returns the audit entry of a call. If the call carries a Raft command, the entry describes that command.
func describeCall(s *fsm.State, from transport.Peer, call string, body []byte) audit.Entry {
	e := audit.Entry{User: "node " + s.Name(fsm.NodeID(from.NodeID)), Address: from.Address, Action: call}
	if from.Key != "" {
		u, _ := s.UserOf(from.Key) // A user who has just been removed has no name.
		e.User = u.Name
	}
	if m := rpc.Lookup(call); m == nil {
		e.Action = "unknown"
	} else if m.Command == nil {
		request, _ := m.Decode(body)
		e.Detail = formatFields(request)
	} else if c, err := m.Command(body); err == nil {
		e.Action = c.Kind()
		isListed := map[string]bool{}
		for _, part := range fsm.Parts(c) {
			if len(e.Detail) < maxDetail || !isListed[part.Kind()] {
				isListed[part.Kind()] = true
				e.Detail += part.Kind() + formatFields(part)
			}
		}
	}
	return e
}

// runAudited runs a call that the rule has allowed, and logs it if it is a change. A read that viewers may not make is
// logged once a minute, because commands such as "logs --follow" repeat it.
func runAudited[T any](
	g *Guard, from transport.Peer, call string, body []byte, rule rpc.Rule, run func() (T, error),
) (T, error) {
	m, before := rpc.Lookup(call), g.Env.CommittedState()
	answer, err := run()
	isPrivilegedRead := m.Command == nil && m.AllowsAdmin() && rule.Allowed&rpc.Viewer == 0
	isChange := m.IsChange || from.IsArbiter && m.Command != nil && !m.SkipAudit
	if isChange || m.AllowsAdmin() && rule.Audit != "" || isPrivilegedRead && g.reads.Allow(from.String()+call) {
		entry, hasSucceeded := describeCall(before, from, call, body), err == nil && !m.HasFailed(answer)
		entry.Log(g.Env.Log, hasSucceeded)
		if m.Command != nil {
			c, _ := m.Command(body) // The permission check has decoded the command.
			entry.LogChanges(g.Env.Log, ListChanges(before, c), hasSucceeded)
		}
	}
	return answer, err
}
