package admin

import (
	"encoding/json"
	"reflect"
	"time"

	"matriarch/fsm"
	"matriarch/transport"
)

// SetAuthor rewrites the body of a call so that it names the authenticated user, whatever author the client has sent.
func SetAuthor(user, call string, body json.RawMessage) (json.RawMessage, error) {
	if call == Page.Name {
		return json.Marshal(PageRequest{By: user, User: true})
	}
	if call != Submit.Name {
		return body, nil
	}
	cmd, err := fsm.Decode(body)
	if err != nil {
		return nil, &transport.Error{Code: transport.CodeBadRequest, Message: "decode request: " + err.Error()}
	}
	if drop, ok := cmd.(fsm.OperationDrop); ok {
		drop.Reason = "cancelled by " + user
		cmd = drop
	}
	settable := reflect.New(reflect.TypeOf(cmd)).Elem()
	settable.Set(reflect.ValueOf(cmd))
	setByFields(settable, user)
	return fsm.Encode(settable.Interface().(fsm.Command), "", time.Time{})
}

// setByFields sets every string field named By in v and in the structs that v contains or points to.
func setByFields(v reflect.Value, user string) {
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			setByFields(v.Elem(), user)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			f := v.Type().Field(i)
			switch {
			case !f.IsExported():
			case f.Name == "By" && f.Type.Kind() == reflect.String:
				v.Field(i).SetString(user)
			default:
				setByFields(v.Field(i), user)
			}
		}
	}
}
