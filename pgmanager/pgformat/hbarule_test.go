package pgformat

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestRejectInstead(t *testing.T) {
	const everything = "local all,replication all reject; host all,replication all all reject"
	for line, want := range map[string]string{
		"hostssl app bob 10.0.0.0/8 ldap ldapbindpasswd=x": "hostssl app bob 10.0.0.0/8 reject",
		"host app +staff 10.0.0.0 255.0.0.0 scram":         "host app +staff 10.0.0.0/8 reject",
		"host app bob 10.0.0.0 255.0.255.0 cert":           "host app bob all reject",
		"host @/dbs a,@/users db.example.org reject":       "host all,replication all all reject",
		`local "/^(a" bob cert`:                            "local all,replication bob reject",
		"host all bob 10.0.0.0/8 192.168.0.0/16 reject":    "host all bob all reject",
		"host all bob 10.0.0.0/8 samenet":                  "host all bob all reject",
		"host all bob 10.0.0.0/8 db1 reject":               "host all bob all reject",
		"host all bob 10.0.0.0/8 reject fd00::/8":          "host all bob all reject",
		"host app 10.0.0.0/8 reject":                       everything,
		"host app 10.0.0.0/8 ldap ldapserver=x":            everything,
		"host app bob 10.0.0.0/33 reject":                  everything,
		"local app bob 10.0.0.0/8 reject":                  everything,
		`host app "bob all reject`:                         everything,
		"include /etc/more":                                everything,
		"":                                                 everything,
	} {
		if rules, _ := RejectInstead(line); strings.Join(rules, "; ") != want {
			t.Errorf("%s: %q, want %s", line, rules, want)
		}
	}
}

// TestRenderKeepsRejects checks that rendering, which moves some of the user's lines, never moves a line above a reject
// rule that precedes it.
func TestRenderKeepsRejects(t *testing.T) {
	const named = "host all boss 10.0.0.0/8 md5"
	for _, c := range []struct {
		phase       Phase
		lines       []string
		first, then string
	}{
		{Open, []string{"host all all 10.0.0.6/32 reject", named}, `host all "boss" 10.0.0.6/32 reject`, "md5"},
		{Open, []string{"host all @/banned all reject", named}, `host all "boss" all reject`, "md5"},
		{Open, []string{"include /rejects", named}, `"boss" all reject`, "md5"},
		{Open, []string{named, "host all all all reject"}, `host all "boss" 10.0.0.0/8 md5`, `"boss" all reject`},
		{Open, []string{"host replication all all md5"}, `host all,replication "repl" all reject`, "md5"},
		{Closed, []string{"host app,replication bob all reject", "host all all all md5"}, "bob all reject", "md5"},
		{Members, []string{"host @/databases all all md5"}, "host replication all all reject", "md5"},
	} {
		file := string(RenderHBA(HBA{
			Phase: c.phase, Superuser: "boss", ReplicationUser: "repl", Lines: c.lines, ClosedByDefault: true,
		}))
		if at := strings.Index(file, c.first); at < 0 || at > strings.Index(file, c.then) {
			t.Errorf("%q does not precede %q:\n%s", c.first, c.then, file)
		}
	}
}

// TestNoCertificateRulePrecedesAReject checks that no user-supplied line, valid or not, overrides a rule that rejects
// the superuser.
func TestNoCertificateRulePrecedesAReject(t *testing.T) {
	replaced, _ := RejectInstead("host all @/missing all scram-sha-256")
	for _, first := range [][]string{nil, {"host all all 10.9.0.0/16 reject"}, replaced} {
		for _, closedByDefault := range []bool{false, true} {
			file := string(RenderHBA(HBA{
				Phase: Open, Superuser: "boss", ReplicationUser: "repl", Security: Required,
				Lines: append(first, `host all "boss" all reject`), ClosedByDefault: closedByDefault,
			}))
			beforeBan, _, _ := strings.Cut(file, `host all "boss" all reject`)
			if strings.Contains(beforeBan, `hostssl all "boss"`) {
				t.Errorf("a rule admits the superuser before its ban:\n%s", file)
			}
		}
	}
}

func TestFindExposure(t *testing.T) {
	proxies := []fsm.Node{{ID: "p", Name: "p", Proxy: fsm.Proxy{Sources: []string{"10.0.0.5/32", "fd00::5/128"}}}}
	for lines, exposed := range map[string]bool{
		"host all all 10.0.0.0/8 trust":                                  true,
		"hostssl app bob 10.0.0.5 255.255.255.255 ident map=x":           true,
		`"host" all all ::/0 "trust"`:                                    true,
		"host all all 10.0.0.0 255.255.255.000 trust":                    true,
		"host all all 10.0 0xff000000 trust":                             true,
		"host all all 0 0 ident":                                         true,
		"host all all all trust":                                         true,
		"host all all samenet trust":                                     true,
		"host all all .example.org trust":                                true,
		"host all all 10.0.0.0 255.0.255.0 trust":                        true,
		"host all all 10.0.0.0/8 trust # clientcert=verify-ca":           true,
		"hostssl all all all md5; host all all 10.0.0.0/8 trust":         true,
		"host all bob all md5; host all all 10.0.0.0/8 trust":            true,
		"host all all all md5; host replication all 10.0.0.0/8 trust":    true,
		"host all all 10.0.0.5/32 md5; host all all all trust":           true, // The proxy also has an IPv6 address.
		"host all all 10.0.0.5/32 md5; host app all 10.0.0.0/8 trust":    false,
		"host all all 10.1.0.0/16 trust":                                 false,
		"host all all 127.0.0.1/32 trust; host all all localhost trust":  false,
		"host all all samehost trust":                                    false,
		"local all all trust; default; host all; # host all all all a b": false,
		"hostssl all +staff all trust clientcert=verify-ca":              false,
	} {
		if got := FindExposure(ParseRules(strings.Split(lines, "; ")), "s", proxies); (got.Code != "") != exposed {
			t.Errorf("%s: %q", lines, got)
		}
	}
	if FindExposure(ParseRules([]string{"host all all samehost trust"}), "p", proxies).Code == "" {
		t.Error("samehost does not match the server's own proxy")
	}
}
