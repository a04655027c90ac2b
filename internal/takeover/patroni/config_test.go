package patroni

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/osuser"
)

// documents has the result of ParseConfig for each text. Nil stands for an error.
var documents = map[string]Config{
	"":                           {},
	`{"a": {"b": 1, "c": null}}`: {"a.b": "1", "a.c": ""},
	"a: {b: on, c: 0600, d: {}}": {"a.b": "on", "a.c": "0600", "a.d": ""},
	"a: [x, {b: 1}, y]":          {"a": "x\ny", "a.b": "1"},
	"a: &x {k: 1}\nb: *x":        {"a.k": "1", "b.k": "1"},
	"a: {k: 1}\na: {l: 2}":       {"a.l": "2"},
	"a: &x {k: 1}\nb: {<<: *x}":  {"a.k": "1", "b.k": "1"},
	"k: 2\n<<: {k: 1}":           {"k": "2"},
	"<<: {a: {k: 1}}\na: {l: 2}": {"a.l": "2"},
	"<<: [{k: 1}, {k: 2, l: 3}]": {"k": "1", "l": "3"},
	"{":                          nil,
	"a: &x [*x]":                 nil,
	"a: &x {b: *x}":              nil,
	"a: &x {<<: *x}":             nil,
}

func TestParseConfig(t *testing.T) {
	for text, want := range documents {
		if got, err := ParseConfig([]byte(text)); (err != nil) != (want == nil) || !maps.Equal(got, want) {
			t.Errorf("%q: got %q and %v, want %q", text, got, err, want)
		}
	}
}

func TestParseConfigRefusesAliasBombs(t *testing.T) {
	exponential := []byte("a0: &a0 x\n")
	for i := range 64 {
		exponential = fmt.Appendf(exponential, "a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	wideCycle := []byte("a: &x [*x" + strings.Repeat(",b", maxDocumentSize/4) + "]")
	for _, text := range [][]byte{exponential, wideCycle} {
		_, err := ParseConfig(text)
		require.ErrorContains(t, err, "expands", "%.30q", text)
	}
}

func FuzzParseConfig(f *testing.F) {
	for text := range documents {
		f.Add([]byte(text))
	}
	f.Add([]byte(`{postgresql: {listen: "a,[::1]:1"}, restapi: {listen: "*:2"}}`))
	f.Fuzz(func(_ *testing.T, text []byte) {
		if c, err := ParseConfig(text); err == nil {
			_, _ = c.BuildSuperuserLogin("postgres"), c.APIListenAddress()
		}
	})
}

func TestReadConfigAppliesFilesAndThenEnvironment(t *testing.T) {
	s := Service{ConfigPath: t.TempDir(), Dir: "/srv", Env: strings.Fields(`HOME=/ PATRONI_NAME=db3 PATRONI_SCOPE=
		PATRONI_CONFIGURATION=x PATRONI_POSTGRESQL_DATA_DIR=data PATRONI_POSTGRESQL_BIN_DIR=/bin/
		PATRONI_POSTGRESQL_BIN_PG_CTL=ctl PATRONI_SUPERUSER_PASSWORD=a=b PATRONI_RESTAPI_USERNAME=api`)}
	as, err := osuser.Current()
	for name, text := range map[string]string{"1.yml": "{name: db1, scope: a}", "2.yaml": "scope: b", "3.bak": "{"} {
		err = errors.Join(err, os.WriteFile(s.ConfigPath+"/"+name, []byte(text), 0o600))
	}
	require.NoError(t, err)
	got, err := s.ReadConfig(as)
	if diff := cmp.Diff(Config{
		"name": "db3", "scope": "b", "postgresql.data_dir": "/srv/data", "postgresql.bin_dir": "/bin",
		"postgresql.bin_name.pg_ctl": "ctl", "postgresql.authentication.superuser.password": "a=b",
		"restapi.authentication.username": "api",
	}, got); diff != "" {
		t.Error(err, diff)
	}
}

func TestSlotName(t *testing.T) {
	for member, want := range map[string]string{
		"DB-1.a_b": "db_1_a_b", "a/ü": "au0047u0252", strings.Repeat("x", 70): strings.Repeat("x", 63),
	} {
		if got := SlotName(member); got != want {
			t.Errorf("%s: got %s, want %s", member, got, want)
		}
	}
}
