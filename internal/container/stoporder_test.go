package container

import "testing"

func TestCheckMajorityRemains(t *testing.T) {
	for _, tc := range []struct {
		node, staying string
		mayStop       bool
	}{
		{"a", "bcd", true},
		{"a", "abcef", false}, // Neither the node itself, nor the silent e, nor the non-voter f counts.
		{"f", "", true},
	} {
		staying := map[string]bool{}
		for _, host := range tc.staying {
			staying[string(host)] = true
		}
		if err := checkMajorityRemains(newStatus(), tc.node, staying); (err == nil) != tc.mayStop {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}
