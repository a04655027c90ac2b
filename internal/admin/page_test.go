package admin

import (
	"slices"
	"testing"
	"time"

	"matriarch/fsm"
)

func TestUsersLogInAsThemselves(t *testing.T) {
	got, err := SetAuthor("anna", Page.Name, []byte(`{"by":"root@h1","user":false}`))
	if err != nil || string(got) != `{"by":"anna","user":true}` {
		t.Errorf("%s, %v", got, err)
	}
}

func TestEverySettingHasItsAuthor(t *testing.T) {
	s := fsm.NewState()
	s.Groups[1], s.Cluster.Settings = fsm.Group{ID: 1, Mode: fsm.Quorum}, fsm.DefaultSettings()
	for _, x := range Policy(s.Groups[1]) {
		set := fsm.GroupSet{Group: 1, By: "anna"}
		err := SetPolicy(&set, x[0]+"="+x[1])
		data, _ := fsm.Encode(set, "", time.Now())
		next, _ := fsm.Apply(s, 1, data)
		if err != nil || len(next.Authors) != 1 || next.Authors[fsm.GroupKey(1, x[0])].By != "anna" || !slices.Equal(Policy(next.Groups[1]), Policy(s.Groups[1])) {
			t.Errorf("%v: %v, %v", x, next.Authors, err)
		}
	}
	put := fsm.SettingsPut{Settings: s.Cluster.Settings, By: "anna", Keys: []string{"citus"}}
	put.Settings.TTL++
	if put = keyed(s, put); !slices.Equal(put.Keys, []string{"ttl"}) {
		t.Errorf("keys %v", put.Keys)
	}
}
