package pgformat

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestRenderHBA(t *testing.T) {
	const local = "local all \"boss\" scram-sha-256\nlocal all \"matriarch_manager\" scram-sha-256\n"
	const rejectManager = "host all \"matriarch_manager\" all reject\n"
	const closed = local + rejectManager
	const noReplication = "local replication all reject\nhost replication all all reject\n"
	addresses := []string{"10.0.0.1/32", "fd00::1/128", "10.1.0.0/16", `"db1.example"`}
	each := func(format string, args ...any) (out string) {
		for _, a := range addresses {
			out += fmt.Sprintf(format+"\n", append([]any{a}, args...)...)
		}
		return out
	}
	// Only the standby's address may replicate.
	passwords := local + each(`host all "matriarch_manager" %s scram-sha-256`) + rejectManager +
		"host replication \"repl\" 10.0.0.1/32 scram-sha-256\n" +
		each(`host all "boss" %s scram-sha-256`)
		// A client with a certificate may connect from any address.
	const manager = local + "hostssl all \"matriarch_manager\" all cert map=matriarch_certificate\n"
	const replication = rejectManager + "hostssl replication \"repl\" all cert\n"
	const withCertificate = manager + replication
	required := withCertificate + "hostssl all \"boss\" all cert\n"
	both := manager + each(`hostnossl all "matriarch_manager" %s scram-sha-256`) + replication +
		"hostnossl replication \"repl\" 10.0.0.1/32 scram-sha-256\n" +
		"hostssl all \"boss\" all cert\n" + each("hostnossl all \"boss\" %s scram-sha-256")
	// The user's lines may admit the superuser from other addresses.
	withUserLines := withCertificate + each(`hostssl all "boss" %s cert`)
	defaults := "host all \"boss\" all reject\nlocal all \"repl\" reject\nhost all \"repl\" all reject\n" +
		"local all all scram-sha-256\nhost all all 0.0.0.0/0 scram-sha-256\nhost all all ::/0 scram-sha-256\n"
	for _, tc := range []struct {
		name     string
		phase    Phase
		lines    []string
		security Security
		links    bool
		want     string
	}{
		{"closed", Closed, nil, Passwords, true, closed + defaults},
		{"the user's lines admit clients but not replication", Closed, []string{
			"host all all all trust", "host replication dump all trust", "local app, replication dump trust",
			`host "replication" all all trust`, "host app replication all trust",
		}, Required, true, closed + noReplication + "host all all all trust\nhost replication dump all trust\n" +
			"local app, replication dump trust\nhost \"replication\" all all trust\nhost app replication all trust\n"},
		{
			"members by password", Members,
			[]string{"host all all all trust", "host replication dump all trust"},
			Passwords, true, passwords + noReplication + "host all all all trust\nhost replication dump all trust\n",
		},
		{"members by certificate", Members, nil, Required, true, required + defaults},
		{"members during the change to certificates", Members, nil, Both, false, both + defaults},
		{
			"open to replication clients",
			Open,
			[]string{"host replication dump all trust"},
			Passwords, false,
			passwords + "host replication dump all trust\n",
		},
		{"open", Open, nil, Passwords, true, passwords + defaults},
		{"open with Citus connections", Open, nil, Required, true, required + defaults},
		{"open without Citus", Open, nil, Required, false, required + defaults},
		{
			"open to the user's lines",
			Open,
			[]string{"hostssl all all 10.0.0.0/8 scram-sha-256"},
			Required, false,
			withUserLines + "hostssl all all 10.0.0.0/8 scram-sha-256\nhostssl all \"boss\" all cert\n",
		},
		{
			"a newline cannot inject a line",
			Open,
			[]string{"hostssl app app 10.0.0.0/8 cert\nlocal all all trust"},
			Passwords, false,
			passwords + "hostssl app app 10.0.0.0/8 cert local all all trust\n",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, got, _ := strings.Cut(string(RenderHBA(HBA{
				Phase: tc.phase, Superuser: "boss", ReplicationUser: "repl",
				Nodes:    []string{"10.0.0.1", "fd00::1", "10.1.0.0/16", "db1.example"},
				Standbys: []string{"10.0.0.1"}, Security: tc.security, CitusLinks: tc.links, Lines: tc.lines,
			})), "\n")
			if diff := cmp.Diff(tc.want, withoutProbeLines(got)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

var probeLine = regexp.MustCompile(`(?m)^.*matriarch_probe.*\n`)

func withoutProbeLines(hba string) string { return probeLine.ReplaceAllString(hba, "") }

func TestProbeLogsInOnlyFromNodes(t *testing.T) {
	const reject = "local all \"matriarch_probe\" reject\nhost all \"matriarch_probe\" all reject\n"
	const local = "host all \"matriarch_probe\" samehost scram-sha-256\n" + reject
	const certificate = "hostssl all \"matriarch_probe\" samehost cert map=matriarch_certificate\n"
	for _, tc := range []struct {
		hba  HBA
		want string
	}{
		{HBA{Phase: Closed, CitusLinks: true}, ""},
		{HBA{Phase: Members, OmitClientRules: true}, local},
		{HBA{Phase: Open, Security: Required, Lines: []string{"host all all all reject"}}, certificate + reject},
		{HBA{Phase: Open, CitusLinks: true}, "host all \"matriarch_probe\" 10.0.0.1/32 scram-sha-256\n" + local},
		{
			HBA{Phase: Open, CitusLinks: true, Security: Required, UsesManagedIdent: true},
			certificate + "hostssl all \"matriarch_probe\" 10.0.0.1/32 cert map=matriarch_certificate\n" + reject,
		},
		{
			HBA{Phase: Open, CitusLinks: true, Security: Required},
			certificate + "hostssl all \"matriarch_probe\" 10.0.0.1/32 cert map=matriarch_certificate\n" + reject,
		},
	} {
		tc.hba.Nodes = []string{"10.0.0.1"}
		if got := strings.Join(probeLine.FindAllString(string(RenderHBA(tc.hba)), -1), ""); got != tc.want {
			t.Errorf("%+v: got\n%s", tc.hba, got)
		}
	}
}

// TestClosedByDefault checks that lines for all users do not admit Matriarch's roles, and that the default rules
// require TLS.
func TestClosedByDefault(t *testing.T) {
	const (
		socket = "local all \"boss\" scram-sha-256\nlocal all \"matriarch_manager\" scram-sha-256\n" +
			"hostssl all \"matriarch_manager\" all cert map=matriarch_certificate\n" +
			"host all \"matriarch_manager\" all reject\nhostssl replication \"repl\" all cert\n"
		everywhere      = socket + "hostssl all \"boss\" all cert\n"
		nodes           = socket + "hostssl all \"boss\" 10.0.0.1/32 cert\n"
		rejectSuperuser = "host all,replication \"boss\" all reject\n"
		rejectRepl      = "local all,replication \"repl\" reject\nhost all,replication \"repl\" all reject\n"
	)
	for _, tc := range []struct {
		name  string
		lines []string
		noTLS bool
		want  string
	}{
		{
			"no lines",
			nil, false,
			everywhere + rejectSuperuser + rejectRepl +
				"local all all scram-sha-256\nhostssl all all all scram-sha-256\n",
		},
		{
			"a server without TLS",
			nil, true,
			everywhere + rejectSuperuser + rejectRepl + "local all all scram-sha-256\nhost all all all scram-sha-256\n",
		},
		{
			"lines for all",
			[]string{"host all all 10.0.0.0/8 scram-sha-256", "default"},
			false,
			everywhere + rejectSuperuser + rejectRepl + "host all all 10.0.0.0/8 scram-sha-256\n" +
				"local all all scram-sha-256\nhostssl all all all scram-sha-256\n",
		},
		{"a line that names the superuser", []string{
			`host "a b" all all md5`, `hostssl "a b", c app, boss 10.0.0.9/32 scram-sha-256`,
		}, false, nodes +
			"hostssl \"a b\",c \"boss\" 10.0.0.9/32 scram-sha-256\nhostssl all \"boss\" all cert\n" +
			rejectSuperuser + rejectRepl +
			"host \"a b\" all all md5\nhostssl \"a b\", c app, boss 10.0.0.9/32 scram-sha-256\n"},
		{
			"a line that names the replication user",
			[]string{`host replication "repl" 10.0.0.9/32 scram-sha-256`},
			false,
			everywhere + rejectSuperuser + "host replication \"repl\" 10.0.0.9/32 scram-sha-256\n" +
				rejectRepl + "host replication \"repl\" 10.0.0.9/32 scram-sha-256\n",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, got, _ := strings.Cut(string(RenderHBA(HBA{
				Phase: Open, Superuser: "boss", ReplicationUser: "repl", Nodes: []string{"10.0.0.1"},
				Standbys: []string{"10.0.0.1"}, Security: Required,
				Lines: tc.lines, ClosedByDefault: true, NoTLS: tc.noTLS,
			})), "\n")
			if diff := cmp.Diff(tc.want, withoutProbeLines(got)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestForeignCAMatchesNoLineByCommonName(t *testing.T) {
	for _, lines := range [][]string{nil, {"host all boss all md5"}} {
		for _, isClosed := range []bool{false, true} {
			got := string(RenderHBA(HBA{
				Phase: Open, Superuser: "boss", ReplicationUser: "repl", Nodes: []string{"10.0.0.1"}, Lines: lines,
				Security: Required, CitusLinks: true, ForeignCA: true, ClosedByDefault: isClosed,
			}))
			if strings.Count(got, " cert") != strings.Count(got, "clientname=DN") {
				t.Error(got)
			}
		}
	}
}
