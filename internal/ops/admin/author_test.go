package admin

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

func TestSetAuthorReplacesForgedNames(t *testing.T) {
	const forged = "root@db1"
	for _, r := range []fsm.Command{
		fsm.OperationPut{Operation: fsm.Operation{By: fsm.UserAuthor(forged)}},
		fsm.OperationDrop{Reason: fsm.ReasonCancelled.With(fsm.UserAuthor(forged))},
		fsm.RestoreMove{Failed: fsm.ReasonRestoreAborted.With(fsm.UserAuthor(forged))},
		fsm.GroupSet{By: fsm.UserAuthor(forged)},
		fsm.ParametersPut{By: fsm.UserAuthor(forged)},
		fsm.UserPut{By: fsm.UserAuthor(forged)},
		fsm.UserDrop{By: fsm.UserAuthor(forged)},
	} {
		body, err := fsm.Encode(r, "", time.Time{})
		require.NoError(t, err)
		got, err := rpc.Lookup(Submit.Name).SetAuthor("anna", body)
		require.NoError(t, err)
		require.NotContains(t, string(got), forged, got)
		require.Contains(t, string(got), "anna")
	}
}

// forgeAuthors fills v so that it has a forged author in every place that can hold one, and returns their number.
func forgeAuthors(t *testing.T, v reflect.Value) (count int) {
	t.Helper()
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return forgeAuthors(t, v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fallthrough
	case reflect.Array:
		count = forgeAuthors(t, v.Index(0))
	case reflect.Map:
		value := reflect.New(v.Type().Elem()).Elem()
		count = forgeAuthors(t, value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.Zero(v.Type().Key()), value)
	case reflect.Struct:
		if by, ok := reflect.TypeAssert[*fsm.Author](v.Addr()); ok {
			*by = fsm.Author{Kind: "forged", Name: "forged", Host: "forged", Comment: "forged"}
			return 1
		}
		for f, value := range v.Fields() {
			if f.Name == "By" && f.Type != reflect.TypeFor[fsm.Author]() {
				t.Errorf("%s.By is not an fsm.Author, so a client can forge it", v.Type())
			}
			if f.IsExported() && f.Type != reflect.TypeFor[fsm.Reason]() { // A Reason is recursive.
				count += forgeAuthors(t, value)
			}
		}
	}
	if count == 0 {
		v.SetZero()
	}
	return count
}

func TestNoCommandKeepsForgedAuthor(t *testing.T) {
	total := 0
	for _, kind := range fsm.CommandKinds() {
		empty, err := fsm.Envelope{Type: kind, Body: []byte("{}")}.Command()
		require.NoError(t, err)
		c := reflect.New(reflect.TypeOf(empty)).Elem()
		count := forgeAuthors(t, c)
		total += count
		body, err := fsm.Encode(c.Interface().(fsm.Command), "", time.Time{})
		require.NoError(t, err)
		got, err := rpc.Lookup(Submit.Name).SetAuthor("anna", body)
		require.NoError(t, err, kind)
		require.NotContains(t, string(got), "forged", "%s: %+v", kind, got)
		require.GreaterOrEqual(t, strings.Count(string(got), `{"kind":"user","name":"anna"}`), count, kind)
	}
	if total == 0 {
		t.Error("no command has an author")
	}
}

// TestSetAuthorRebuildsEnvelope checks that a user controls only the type and the body of a command, and no other field
// of its envelope. The executing node must receive the same command that the permission check has seen, without
// ambiguous JSON keys.
func TestSetAuthorRebuildsEnvelope(t *testing.T) {
	body := []byte(`{"type":"user_put","TYPE":"group_set","id":"forged","ignore":true,"at":"2001-01-01T00:00:00Z",
		"body":{"retired":true},"Body":{"group":1,"by":{"kind":"user"},"BY":{"name":"root"}}}`)
	m := rpc.Lookup(Submit.Name)
	checked, err := m.Command(body)
	if want := (fsm.GroupSet{Group: 1, By: fsm.UserAuthor("root")}); err != nil || !reflect.DeepEqual(checked, want) {
		t.Fatalf("the check sees %+v, %v; want %+v", checked, err, want)
	}
	want, _ := fsm.Encode(fsm.GroupSet{Group: 1, By: fsm.UserAuthor("anna")}, "", time.Time{})
	if got, err := m.SetAuthor("anna", body); err != nil || string(got) != string(want) {
		t.Errorf("the node receives %s, %v; want %s", got, err, want)
	}
}
