package fsm

import "testing"

// links are settings that go a step of postgresql_tls.
func links(l LinkSecurity) SettingsPut {
	s := DefaultSettings()
	s.PostgresTLS, s.ClosedByDefault = l, false
	return SettingsPut{Settings: s}
}

func TestLinksGoStepByStep(t *testing.T) {
	for _, tc := range []struct {
		from, to LinkSecurity
		ok       bool
	}{
		{LinksOff, LinksOn, false},
		{LinksOn, LinksOff, false},
		{LinksOff, LinksBoth, true},
		{LinksBoth, LinksOn, true},
		{LinksOn, LinksBoth, true},
		{LinksBoth, LinksOff, true},
		{LinksBoth, "", false},
		{LinksOn, LinksOn, true},
		{LinksBoth, "sometimes", false},
	} {
		s := NewState()
		s.Cluster.Settings = links(tc.from).Settings
		b, err := Encode(links(tc.to), "", epochZero)
		must(t, err)
		if _, res := Apply(s, 1, b); res.OK != tc.ok {
			t.Errorf("from %q to %q: %+v", tc.from, tc.to, res)
		}
	}
}
