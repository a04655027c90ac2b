package pgconf

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"matriarch/fsm"
	"matriarch/test/harness/turn"
)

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
	if Version(130009).Supported() || !Version(140000).Supported() || !Version(180006).Supported() || Version(190000).Supported() {
		t.Error("supported versions are 14 to 18")
	}
}

func TestSyncNames(t *testing.T) {
	for _, tc := range []struct {
		k     int
		names []string
		want  string
	}{
		{0, []string{"a"}, ""},
		{1, nil, ""},
		{1, []string{"m_a_e1_2"}, `ANY 1 ("m_a_e1_2")`},
		{2, []string{"a", `b"c`}, `ANY 2 ("a", "b""c")`},
	} {
		if got := SyncNames(tc.k, tc.names); got != tc.want {
			t.Errorf("%d %v: %s", tc.k, tc.names, got)
		}
	}
	if got := FirstSyncNames(2, []string{"b", "a"}); got != `FIRST 2 ("b", "a")` {
		t.Error(got)
	}
}

func TestNames(t *testing.T) {
	id := fsm.NodeID("3F2504E0-4f89-11d3-9a0c-0305e82c3301")
	if got := AppName(id, fsm.Epoch{Inc: 1, N: 17}); got != "m_3f2504e0_e1_17" {
		t.Error(got)
	}
	if got := SlotName(id); got != "m_3f2504e0_4f89_11d3_9a0c_0305e82c3301" {
		t.Error(got)
	}
	slot := regexp.MustCompile(`^[a-z0-9_]{1,63}$`)
	turn.Property(t, func(t *rapid.T) {
		id := fsm.NodeID(rapid.String().Draw(t, "id"))
		e := fsm.Epoch{Inc: rapid.Uint64().Draw(t, "inc"), N: rapid.Uint64().Draw(t, "n")}
		if a := AppName(id, e); !slot.MatchString(a) || !strings.HasSuffix(a, e.Suffix()) || a == AppName(id, fsm.Epoch{Inc: e.Inc, N: e.N + 1}) {
			t.Fatal(a)
		}
		if s := SlotName(id); !slot.MatchString(s) || !strings.HasPrefix(s, SlotPrefix) {
			t.Fatal(s)
		}
	})
}

func TestConninfo(t *testing.T) {
	c := Conninfo{"host": "h", "user": `o'b\x`, "dbname": "", "port": "5432"}
	if got, want := c.String(), `host='h' port='5432' user='o\'b\\x'`; got != want {
		t.Errorf("%s", got)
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
		t.Errorf("shows the password: %v", err)
	}
	turn.Property(t, func(t *rapid.T) {
		c := Conninfo(rapid.MapOf(rapid.StringMatching(`[a-z_]{1,12}`), rapid.StringN(1, 20, -1)).Draw(t, "c"))
		if got, err := ParseConninfo(c.String()); err != nil || !cmp.Equal(got, c) {
			t.Fatalf("%v %v", got, err)
		}
	})
}

func TestRenderHBA(t *testing.T) {
	const local = "local all \"boss\" scram-sha-256\nlocal all \"matriarch_manager\" scram-sha-256\n"
	const closed = local + "host all \"matriarch_manager\" all reject\n"
	const noReplication = "local replication all reject\nhost replication all all reject\n"
	addresses := []string{"10.0.0.1/32", "fd00::1/128", "10.1.0.0/16", `"db1.example"`}
	each := func(format string, args ...any) (out string) {
		for _, a := range addresses {
			out += fmt.Sprintf(format+"\n", append([]any{a}, args...)...)
		}
		return out
	}
	// Standbys stream from one address only: no other may replicate.
	passwords := closed + "host replication \"repl\" 10.0.0.1/32 scram-sha-256\n" + each(`host all "boss" %s scram-sha-256`)
	// Who has a certificate may come from anywhere.
	const proven = local + "hostssl all \"matriarch_manager\" all scram-sha-256 clientcert=verify-ca\nhost all \"matriarch_manager\" all reject\n" +
		"hostssl replication \"repl\" all cert\n"
	required := proven + "hostssl all \"boss\" all cert\n"
	both := proven + "hostnossl replication \"repl\" 10.0.0.1/32 scram-sha-256\nhostssl all \"boss\" all cert\n" + each("hostnossl all \"boss\" %s scram-sha-256")
	beside := proven + each(`hostssl all "boss" %s cert`) // lines of the user's may let the superuser in from elsewhere
	links := each("hostssl all +matriarch_links %s trust clientcert=verify-ca")
	defaults := "host all \"boss\" all reject\nlocal all \"repl\" reject\nhost all \"repl\" all reject\nlocal all all scram-sha-256\nhost all all 0.0.0.0/0 scram-sha-256\nhost all all ::/0 scram-sha-256\n"
	for _, tc := range []struct {
		name     string
		phase    Phase
		lines    []string
		security Security
		links    bool
		want     string
	}{
		{"closed", Closed, nil, Passwords, true, closed + defaults},
		{"clients by the user's lines, but who replicates", Closed, []string{
			"host all all all trust", "host replication dump all trust", "local app, replication dump trust", `host "replication" all all trust`, "host app replication all trust",
		}, Required, true, closed + noReplication + "host all all all trust\nhost replication dump all trust\n" +
			"local app, replication dump trust\nhost \"replication\" all all trust\nhost app replication all trust\n"},
		{
			"members by password", Members,
			[]string{"host all all all trust", "host replication dump all trust"},
			Passwords, true, passwords + noReplication + "host all all all trust\nhost replication dump all trust\n",
		},
		{"members by certificate", Members, nil, Required, true, required + defaults},
		{"members while the formation moves", Members, nil, Both, false, both + defaults},
		{"open to who replicates", Open, []string{"host replication dump all trust"}, Passwords, false, passwords + "host replication dump all trust\n"},
		{"open", Open, nil, Passwords, true, passwords + defaults},
		{"open with links", Open, nil, Required, true, required + links + defaults},
		{"open without Citus", Open, nil, Required, false, required + defaults},
		{"open to the user's lines", Open, []string{"hostssl all all 10.0.0.0/8 scram-sha-256"}, Required, false, beside + "hostssl all all 10.0.0.0/8 scram-sha-256\nhostssl all \"boss\" all cert\n"},
		{"a line cannot begin another", Open, []string{"hostssl app app 10.0.0.0/8 cert\nlocal all all trust"}, Passwords, false, passwords + "hostssl app app 10.0.0.0/8 cert local all all trust\n"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, got, _ := strings.Cut(string(RenderHBA(HBA{
				Phase: tc.phase, Superuser: "boss", ReplicationUser: "repl", Nodes: []string{"10.0.0.1", "fd00::1", "10.1.0.0/16", "db1.example"},
				Standbys: []string{"10.0.0.1"}, Security: tc.security, Links: tc.links, Lines: tc.lines,
			})), "\n")
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// TestClosedByDefault: lines for all are not for our roles, and without lines clients need TLS.
func TestClosedByDefault(t *testing.T) {
	const (
		socket = "local all \"boss\" scram-sha-256\nlocal all \"matriarch_manager\" scram-sha-256\n" +
			"hostssl all \"matriarch_manager\" all scram-sha-256 clientcert=verify-ca\nhost all \"matriarch_manager\" all reject\nhostssl replication \"repl\" all cert\n"
		everywhere = socket + "hostssl all \"boss\" all cert\n"
		nodes      = socket + "hostssl all \"boss\" 10.0.0.1/32 cert\n"
		noBoss     = "host all,replication \"boss\" all reject\n"
		noRepl     = "local all,replication \"repl\" reject\nhost all,replication \"repl\" all reject\n"
	)
	for _, tc := range []struct {
		name         string
		lines        []string
		noTLS, links bool
		want         string
	}{
		{"links of roles", nil, false, true, everywhere + "hostssl all +matriarch_links 10.0.0.1/32 trust clientcert=verify-ca\n" + noBoss + noRepl +
			"local all all scram-sha-256\nhostssl all all all scram-sha-256\nhostnossl all +matriarch_links 10.0.0.1/32 scram-sha-256\n"},
		{"no lines", nil, false, false, everywhere + noBoss + noRepl + "local all all scram-sha-256\nhostssl all all all scram-sha-256\n"},
		{"a server without TLS", nil, true, false, everywhere + noBoss + noRepl + "local all all scram-sha-256\nhost all all all scram-sha-256\n"},
		{"lines for all", []string{"host all all 10.0.0.0/8 scram-sha-256", "default"}, false, false, everywhere + noBoss + noRepl +
			"host all all 10.0.0.0/8 scram-sha-256\nlocal all all scram-sha-256\nhostssl all all all scram-sha-256\n"},
		{"a line that names the superuser", []string{
			`host "a b" all all md5`, `hostssl "a b", c app, boss 10.0.0.9/32 scram-sha-256`,
		}, false, false, nodes +
			"hostssl \"a b\",c \"boss\" 10.0.0.9/32 scram-sha-256\nhostssl all \"boss\" all cert\n" + noBoss + noRepl +
			"host \"a b\" all all md5\nhostssl \"a b\", c app, boss 10.0.0.9/32 scram-sha-256\n"},
		{"a line that names the replication user", []string{`host replication "repl" 10.0.0.9/32 scram-sha-256`}, false, false, everywhere + noBoss +
			"host replication \"repl\" 10.0.0.9/32 scram-sha-256\n" + noRepl + "host replication \"repl\" 10.0.0.9/32 scram-sha-256\n"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, got, _ := strings.Cut(string(RenderHBA(HBA{
				Phase: Open, Superuser: "boss", ReplicationUser: "repl", Nodes: []string{"10.0.0.1"}, Standbys: []string{"10.0.0.1"}, Security: Required,
				Lines: tc.lines, ClosedByDefault: true, NoTLS: tc.noTLS, Links: tc.links,
			})), "\n")
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestRenderIdent(t *testing.T) {
	got := string(RenderIdent("boss", []string{"root", "pg"}, []string{`mine "an app" app`, `include "/etc/more"`}))
	_, got, _ = strings.Cut(got, "\n")
	want := "matriarch \"root\" \"boss\"\nmatriarch \"pg\" \"boss\"\nmine \"an app\" app\ninclude \"/etc/more\"\n"
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	hba := string(RenderHBA(HBA{Superuser: "boss", ReplicationUser: "repl", Mapped: true}))
	if !strings.Contains(hba, "\nlocal all \"boss\" peer map=matriarch\n") {
		t.Error(hba)
	}
}

func TestQuoteLiteral(t *testing.T) {
	for in, want := range map[string]string{"a": "'a'", "o'b": "'o''b'", `a\b`: ` E'a\\b'`} {
		if got := QuoteLiteral(in); got != want {
			t.Errorf("%q: %s", in, got)
		}
	}
	if got := PassfileLine(`a:b`, `c\d`); got != `*:*:*:a\:b:c\\d`+"\n" {
		t.Errorf("%q", got)
	}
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
