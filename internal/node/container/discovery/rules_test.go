package discovery

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	empty      = Answer{FirstPeer: "a"}
	member     = Answer{FirstPeer: "a", ClusterID: "one", HasSeenCluster: true}
	foreign    = Answer{FirstPeer: "a", ClusterID: "two", HasSeenCluster: true}
	joining    = Answer{FirstPeer: "a", HasSeenCluster: true}
	reordered  = Answer{FirstPeer: "b"}
	down       = Answer{Err: errors.New("no such host")}
	mismatched = Answer{Err: ErrSecretMismatch}
)

func TestOnlyTheFirstOfEmptyPeersBootstraps(t *testing.T) {
	kinds := []Answer{empty, member, foreign, joining, reordered, down, mismatched}
	for i, self := range []Status{
		{Host: "a", FirstPeer: "a"}, {Host: "b", FirstPeer: "a"}, {Host: "a", FirstPeer: "a", HasSeenCluster: true},
	} {
		for j, second := range kinds {
			for k, third := range kinds {
				got := DecideFirstStart(self, []Answer{second, third})
				if (got.Action == Bootstrap) != (i == 0 && j == 0 && k == 0) {
					t.Errorf("%+v with %+v and %+v: %+v", self, second, third, got)
				}
			}
		}
	}
}

func TestDecideFirstStart(t *testing.T) {
	for name, tc := range map[string]struct {
		others []Answer
		want   Action
	}{
		"the only node":               {nil, Bootstrap},
		"one member answers":          {[]Answer{down, member, mismatched}, Join},
		"all peers are down":          {[]Answer{down, down}, Wait},
		"one peer has a wrong secret": {[]Answer{empty, mismatched}, Wait},
		"the own secret is wrong":     {[]Answer{mismatched, mismatched, down}, Fail},
		"two clusters":                {[]Answer{member, foreign}, Fail},
	} {
		if got := DecideFirstStart(Status{Host: "a", FirstPeer: "a"}, tc.others); got.Action != tc.want {
			t.Errorf("%s: got %+v, want action %d", name, got, tc.want)
		}
	}
}

func TestCheckSameCluster(t *testing.T) {
	require.NoError(t, CheckSameCluster("one", []Answer{foreign, down}), "one wrong volume elsewhere")
	require.Error(t, CheckSameCluster("two", []Answer{member, member, down}),
		"a volume of another cluster was accepted")
}

func TestCheckNoMemberOmitted(t *testing.T) {
	members := []Member{{"c", "c", 0}, {"w1", "w1", 1}, {"w2", "w2", 1}}
	for hosts, want := range map[string]string{
		"c w1 w2": "<nil>", "c w1 w2 new": "<nil>", "c w1": "cannot drop node w2", "c": "cannot drop group 1",
		"renamed": "none of them answers",
	} {
		var answers []Answer
		for host := range strings.FieldsSeq(hosts) {
			answer := Answer{Status{Host: host}, down.Err}
			if host == "c" {
				answer = Answer{Host: host, Members: members}
			}
			answers = append(answers, answer)
		}
		if err := CheckNoMemberOmitted(answers); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", hosts, err, want)
		}
	}
}
