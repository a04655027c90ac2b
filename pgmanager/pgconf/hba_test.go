package pgconf

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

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
				Standbys: []string{"10.0.0.1"}, Security: tc.security, CitusLinks: tc.links, Lines: tc.lines,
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
				Lines: tc.lines, ClosedByDefault: true, NoTLS: tc.noTLS, CitusLinks: tc.links,
			})), "\n")
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Error(diff)
			}
		})
	}
}
