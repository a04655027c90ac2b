package decide

import (
	"testing"

	"matriarch/fsm"
)

func TestStandbyFollowsPrimaryThatWasAdoptedAgain(t *testing.T) {
	promoted := fsm.Grant{Epoch: ep(1), Holder: "a", Timeline: 2, Parent: 1, Fork: 100}
	adopted := func(n uint64, continues bool) fsm.Grant {
		return fsm.Grant{
			Epoch: ep(n), Holder: "a", Timeline: 2, Parent: 2, From: ep(n - 1), Stood: 300,
			ContinuesTimeline: continues,
		}
	}
	for name, tc := range map[string]struct {
		grants  []fsm.Grant
		lsn     fsm.LSN
		lineage fsm.Epoch
		want    Relation
	}{
		"the same server":           {[]fsm.Grant{promoted, adopted(2, true)}, 300, ep(1), Follows},
		"adopted twice":             {[]fsm.Grant{promoted, adopted(2, true), adopted(3, true)}, 300, ep(1), Follows},
		"more WAL than the primary": {[]fsm.Grant{promoted, adopted(2, true)}, 308, ep(1), Foreign},
		"another timeline 2":        {[]fsm.Grant{promoted, adopted(2, true)}, 200, ep(0), Foreign},
		"a server of unknown past":  {[]fsm.Grant{promoted, adopted(2, false)}, 200, ep(1), Foreign},
	} {
		if got, _ := Relate(fsm.Group{Grants: tc.grants}, 2, tc.lsn, tc.lineage); got != tc.want {
			t.Errorf("%s: %s, want %s", name, got, tc.want)
		}
	}
}
