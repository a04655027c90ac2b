package pgformat

import "testing"

func TestParseVersion(t *testing.T) {
	for _, tc := range []struct {
		in    string
		want  Version
		shown string
	}{
		{"postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", 150018, "15.18"},
		{"15\n", 150000, "15.0"},
		{"18beta1", 180000, "18.0"},
		{"pg_basebackup (PostgreSQL) 17rc1", 170000, "17.0"},
		{"postgres (PostgreSQL) 19devel", 190000, "19.0"},
	} {
		got, err := ParseVersion(tc.in)
		if err != nil || got != tc.want || got.String() != tc.shown {
			t.Errorf("%q: %d %v", tc.in, got, err)
		}
	}
	for _, in := range []string{"", "fifteen", "15.x", "9999.1", "postgres (EnterpriseDB) 15.1"} {
		if v, err := ParseVersion(in); err == nil {
			t.Errorf("%q: %d", in, v)
		}
	}
	if Version(130009).Supported() || !Version(140000).Supported() ||
		!Version(190001).Supported() || Version(200000).Supported() {
		t.Error("supported versions are 14 to 19")
	}
}
