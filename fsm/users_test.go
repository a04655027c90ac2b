package fsm

import (
	"strings"
	"testing"
	"time"
)

func TestUsers(t *testing.T) {
	invited := func(name string, r Role, token string) UserPut {
		return UserPut{User: User{Name: name, Role: r, Token: &Token{ID: token, Hash: "h"}}, By: UserAuthor("me")}
	}
	s, _ := applyAll(t, NewState(),
		seq(opened, invited("ann", Operator, "t1"), UserLogin{"t1", "key-a"}, invited("bob", Viewer, "t2"))...)
	for name, tt := range map[string]struct {
		c       Command
		refusal string // empty if the command is accepted
	}{
		"reused token":       {UserLogin{"t1", "key-b"}, "already used or was revoked"},
		"another user's key": {UserLogin{"t2", "key-a"}, "belongs to user ann"},
		"a node's account":   {invited("root@h1", Admin, "t3"), "invalid user name"},
		"no role":            {invited("eve", "", "t3"), "use viewer, operator or admin"},
		"role of an unknown user": {
			UserPut{User: User{Name: "eve", Role: Admin}, By: UserAuthor("me")}, "does not exist",
		},
		"removal of an unknown user": {UserDrop{"eve", UserAuthor("me")}, "does not exist"},
		"self-removal":               {UserDrop{"ann", UserAuthor("ann")}, "cannot remove themselves"},
		"another role":               {UserPut{User: User{Name: "ann", Role: Admin}, By: UserAuthor("me")}, ""},
		"new login token":            {invited("ann", Operator, "t3"), ""},
	} {
		next, res := applyAll(t, s, tt.c)
		if res.OK != (tt.refusal == "") || !strings.Contains(res.Reason, tt.refusal) {
			t.Errorf("%s: %+v", name, res)
		}
		if u, known := next.UserOf("key-a"); !known || u.Name != "ann" {
			t.Errorf("%s: ann has lost the key: %+v", name, next.Users)
		}
	}
	if next, _ := applyAll(t, s, invited("ann", Operator, "t3"), UserLogin{"t3", "key-c"}); len(next.Users) != 2 {
		t.Errorf("%+v", next.Users)
	} else if _, old := next.UserOf("key-a"); old {
		t.Error("the replaced key is still accepted")
	}
	if next, _ := applyAll(t, s, UserDrop{"ann", UserAuthor("me")}); len(next.Users) != 1 || len(s.Users) != 2 {
		t.Errorf("%+v, and before %+v", next.Users, s.Users)
	}
	if u, found := s.UserOf(""); found {
		t.Errorf("the empty key matches user %s", u.Name)
	}
}

func mustEncode(t *testing.T, c Command, at time.Time) []byte {
	t.Helper()
	b, err := Encode(c, "", at)
	must(t, err)
	return b
}

func TestRoles(t *testing.T) {
	for i, r := range Roles() {
		for j, other := range Roles() {
			if r.Covers(other) != (i >= j) {
				t.Errorf("%s covers %s: %v", r, other, r.Covers(other))
			}
		}
		if r.Covers("") || Role("").Covers(r) {
			t.Errorf("%s and the empty role cover each other", r)
		}
	}
}

func TestLoginWithSharedTokenIsDeterministic(t *testing.T) {
	add := func(name string) Command {
		return UserPut{User: User{Name: name, Role: Viewer, Token: &Token{ID: "u"}}}
	}
	s, _ := applyAll(t, NewState(), boot, add("bob"), add("anna"), add("carl"))
	for range 20 {
		if next, _ := applyAll(t, s, UserLogin{Token: "u", Key: "k"}); next.Users["anna"].Key != "k" {
			t.Fatalf("users %+v", next.Users)
		}
	}
}
