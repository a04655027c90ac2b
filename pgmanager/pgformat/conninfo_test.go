package pgformat

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

func TestConninfo(t *testing.T) {
	c := Conninfo{"host": "h", "user": `o'b\x`, "dbname": "", "port": "5432"}
	if got, want := c.String(), `host='h' port='5432' user='o\'b\\x'`; got != want {
		t.Errorf("unexpected connection string: %s", got)
	}
	for _, tc := range []struct {
		in   string
		want Conninfo
	}{
		{"", Conninfo{}},
		{"host=a port = 5 user= 'b c'  ", Conninfo{"host": "a", "port": "5", "user": "b c"}},
		{`a=b\ c`, Conninfo{"a": "b c"}},
	} {
		if got, err := ParseConninfo(tc.in); err != nil || !cmp.Equal(got, tc.want) {
			t.Errorf("%q: %v %v", tc.in, got, err)
		}
	}
	for _, in := range []string{"host", "=x", "host='a", "postgres://u:secret@h/db", "a b=c"} {
		_, err := ParseConninfo(in)
		if err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v", in, err)
		}
	}
	if _, err := ParseConninfo("password=secret x"); err == nil || strings.Contains(err.Error(), "secret") {
		t.Errorf("got no error, or an error that shows the password: %v", err)
	}
	rapid.Check(t, func(t *rapid.T) {
		c := Conninfo(rapid.MapOf(rapid.StringMatching(`[a-z_]{1,12}`), rapid.StringN(1, 20, -1)).Draw(t, "c"))
		if got, err := ParseConninfo(c.String()); err != nil || !cmp.Equal(got, c) {
			t.Fatalf("%v %v", got, err)
		}
	})
}

func FuzzParseConninfo(f *testing.F) {
	f.Add(`a='b\'c' d=e`)
	f.Fuzz(func(t *testing.T, s string) {
		c, err := ParseConninfo(s)
		if err != nil {
			return
		}
		for k, v := range c {
			if v == "" {
				delete(c, k)
			}
		}
		if again, err := ParseConninfo(c.String()); err != nil || !cmp.Equal(c, again) {
			t.Fatalf("%v %v %v", c, again, err)
		}
	})
}
