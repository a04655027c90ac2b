package adopt

import (
	"slices"
	"testing"

	"matriarch/pgmanager/pgformat"
)

func TestSplitHosts(t *testing.T) {
	for text, want := range map[string][]string{
		"":                                nil,
		"service=old":                     {"service=old"},
		"host=a,b port=1 user=u":          {"host=a port=1 user=u", "host=b port=1 user=u"},
		"hostaddr=10.0.0.1,::1 port=1,2":  {"hostaddr=10.0.0.1 port=1", "hostaddr=::1 port=2"},
		"host=a,b hostaddr=10.0.0.1,::1 ": {"host=a hostaddr=10.0.0.1", "host=b hostaddr=::1"},
	} {
		parse := func(text string) pgformat.Conninfo { c, _ := pgformat.ParseConninfo(text); return c }
		isEqual := func(got pgformat.Conninfo, want string) bool { return got.String() == parse(want).String() }
		if got := splitHosts(parse(text)); !slices.EqualFunc(got, want, isEqual) {
			t.Errorf("%q: got %v", text, got)
		}
	}
}
