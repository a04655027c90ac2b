package authz

import (
	"encoding/json"
	"maps"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// Hidden is the text that is shown in place of a value that the caller may not see.
const Hidden = "hidden"

// RedactAnswer returns the JSON answer of the named RPC without the data that the caller may not see. The RPC must have
// been declared with rpc.Declare.
func RedactAnswer(caller rpc.Caller, call string, answer json.RawMessage) (json.RawMessage, error) {
	if m := rpc.Lookup(call); m.Redact != nil && m.Unredacted&caller == 0 {
		return m.Redact(answer)
	}
	return answer, nil
}

// RedactStatus returns a copy of a status in which possibly secret PostgreSQL parameters and pg_hba.conf options are
// hidden. Viewers and arbiters get this copy. st.State is not modified.
func RedactStatus(st view.Status) view.Status {
	if st.State == nil {
		return st
	}
	state := *st.State
	state.Cluster.Declaration.Digest = "" // The digest would confirm a guess of a hidden value.
	params := &state.Cluster.Parameters
	params.Scopes, params.Changes = maps.Clone(params.Scopes), slices.Clone(params.Changes)
	for scope, p := range params.Scopes {
		params.Scopes[scope] = RedactParameters(p)
	}
	for i, change := range params.Changes {
		params.Changes[i].Previous = RedactParameters(change.Previous)
	}
	st.State = &state
	return st
}

// RedactParameters returns a copy of p without the values that a viewer may not see, and without the options of its
// pg_hba.conf lines.
func RedactParameters(p fsm.Parameters) fsm.Parameters {
	p.Values = redactValues(p.Values)
	p.OnTrial = redactValues(p.OnTrial)
	p.HBA = slices.Clone(p.HBA)
	for i, line := range p.HBA {
		p.HBA[i] = RedactHBALine(line)
	}
	return p
}

func redactValues(values map[string]string) map[string]string {
	values = maps.Clone(values)
	for name := range values {
		if !IsParameterVisible(name) {
			values[name] = Hidden
		}
	}
	return values
}

// RedactHBALine cuts a line of pg_hba.conf off after the authentication method. Options and comments may hold secrets.
func RedactHBALine(text string) string {
	line := fsm.ParseAuthLine(text)
	if visible := line.WithoutOptions(); visible != line.String() {
		return visible + " (" + Hidden + ")"
	}
	return line.String()
}
