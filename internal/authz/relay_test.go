package authz

import (
	"testing"
	"time"

	"matriarch/fsm"
)

func TestUserExpires(t *testing.T) {
	s := fsm.NewState()
	s.Users = map[string]fsm.User{
		"anna": {Name: "anna", Key: "a"},
		"ben":  {Name: "ben", Key: "b", Expires: time.Now().AddDate(0, 0, -1)},
	}
	for key, good := range map[string]bool{"a": true, "b": false, "c": false, "": false} {
		if _, err := findUser(s, key); (err == nil) != good {
			t.Errorf("key %q: %v", key, err)
		}
	}
}
