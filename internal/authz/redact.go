package authz

import (
	"cmp"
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
	if m := rpc.Lookup(call); m.Redact != nil && rpc.AdminLevel&caller == 0 {
		return m.Redact(answer)
	}
	return answer, nil
}

// RedactStatus returns a copy of a status in which possibly secret PostgreSQL parameters and pg_hba.conf options are
// hidden. Viewers, operators and arbiters get this copy. st.State is not modified.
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
	return cmp.Or(line.String(), "#") // A line must not be empty.
}

// ValidationCall is the name of the RPC whose request is a node's next fsm.Parameters.
const ValidationCall = "validate_parameters"

// checkOperatorCall is CheckCall for a remote operator, whose requests derive from a redacted status. It first checks
// the request against that status, so that the result cannot confirm a guess of a hidden value. It then puts the hidden
// values back into the body, and checks the request against the real state.
func checkOperatorCall(r rpc.Request, call string, body *json.RawMessage) (rpc.Rule, error) {
	redacted := r
	redacted.State = RedactStatus(view.Status{State: r.State}).State
	_, err := CheckCall(redacted, call, *body)
	switch {
	case err != nil:
	case call == ValidationCall:
		*body, err = rpc.Rewrite(*body, func(p fsm.Parameters) (fsm.Parameters, error) {
			restoreHidden(p, r.State.ParametersOf(r.To, r.State.RevisionOf(r.To)))
			return p, nil
		})
	case rpc.Lookup(call).Command != nil:
		*body, err = rpc.Rewrite(*body, func(e fsm.Envelope) (_ fsm.Envelope, err error) {
			c, _ := e.Command() // CheckCall has decoded the command.
			for _, part := range fsm.Parts(c) {
				if put, ok := part.(fsm.ParametersPut); ok {
					restoreHidden(put.Parameters, r.State.Cluster.Parameters.Scopes[put.Scope])
				}
			}
			e.Body, err = json.Marshal(c)
			return e, err
		})
	}
	if err != nil {
		return rpc.Rule{}, err
	}
	return CheckCall(r, call, *body)
}

// restoreHidden overwrites the hidden values and the pg_hba.conf lines of p, in place, with those of current.
func restoreHidden(p, current fsm.Parameters) {
	copy(p.HBA, current.HBA)
	for _, values := range []map[string]string{p.Values, p.OnTrial} {
		for name := range values {
			if !IsParameterVisible(name) {
				values[name] = current.Values[name]
			}
		}
	}
}
