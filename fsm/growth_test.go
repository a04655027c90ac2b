package fsm

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func encodedSize(t *testing.T, v any) int {
	data, err := json.Marshal(v)
	must(t, err)
	return len(data)
}

func TestRememberedRefusalsAreShort(t *testing.T) {
	s, _ := play(t, NewState(), quorate...)
	for _, filler := range []string{"<", "&", `"`, "x", "数"} {
		data, err := Encode(TokenDrop{strings.Repeat(filler, 600)}, "id", epochZero)
		must(t, err)
		next, first := Apply(s, s.Index+1, data)
		_, repeated := Apply(next, next.Index+1, data)
		if want := "join token " + strings.Repeat(filler, 600) + " is not known"; first.Reason != want {
			t.Errorf("%s: the first answer is %q", filler, first.Reason)
		}
		if size := encodedSize(t, repeated.Reason); size > 520 || !strings.HasSuffix(repeated.Reason, "is not known") {
			t.Errorf("%s: the remembered reason has %d bytes: %.40q", filler, size, repeated.Reason)
		}
	}

	s, _ = play(t, s, Asked{What: strings.Repeat("<", 4000)})
	if size := encodedSize(t, s.History[0][len(s.History[0])-1].Detail); size > 4100 {
		t.Errorf("a line of the history has %d bytes", size)
	}
}

func TestCredentialsHavePlainIdentifiers(t *testing.T) {
	s, _ := play(t, NewState(), quorate...)
	s, _ = play(t, s, UserPut{User: User{Name: "anna", Role: Viewer, Token: &Token{ID: "login"}}})
	for _, bad := range []string{"<", strings.Repeat("a", 200)} {
		for _, c := range []Command{
			TokenPut{Token{ID: bad}},
			TokenPut{Token{ID: "u", Hash: bad}},
			UserPut{User: User{Name: "ben", Role: Viewer, Token: &Token{ID: bad}}},
			UserLogin{Token: "login", Key: bad},
		} {
			if _, res := play(t, s, c); res.OK {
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
		s, res := play(t, NewState(), quorate...)
		for i := 0; res.OK && i <= 1000; i++ {
			s, res = play(t, s, put(fmt.Sprint("n", i)))
		}
		if res.OK || !strings.Contains(res.Reason, "1000 "+kind) {
			t.Errorf("%s: %+v", kind, res)
		}
		if _, res := play(t, s, put("n0")); !res.OK {
			t.Errorf("one of the existing %s cannot be changed: %s", kind, res.Reason)
		}
	}
}

// A snapshot from a malicious leader can contain keys that no command would admit.
func TestForgedKeysCanBeRemoved(t *testing.T) {
	for _, key := range []string{"a\nb", "\x1b[2J", "\u202e", strings.Repeat("k", 5000)} {
		s, _ := play(t, NewState(), quorate...)
		s.Tokens[key], s.Users = Token{ID: key}, map[string]User{key: {Name: key}}
		s.Nodes[NodeID(key)] = Node{ID: NodeID(key), Group: NoGroup}
		g := s.Groups[0]
		g.Slots, g.Planned = []Slot{{Name: key, Type: Physical}}, &Operation{ID: key, Kind: Switchover}
		s.Groups[0] = g
		for _, c := range []Command{
			TokenDrop{key}, UserDrop{Name: key}, NodeRemove{NodeID(key)}, SlotDrop{Name: key}, OperationDrop{ID: key},
		} {
			if _, res := play(t, s, c); !res.OK {
				t.Errorf("%s of %.10q: %.80s", c.Kind(), key, res.Reason)
			}
		}
	}
}
