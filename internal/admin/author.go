package admin

import (
	"encoding/json"
	"reflect"

	"matriarch/transport"
)

// SetAuthor rewrites the body of a call so that it names the authenticated user, whatever author the client has sent.
func SetAuthor(user, call string, body json.RawMessage) (json.RawMessage, error) {
	if call == CallPage {
		return json.Marshal(PageRequest{By: user, User: true})
	}
	if call != CallAdmin {
		return body, nil
	}
	var r Request
	if err := json.Unmarshal(body, &r); err != nil {
		return nil, &transport.Error{Code: transport.CodeBadRequest, Message: "decode request: " + err.Error()}
	}
	setByFields(reflect.ValueOf(&r), user)
	if r.OperationDrop != nil {
		r.OperationDrop.Reason = "cancelled by " + user
	}
	return json.Marshal(r)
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
