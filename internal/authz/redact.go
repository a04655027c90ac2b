package authz

import (
	"encoding/json"
	"maps"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
	"matriarch/pgmanager"
)

// Hidden replaces a value that the reader may not see.
const Hidden = "hidden"

// RedactAnswer removes from the answer to a call what a user with the given role may not see.
func RedactAnswer(role fsm.Role, call string, answer json.RawMessage) (json.RawMessage, error) {
	switch {
	case call == admin.CallStatus && !role.Covers(fsm.Operator):
		var st view.Status
		if err := json.Unmarshal(answer, &st); err != nil {
			return nil, err
		}
		return json.Marshal(RedactStatus(st))
	case call == admin.CallJudge && !role.Covers(fsm.Admin):
		// A node that has not yet applied an admin's change reports that change too, with values from its own file.
		var changes []pgmanager.Change
		if err := json.Unmarshal(answer, &changes); err != nil {
			return nil, err
		}
		isPrivileged := func(c pgmanager.Change) bool { return !MayOperatorSet(c.Name) }
		return json.Marshal(slices.DeleteFunc(changes, isPrivileged))
	}
	return answer, nil
}

// RedactStatus returns a copy of a status for a viewer or an arbiter. It does not modify the state that st points to.
func RedactStatus(st view.Status) view.Status {
	if st.State == nil {
		return st
	}
	state := *st.State
	tuning := &state.Cluster.Tuning
	tuning.Scopes, tuning.Past = maps.Clone(tuning.Scopes), slices.Clone(tuning.Past)
	for scope, p := range tuning.Scopes {
		tuning.Scopes[scope] = RedactParameters(p)
	}
	for i, change := range tuning.Past {
		tuning.Past[i].Was = RedactParameters(change.Was)
	}
	st.State = &state
	return st
}

// RedactParameters returns a copy of p without the values that a viewer may not see, and without the options of its
// pg_hba.conf lines.
func RedactParameters(p fsm.Parameters) fsm.Parameters {
	p.Values, p.Tried, p.HBA = redactValues(p.Values), redactValues(p.Tried), slices.Clone(p.HBA)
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
