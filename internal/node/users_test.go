package node

import (
	"slices"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/transport"
)

// TestEveryCallHasARole: a call is for nodes only, which is said here, or has a line in the table of roles.
func TestEveryCallHasARole(t *testing.T) {
	ofNodes := []string{
		"recruit", callWriteOut, callReach, callWaitOpen, callProbe, callPledge, callRemoved, callIssue,
		callIdentify, callSummarizeWAL,
	}
	n := &node{rpc: transport.NewRPCServer(nil)}
	n.services()
	for _, call := range n.rpc.Calls() {
		if admin.ForUsers(call) == slices.Contains(ofNodes, call) {
			t.Errorf("%s: for users %v, for nodes only %v: see calls in internal/admin/roles.go", call, admin.ForUsers(call), slices.Contains(ofNodes, call))
		}
	}
}

func TestUserExpires(t *testing.T) {
	s := fsm.NewState()
	s.Users = map[string]fsm.User{"anna": {Name: "anna", Key: "a"}, "ben": {Name: "ben", Key: "b", Expires: began.AddDate(0, 0, -1)}}
	for key, good := range map[string]bool{"a": true, "b": false, "c": false, "": false} {
		if _, err := user(s, key); (err == nil) != good {
			t.Errorf("key %q: %v", key, err)
		}
	}
}
