package fsm

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestUsers(t *testing.T) {
	invited := func(name string, r Role, token string) UserPut {
		return UserPut{User: User{Name: name, Role: r, Token: &Token{ID: token, Hash: "h"}}, By: UserAuthor("me")}
	}
	s, _ := play(t, NewState(), append(slices.Clip(opened), invited("ann", Operator, "t1"), UserLogin{"t1", "key-a"}, invited("bob", Viewer, "t2"))...)
	for name, tt := range map[string]struct {
		c       Command
		refusal string // empty: done
	}{
		"a token is good once":    {UserLogin{"t1", "key-b"}, "already used or was revoked"},
		"a key belongs to one":    {UserLogin{"t2", "key-a"}, "belongs to user ann"},
		"a node's account":        {invited("root@h1", Admin, "t3"), "invalid user name"},
		"no role":                 {invited("eve", "", "t3"), "use viewer, operator or admin"},
		"another role of nobody":  {UserPut{User: User{Name: "eve", Role: Admin}, By: UserAuthor("me")}, "does not exist"},
		"removed, but never made": {UserDrop{"eve", UserAuthor("me")}, "does not exist"},
		"itself":                  {UserDrop{"ann", UserAuthor("ann")}, "cannot remove themselves"},
		"another role":            {UserPut{User: User{Name: "ann", Role: Admin}, By: UserAuthor("me")}, ""},
		"logs in anew":            {invited("ann", Operator, "t3"), ""},
	} {
		next, res := play(t, s, tt.c)
		if res.OK != (tt.refusal == "") || !strings.Contains(res.Reason, tt.refusal) {
			t.Errorf("%s: %+v", name, res)
		}
		if u, known := next.UserOf("key-a"); !known || u.Name != "ann" {
			t.Errorf("%s: ann has lost her key: %+v", name, next.Users)
		}
	}
	if next, _ := play(t, s, invited("ann", Operator, "t3"), UserLogin{"t3", "key-c"}); len(next.Users) != 2 {
		t.Errorf("%+v", next.Users)
	} else if _, old := next.UserOf("key-a"); old {
		t.Error("the key before the last is still good")
	}
	if next, _ := play(t, s, UserDrop{"ann", UserAuthor("me")}); len(next.Users) != 1 || len(s.Users) != 2 {
		t.Errorf("%+v, and before %+v", next.Users, s.Users)
	}
	if u, found := s.UserOf(""); found {
		t.Errorf("%s has not logged in", u.Name)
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
			t.Errorf("%s and no role at all", r)
		}
	}
}

func TestLoginWithSharedTokenIsDeterministic(t *testing.T) {
	add := func(name string) Command {
		return UserPut{User: User{Name: name, Role: Viewer, Token: &Token{ID: "u"}}}
	}
	s, _ := play(t, NewState(), boot, add("bob"), add("anna"), add("carl"))
	for range 20 {
		if next, _ := play(t, s, UserLogin{Token: "u", Key: "k"}); next.Users["anna"].Key != "k" {
			t.Fatalf("users %+v", next.Users)
		}
	}
}
