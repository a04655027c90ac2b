package admin

import (
	"reflect"

	"matriarch/fsm"
)

// setCommandAuthor returns the Raft command with the authenticated user as its author, overwriting any author that the
// client has sent.
func setCommandAuthor(user string, env fsm.Envelope) (fsm.Envelope, error) {
	cmd, err := decodeCommand(env)
	if err != nil {
		return env, err
	}
	by := fsm.UserAuthor(user)
	switch c := cmd.(type) {
	case fsm.OperationDrop:
		c.Reason = fsm.ReasonCancelled.With(by)
		cmd = c
	case fsm.RestoreMove:
		if !c.Failed.IsZero() {
			c.Failed = fsm.ReasonRestoreAborted.With(by)
		}
		cmd = c
	}
	settable := reflect.New(reflect.TypeOf(cmd)).Elem()
	settable.Set(reflect.ValueOf(cmd))
	replaceAuthors(settable, by)
	return fsm.Wrap(settable.Interface().(fsm.Command))
}

// replaceAuthors sets every fsm.Author field within v, at any depth, to the given author. Nothing else prevents a
// client from submitting a command under another user's name. TestNoCommandKeepsForgedAuthor therefore checks that
// replaceAuthors reaches the author fields of all commands.
func replaceAuthors(v reflect.Value, by fsm.Author) {
	switch v.Kind() {
	case reflect.Pointer:
		replaceAuthors(v.Elem(), by) // A nil pointer gives the invalid kind.
	case reflect.Slice:
		for i := range v.Len() {
			replaceAuthors(v.Index(i), by)
		}
	case reflect.Struct:
		if v.Type() == reflect.TypeOf(by) {
			v.Set(reflect.ValueOf(by))
			return
		}
		for f, value := range v.Fields() {
			if f.IsExported() {
				replaceAuthors(value, by)
			}
		}
	}
}
