package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view/viewtest"
	"matriarch/transport"
	"matriarch/transport/pki"
)

func TestUserAdd(t *testing.T) {
	f := newFake()
	got := invoke(t, f, "", "user", "add", "anna", "--role", "operator", "--for", "90d", "--output", "json")
	var made userMade
	if err := json.Unmarshal([]byte(got.out), &made); err != nil {
		t.Fatal(err, got)
	}
	token, err := pki.ParseToken(made.Token)
	if err != nil {
		t.Fatal(err)
	}
	put := f.got[0].(fsm.UserPut).User
	if !pki.SecretMatches(token.Secret, put.Token.Hash) || put.Token.ID != token.ID || put.Role != fsm.Operator || !put.Expires.Equal(viewtest.Now.Add(90*24*time.Hour)) || !put.Token.Expires.Equal(viewtest.Now.Add(time.Hour)) {
		t.Errorf("%+v with token %+v", put, put.Token)
	}
	if made.Login != "matriarch login 10.0.0.1:7400 --token "+made.Token {
		t.Errorf("login line %q", made.Login)
	}
	for _, bad := range [][]string{{"anna"}, {"anna", "--role", "root"}, {"anna", "--role", "admin", "--for", "3"}, {"anna", "--role", "admin", "--for", "d"}, {"anna", "--role", "admin", "--for", "-1d"}} {
		f := newFake()
		if got := invoke(t, f, "", append([]string{"user", "add"}, bad...)...); got.code != 2 || len(f.got) != 0 {
			t.Errorf("%q: %+v", bad, got)
		}
	}
}

// TestUserAddAgain: a new key, as after the loss of a laptop, does not change how long the access lasts.
func TestUserAddAgain(t *testing.T) {
	soon, past := viewtest.Now.Add(time.Hour), viewtest.Now.Add(-time.Hour)
	for _, tc := range []struct {
		name  string
		until time.Time
		args  []string
		want  time.Time
		code  int
	}{
		{"as before", soon, nil, soon, 0},
		{"longer", soon, []string{"--for", "2h"}, viewtest.Now.Add(2 * time.Hour), 0},
		{"for ever", soon, []string{"--for", "never"}, time.Time{}, 0},
		{"as before: for ever", time.Time{}, nil, time.Time{}, 0},
		{"it has ended", past, nil, time.Time{}, 2},
	} {
		f := newFake()
		f.st.State.Users = map[string]fsm.User{"anna": {Name: "anna", Role: fsm.Operator, Expires: tc.until}}
		got := invoke(t, f, "", append([]string{"user", "add", "anna", "--role", "operator"}, tc.args...)...)
		if got.code != tc.code || (len(f.got) == 1) != (tc.code == 0) {
			t.Errorf("%s: %+v", tc.name, got)
		} else if tc.code == 0 && !f.got[0].(fsm.UserPut).User.Expires.Equal(tc.want) {
			t.Errorf("%s: until %s, want %s", tc.name, f.got[0].(fsm.UserPut).User.Expires, tc.want)
		}
	}
}

func TestUserRemove(t *testing.T) {
	for _, tc := range []struct {
		typed string
		args  []string
		done  bool
	}{{"no\n", nil, false}, {"yes\n", nil, true}, {"", []string{"--yes"}, true}} {
		f := newFake()
		got := invoke(t, f, tc.typed, append([]string{"user", "remove", "anna"}, tc.args...)...)
		if (got.code == 0) != tc.done || (len(f.got) == 1) != tc.done {
			t.Errorf("typed %q, %v: %+v", tc.typed, tc.args, got)
		}
	}
}

// TestContexts: a verb goes to the node's own cluster unless a context is named, and the file of a context is for its owner alone.
func TestContexts(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("XDG_CONFIG_HOME", "")
	_, key, err := transport.NewUserKey()
	if err != nil {
		t.Fatal(err)
	}
	a := access{Name: "prod", ClusterID: "c", User: "anna", Nodes: []string{"10.0.0.1:7400"}, Key: string(key)}
	f, err := a.pending()
	if err == nil {
		err = a.write(f)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"context", "use", "prod"}, 0, "context prod is in use"},
		{[]string{"context", "use", "test"}, 1, `there is no context "test"`},
		{[]string{"context", "use", "../prod"}, 1, "there is no context"},
		{[]string{"context", "list"}, 0, "anna"},
		{[]string{"list"}, 0, "coord-1"}, // the node's own
		{[]string{"--context", "prod", "list"}, 0, "asked as anna"},
		{[]string{"--context", "prod", "remove", "coord-2"}, 1, "Context prod: "},
		{[]string{"--context", "test", "list"}, 1, "there is no context"},
		{[]string{"--context", "prod", "leave"}, 2, "is about the host that it runs on"},
		{[]string{"--context", "prod", "explain"}, 2, "say which node"},
	} {
		if got := invoke(t, newFake(), "no\n", tt.args...); got.code != tt.code || !strings.Contains(got.out+got.err, tt.want) {
			t.Errorf("%q: %+v", tt.args, got)
		}
	}
	if text, err := useFirst("test"); err != nil || inUse() != "prod" || !strings.Contains(text, "prod stays in use") {
		t.Errorf("a second cluster: %q %v, in use %q", text, err, inUse())
	}
	file := filepath.Join(home, ".config", "matriarch", "prod.json")
	if err := os.Chmod(file, 0o640); err != nil {
		t.Fatal(err)
	}
	if got := invoke(t, newFake(), "", "--context", "prod", "list"); got.code != 1 || !strings.Contains(got.err, "chmod 600") {
		t.Errorf("%+v", got)
	}
	if err := os.Chmod(file, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := invoke(t, newFake(), "", "--context", "prod", "list"); got.code != 1 || !strings.Contains(got.err, "log in again") {
		t.Errorf("%+v", got)
	}
	if got := invoke(t, newFake(), "", "context", "remove", "../prod"); got.code != 1 || !strings.Contains(got.err, "there is no context") {
		t.Errorf("%+v", got)
	}
	if got := invoke(t, newFake(), "", "context", "remove", "prod"); got.code != 0 || inUse() != "" {
		t.Errorf("%+v, in use %q", got, inUse())
	}
	if _, err := useFirst("test"); err != nil || inUse() != "test" {
		t.Errorf("the first cluster: %v, in use %q", err, inUse())
	}
}
