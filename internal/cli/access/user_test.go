package access

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/pki"
)

func TestUserAdd(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "user", "add", "anna", "--role", "operator", "--for", "90d", "--output", "json")
	var added addedUser
	require.NoError(t, json.Unmarshal([]byte(got.Out), &added), got)
	token, err := pki.ParseToken(added.Token)
	require.NoError(t, err)
	put := f.Submitted[0].(fsm.UserPut).User
	require.True(t, pki.SecretMatches(token.Secret, put.Token.Hash), "%+v: %+v", put, put.Token)
	require.Equal(t, token.ID, put.Token.ID)
	require.Equal(t, fsm.Operator, put.Role)
	require.True(t, put.Expires.Equal(viewtest.Now.Add(90*24*time.Hour)), put)
	require.True(t, put.Token.Expires.Equal(viewtest.Now.Add(time.Hour)), "%+v: %+v", put, put.Token)
	if added.Login != "matriarch login 10.0.0.1:7400 --token "+added.Token {
		t.Errorf("login line %q", added.Login)
	}
	for _, bad := range [][]string{
		{"anna"},
		{"anna", "--role", "root"},
		{"anna", "--role", "admin", "--for", "3"},
		{"anna", "--role", "admin", "--for", "d"},
		{"anna", "--role", "admin", "--for", "-1d"},
	} {
		f := clitest.NewFake()
		if got := clitest.Invoke(t, f, "", append([]string{"user", "add"}, bad...)...); got.Code != 2 ||
			len(f.Submitted) != 0 {
			t.Errorf("%q: %+v", bad, got)
		}
	}
}

// TestUserAddAgainKeepsExpiry checks that a new key, for example after a lost laptop, does not extend a user's access.
func TestUserAddAgainKeepsExpiry(t *testing.T) {
	soon, past := viewtest.Now.Add(time.Hour), viewtest.Now.Add(-time.Hour)
	for _, tc := range []struct {
		name  string
		until time.Time
		args  []string
		want  time.Time
		code  int
	}{
		{"expiry is kept", soon, nil, soon, 0},
		{"expiry is extended", soon, []string{"--for", "2h"}, viewtest.Now.Add(2 * time.Hour), 0},
		{"expiry is removed", soon, []string{"--for", "never"}, time.Time{}, 0},
		{"no expiry before or after", time.Time{}, nil, time.Time{}, 0},
		{"already expired", past, nil, time.Time{}, 2},
	} {
		f := clitest.NewFake()
		f.Leader.State.Users = map[string]fsm.User{"anna": {Name: "anna", Role: fsm.Operator, Expires: tc.until}}
		got := clitest.Invoke(t, f, "", append([]string{"user", "add", "anna", "--role", "operator"}, tc.args...)...)
		if got.Code != tc.code || (len(f.Submitted) == 1) != (tc.code == 0) {
			t.Errorf("%s: %+v", tc.name, got)
		} else if tc.code == 0 && !f.Submitted[0].(fsm.UserPut).User.Expires.Equal(tc.want) {
			t.Errorf("%s: expires at %s, want %s", tc.name, f.Submitted[0].(fsm.UserPut).User.Expires, tc.want)
		}
	}
}

func TestUserRemove(t *testing.T) {
	for _, tc := range []struct {
		typed string
		args  []string
		done  bool
	}{{"no\n", nil, false}, {"yes\n", nil, true}, {"", []string{"--yes"}, true}} {
		f := clitest.NewFake()
		got := clitest.Invoke(t, f, tc.typed, append([]string{"user", "remove", "anna"}, tc.args...)...)
		if (got.Code == 0) != tc.done || (len(f.Submitted) == 1) != tc.done {
			t.Errorf("typed %q, %v: %+v", tc.typed, tc.args, got)
		}
	}
}
