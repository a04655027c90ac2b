package pgformat

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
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
		got, err := ParseConninfo(tc.in)
		require.NoError(t, err, tc.in)
		require.True(t, cmp.Equal(got, tc.want), "%q: %+v", tc.in, got)
	}
	for _, in := range []string{"host", "=x", "host='a", "postgres://u:secret@h/db", "a b=c"} {
		_, err := ParseConninfo(in)
		require.Error(t, err, in)
		require.NotContains(t, err.Error(), "secret", in)
	}
	_, err := ParseConninfo("password=secret x")
	require.Error(t, err, "got no error, or an error that shows the password")
	require.NotContains(t, err.Error(), "secret")
	rapid.Check(t, func(t *rapid.T) {
		c := Conninfo(rapid.MapOf(rapid.StringMatching(`[a-z_]{1,12}`), rapid.StringN(1, 20, -1)).Draw(t, "c"))
		got, err := ParseConninfo(c.String())
		require.NoError(t, err)
		require.True(t, cmp.Equal(got, c), got)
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
		again, err := ParseConninfo(c.String())
		require.NoError(t, err)
		require.True(t, cmp.Equal(c, again), "%+v: %+v", c, again)
	})
}
