package admin

import (
	"reflect"

	"matriarch/fsm"
)

// setCommandAuthor names the user as the author of a command, whatever author the client has sent.
func setCommandAuthor(user string, env fsm.Envelope) (fsm.Envelope, error) {
	cmd, err := decodeCommand(env)
	if err != nil {
		return env, err
	}
	if drop, ok := cmd.(fsm.OperationDrop); ok {
		drop.Reason = "cancelled by " + user
		cmd = drop
	}
	settable := reflect.New(reflect.TypeOf(cmd)).Elem()
	settable.Set(reflect.ValueOf(cmd))
	setByFields(settable, user)
	return fsm.Wrap(settable.Interface().(fsm.Command))
}

// setByFields sets every string field named By in v and in the structs that v contains or points to.
func setByFields(v reflect.Value, user string) {
	switch v.Kind() {
	case reflect.Pointer:
		setByFields(v.Elem(), user) // A nil pointer gives the invalid kind.
	case reflect.Struct:
		for f, value := range v.Fields() {
			switch {
			case !f.IsExported():
			case f.Name == "By" && f.Type.Kind() == reflect.String:
				value.SetString(user)
			default:
				setByFields(value, user)
			}
		}
	}
}
