package fsm

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/require"
)

// visitStrings calls visit for each string in a decoded JSON document, including the keys of objects.
func visitStrings(doc any, visit func(string)) {
	switch doc := doc.(type) {
	case string:
		visit(doc)
	case []any:
		for _, element := range doc {
			visitStrings(element, visit)
		}
	case map[string]any:
		for key, value := range doc {
			visit(key)
			visitStrings(value, visit)
		}
	}
}

// variants returns a copy of the command for each of its strings, in which that string ends with the suffix.
func variants(t *testing.T, c Command, suffix string) (out []Command) {
	for target := 0; ; target++ {
		body, err := json.Marshal(c)
		must(t, err)
		clone := reflect.New(reflect.TypeOf(c))
		must(t, json.Unmarshal(body, clone.Interface()))
		remaining := target
		appendToString(clone.Elem(), suffix, &remaining)
		if remaining >= 0 {
			return out
		}
		out = append(out, clone.Elem().Interface().(Command))
	}
}

func appendToString(v reflect.Value, suffix string, remaining *int) {
	switch v.Kind() {
	case reflect.String:
		*remaining--
		if *remaining == -1 {
			v.SetString(v.String() + suffix)
		}
	case reflect.Pointer:
		if !v.IsNil() {
			appendToString(v.Elem(), suffix, remaining)
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			appendToString(v.Index(i), suffix, remaining)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				appendToString(v.Field(i), suffix, remaining)
			}
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			newKey, value := reflect.New(key.Type()).Elem(), reflect.New(v.Type().Elem()).Elem()
			newKey.Set(key)
			value.Set(v.MapIndex(key))
			appendToString(newKey, suffix, remaining)
			appendToString(value, suffix, remaining)
			v.SetMapIndex(key, reflect.Value{})
			v.SetMapIndex(newKey, value)
		}
	}
}

// TestNoCommandStoresHostileText puts hostile text into each string of each command, in states that accept the command.
func TestNoCommandStoresHostileText(t *testing.T) {
	if testing.Short() {
		t.Skip("has too many cases for -short")
	}
	open, _ := applyAll(t, NewState(), withSyncSet...)
	open, _ = applyAll(t, open,
		SettingsPut{Settings: with(goldenSettings(), func(s *Settings) { s.Backups.Tool = PgBackRest })})
	backingUp, _ := applyAll(t, open, BackupBegin{ID: "k"})
	hostile := map[string]string{
		"a line":   "\nforged",
		"controls": "\x1b[2J\r\x00\x7f\u009b\u2028\u202e",
		"70 kB":    strings.Repeat("ü", 35_000),
	}
	replayed := NewState()
	for _, c := range everyCommand() {
		for name, suffix := range hostile {
			for _, variant := range variants(t, c, suffix) {
				data, err := Encode(variant, "id", testTime)
				must(t, err)
				for _, s := range []*State{replayed, open, backingUp} {
					if next, _ := Apply(s, s.Index+1, data); hasHostileText(t, next) {
						t.Errorf("%s in %.150s", name, data)
					}
				}
			}
		}
		data, err := Encode(c, "", testTime)
		must(t, err)
		replayed, _ = Apply(replayed, replayed.Index+1, data)
	}
}

func hasHostileText(t *testing.T, s *State) (found bool) {
	var doc any
	data, err := json.Marshal(s)
	must(t, err)
	must(t, json.Unmarshal(data, &doc))
	visitStrings(doc, func(text string) {
		unprintable := strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) })
		found = found || unprintable || len(text) > 16<<10
	})
	return found
}

func TestHostileNamesAreRefused(t *testing.T) {
	s, _ := applyAll(t, NewState(), withSyncSet...)
	slot := func(database, plugin string) Command {
		return SlotPut{Slot: Slot{Name: "x", Type: Logical, Database: database, Plugin: plugin}}
	}
	manyTags := node("b", 0)
	manyTags.Tags.User = map[string]string{}
	for i := range 10_000 {
		manyTags.Tags.User[fmt.Sprint("tag", i)] = "v"
	}
	workMem := Parameters{Values: map[string]string{"work_mem": "1MB"}}
	for _, c := range []struct {
		command Command
		reason  string
	}{
		{slot("app\nforged", "pgoutput"), "control character"},
		{slot(strings.Repeat("d", 64), "pgoutput"), "63 bytes"},
		{slot("app", "/tmp/canary.so"), "plugin"},
		{slot("app", "../canary"), "plugin"},
		{slot("app", "$libdir/canary"), "plugin"},
		{slot("app", "canary.so"), "plugin"},
		{OperationPut{Operation: Operation{ID: "o\x1b[2J", Kind: Switchover}}, "control character"},
		{OperationPut{Operation: Operation{ID: strings.Repeat("o", 2000), Kind: Switchover}}, "2000 bytes"},
		{NodePut{Node: manyTags}, "64 kB"},
		{ParametersPut{Scope: "group/00", Parameters: workMem}, "does not exist"},
		{ParametersPut{Scope: "group/+0", Parameters: workMem}, "does not exist"},
	} {
		if _, res := applyAll(t, s, c.command); res.OK || !strings.Contains(res.Reason, c.reason) {
			t.Errorf("%.100v: %+v, want a refusal with %q", fmt.Sprint(c.command), res, c.reason)
		}
	}

	data, err := Encode(TokenDrop{"t"}, strings.Repeat("i", 100_000), testTime)
	must(t, err)
	if next, res := Apply(s, s.Index+1, data); res.OK || len(next.Requests) != len(s.Requests) {
		t.Error("a request id of 100 kB was stored")
	}
}

func TestOrdinaryTextIsKept(t *testing.T) {
	s, _ := applyAll(t, NewState(), withSyncSet...)
	config := Parameters{
		Values: map[string]string{"search_path": strings.Repeat("s,", 5000) + "s"},
		HBA:    []string{"host\tall\tall\t10.0.0.0/8\tscram-sha-256"},
	}
	warnings := Conditions{ConfigOutdated.With(errors.New("one")), ConfigOutdated.With(errors.New("two"))}
	s, res := applyAll(t, s,
		SlotPut{Slot: Slot{Name: "x", Type: Logical, Database: "Größe 数据", Plugin: "wal2json"}},
		ParametersPut{Scope: GroupScope(0), Parameters: config},
		Tick{map[NodeID]Report{"b": {Conditions: warnings}}},
		Release{Epoch: ep(1), Reason: Quote("first\nsecond " + strings.Repeat("x", 100_000) + " remedy")},
	)
	require.True(t, res.OK, res)
	require.True(t, s.Cluster.Parameters.Scopes[GroupScope(0)].Equal(config))
	require.True(t, slices.Equal(s.Nodes["b"].Report.Conditions, warnings))
	text := s.History[0][len(s.History[0])-1].Reason.Value
	require.Contains(t, text, "first; second")
	require.True(t, strings.HasSuffix(text, " remedy"), text)
	require.LessOrEqual(t, len(text), 4096)
}

func encodedSize(t *testing.T, v any) int {
	data, err := json.Marshal(v)
	must(t, err)
	return len(data)
}

func TestRememberedRefusalsAreShort(t *testing.T) {
	s, _ := applyAll(t, NewState(), withSyncSet...)
	for _, filler := range []string{"<", "&", `"`, "x", "数"} {
		data, err := Encode(TokenDrop{strings.Repeat(filler, 600)}, "id", testTime)
		must(t, err)
		next, first := Apply(s, s.Index+1, data)
		_, repeated := Apply(next, next.Index+1, data)
		if want := "join token " + strings.Repeat(filler, 600) + " does not exist"; first.Reason != want {
			t.Errorf("%s: the first answer is %q", filler, first.Reason)
		}
		if size := encodedSize(t, repeated.Reason); size > 520 ||
			!strings.HasSuffix(repeated.Reason, "does not exist") {
			t.Errorf("%s: the remembered reason has %d bytes: %.40q", filler, size, repeated.Reason)
		}
	}

	s, _ = applyAll(t, s, RecordRequest{Subject: strings.Repeat("<", 4000)})
	if size := encodedSize(t, s.History[0][len(s.History[0])-1].Subject); size > 4100 {
		t.Errorf("a line of the history has %d bytes", size)
	}
	long := strings.Repeat("<\x1b", 4000)
	s, _ = applyAll(t, s, RecordRequest{By: Author{AuthorKind(long), long, long, long}})
	by := s.History[0][len(s.History[0])-1].By
	size := encodedSize(t, by)
	require.NotEmpty(t, by.Name)
	require.LessOrEqual(t, size, 4200)
	require.NotContains(t, by.Comment, "\x1b")
}

func TestCredentialsHavePlainIdentifiers(t *testing.T) {
	s, _ := applyAll(t, NewState(), withSyncSet...)
	s, _ = applyAll(t, s, UserPut{User: User{Name: "anna", Role: Viewer, Token: &Token{ID: "login"}}})
	for _, bad := range []string{"<", strings.Repeat("a", 200)} {
		for _, c := range []Command{
			TokenPut{Token{ID: bad}},
			TokenPut{Token{ID: "u", Hash: bad}},
			UserPut{User: User{Name: "ben", Role: Viewer, Token: &Token{ID: bad}}},
			UserLogin{Token: "login", Key: bad},
		} {
			if _, res := applyAll(t, s, c); res.OK {
				t.Errorf("%.60s was accepted", fmt.Sprint(c))
			}
		}
	}
}

func TestCollectionsAreLimited(t *testing.T) {
	for kind, put := range map[string]func(name string) Command{
		"join tokens": func(name string) Command { return TokenPut{Token{ID: name}} },
		"users": func(name string) Command {
			return UserPut{User: User{Name: name, Role: Viewer, Token: &Token{ID: name}}}
		},
	} {
		s, res := applyAll(t, NewState(), withSyncSet...)
		for i := 0; res.OK && i <= 1000; i++ {
			s, res = applyAll(t, s, put(fmt.Sprint("n", i)))
		}
		if res.OK || !strings.Contains(res.Reason, "1000 "+kind) {
			t.Errorf("%s: %+v", kind, res)
		}
		if _, res := applyAll(t, s, put("n0")); !res.OK {
			t.Errorf("one of the existing %s cannot be changed: %s", kind, res.Reason)
		}
	}
}

// A snapshot from a malicious leader can contain keys that no command would admit.
func TestForgedKeysCanBeRemoved(t *testing.T) {
	for _, key := range []string{"a\nb", "\x1b[2J", "\u202e", strings.Repeat("k", 5000)} {
		s, _ := applyAll(t, NewState(), withSyncSet...)
		s.Tokens[key], s.Users = Token{ID: key}, map[string]User{key: {Name: key}}
		s.Nodes[NodeID(key)] = Node{ID: NodeID(key), Group: NoGroup}
		g := s.Groups[0]
		g.Slots, g.Scheduled = []Slot{{Name: key, Type: Physical}}, &Operation{ID: key, Kind: Switchover}
		s.Groups[0] = g
		for _, c := range []Command{
			TokenDrop{key},
			UserDrop{Name: key},
			NodeRemove{Node: NodeID(key)},
			SlotDrop{Name: key},
			OperationDrop{ID: key},
		} {
			if _, res := applyAll(t, s, c); !res.OK {
				t.Errorf("%s of %.10q: %.80s", c.Kind(), key, res.Reason)
			}
		}
	}
}

func TestSanitizedReportCanBeEncoded(t *testing.T) {
	const hostile = `"2027-01-01T00:00:00+24:00"`
	var r Report
	err := json.Unmarshal([]byte(`{"at":`+hostile+`,"stored":{"last_commit":`+hostile+`}}`), &r)
	_, encodeErr := json.Marshal(r.Sanitized())
	require.NoError(t, err)
	require.NoError(t, encodeErr)
}
