package settings_test

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/pgxutil"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

const admitAll = "host all all 127.0.0.0/8 scram-sha-256"

// primaryWithClients returns a primary with the roles app and bob, whose password is x.
func primaryWithClients(t *testing.T) *pgtest.Node {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE app LOGIN PASSWORD 'x'; CREATE ROLE bob LOGIN PASSWORD 'x'")
	return p
}

// TestInvalidRuleFailsClosed checks that the clients of a strict line that fails to load are not admitted by a more
// permissive line after it.
func TestInvalidRuleFailsClosed(t *testing.T) {
	p := primaryWithClients(t)
	fifo := filepath.Join(p.Dir, "fifo")
	p.Must(syscall.Mkfifo(fifo, 0o644))
	cases := map[string]string{ // Each line maps to the roles that may still log in.
		"host all bob 127.0.0.0/8 ldap ldapbindpasswd=SECRET":                   "app",
		"host all bob 127.0.0.0/8 ldap SECRET":                                  "app",
		"host all bob all cert":                                                 "app",
		"host all bob all radius radiusservers=a..invalid radiussecrets=SECRET": "app",
		`host all bob all reject \`:                                             "app",
		"host all bob 10.0.0.0/8 scram":                                         "app bob",
		"host all bob 127.0.0.0/33 reject":                                      "",
		"host bob 127.0.0.0/8 reject":                                           "",
		"hots all bob all reject":                                               "",
		"host @/no/such/file bob all reject":                                    "app",
		"host all @" + fifo + " all reject":                                     "",
		"host all @" + p.WriteFile("empty", "") + " all reject":                 "",
		"host all @" + p.WriteFile("outer", "@/SECRET\n") + " all reject":       "",
		"host all bob all @" + p.WriteFile("method", "SECRET\n"):                "",
		"include " + p.WriteFile("more", "host all bob all SECRET\n"):           "",
	}
	for line, admitted := range cases {
		t.Log(line)
		p.Apply(openWithRules(admitAll))
		p.AwaitAdmitted("app bob")
		p.Apply(openWithRules(line, admitAll))
		p.AwaitAdmitted(admitted)
		if report := accessReportOf(p); !strings.Contains(report, "rejected") || strings.Contains(report, "SECRET") {
			t.Errorf("%s is reported as %q", line, report)
		}
		if state := p.Login("boss", p.Host.SuperuserPassword, "postgres"); state != "" {
			t.Errorf("%s locks out the members: %s", line, state)
		}
	}
}

// TestRepairedRuleIsRestored checks that, if a file of banned roles becomes unreadable, those roles stay locked out
// across a reload and a restart, until the file is repaired.
func TestRepairedRuleIsRestored(t *testing.T) {
	p := primaryWithClients(t)
	banned := p.WriteFile("banned", "bob\n")
	options := p.WriteFile("options", "reject\n")
	conf := settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone, Cluster: settings.ClusterParameters{
		HBA: []string{"host all @" + banned + " all @" + options, admitAll},
	}}
	p.Apply(conf)
	p.AwaitAdmitted("app")
	p.Must(os.Remove(banned))
	p.Apply(conf)
	p.AwaitAdmitted("")
	p.Stop(syscall.SIGINT)
	p.Start()
	p.AwaitAdmitted("")
	p.WriteFile("banned", "bob\n")
	p.Maintain()
	p.AwaitAdmitted("app")

	p.WriteFile("options", "rejekt\n") // Only PostgreSQL can find this error.
	p.Maintain()
	p.Maintain()
	p.AwaitAdmitted("")
	p.Maintain()
	if accessReportOf(p) == "" {
		t.Error("the line is not reported")
	}
	p.WriteFile("options", "reject\n")
	p.Maintain()
	p.AwaitAdmitted("app")
	if report := accessReportOf(p); report != "" {
		t.Errorf("still reported: %s", report)
	}
}

// TestInvalidMapKeepsNoOldMapping checks that an invalid line in pg_ident.conf does not keep a mapping in effect that
// was removed at the same time.
func TestInvalidMapKeepsNoOldMapping(t *testing.T) {
	p := pgtest.Primary(t)
	for _, line := range []string{"m /(SECRET app", "m a,SECRET app", "m @/no/such/file app", `m "SECRET app`} {
		p.Must(p.Host.ReplaceFile(filepath.Join(p.Host.DataDir, "pg_ident.conf"), []byte("# maps\n"+line+"\nm a b\n")))
		p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
		effective, err := os.ReadFile(p.Host.IdentFile())
		p.Must(err)
		if strings.Contains(string(effective), line) || !strings.Contains(string(effective), "\nm a b\n") {
			t.Errorf("PostgreSQL would keep its old maps:\n%s", effective)
		}
		if report := accessReportOf(p); !strings.Contains(report, "line 2 of") || strings.Contains(report, "SECRET") {
			t.Errorf("%s is reported as %q", line, report)
		}
	}
}

// TestOlderStateKeepsTheRules checks that the cluster's access rules survive the start during a rewind, and the start
// of an agent that has not read the newest cluster state yet.
func TestOlderStateKeepsTheRules(t *testing.T) {
	n := pgtest.NewNode(t)
	const ban = "host all bob all reject"
	current := settings.ClusterParameters{
		HBA: []string{ban, "default"}, ClosedByDefault: true, Node: "a", Incarnation: 1, Index: 9, Revision: 2,
	}
	for _, c := range []struct {
		name string
		next settings.ClusterParameters
		kept bool
	}{
		{"a rewind", settings.ClusterParameters{}, true},
		{"an empty state", settings.ClusterParameters{Node: "a"}, true},
		{"an old snapshot", settings.ClusterParameters{Node: "a", Incarnation: 1, Index: 8, Revision: 2}, true},
		{
			"a primary that waits for its standbys",
			settings.ClusterParameters{Node: "a", Incarnation: 1, Index: 10},
			true,
		},
		{"a newer revision", settings.ClusterParameters{Node: "a", Incarnation: 1, Index: 10, Revision: 3}, false},
		{"a recovered cluster", settings.ClusterParameters{Node: "a", Incarnation: 2}, false},
		{"a node that joined again", settings.ClusterParameters{Node: "b", Incarnation: 1}, false},
	} {
		n.Settings.Cluster().Store(nil)
		for _, g := range []settings.ClusterParameters{current, c.next} {
			_, err := n.Applier.Apply(settings.Desired{Cluster: g})
			n.Must(err)
		}
		rules, err := os.ReadFile(n.Host.HBAFile())
		n.Must(err)
		kept := strings.Contains(string(rules), ban) && !strings.Contains(string(rules), "0.0.0.0/0")
		if kept != c.kept {
			t.Errorf("%s:\n%s", c.name, rules)
		}
	}
}

// TestReportsQuoteNoValues checks that a server's reports, which viewers can read, name parameters but do not quote
// values that are hidden from viewers.
func TestReportsQuoteNoValues(t *testing.T) {
	p := pgtest.Primary(t)
	p.Host.IsValueVisible = nil
	p.SQL("ALTER SYSTEM SET session_preload_libraries = 'SECRET'")
	p.Must(os.WriteFile(p.Host.ConfigFile(), []byte("recovery_target_name = 'SECRET'\n"), 0o600))
	parameters := map[string]string{
		"shared_preload_libraries": "SECRET", "event_source": "SECRET", "max_files_per_process": "900",
	}
	p.Apply(settings.Desired{
		Phase: pgformat.Open, Nodes: pgtest.Everyone, Cluster: settings.ClusterParameters{Parameters: parameters},
	})
	check := func(name string) {
		t.Helper()
		var all string
		p.Eventually("reports "+name, func(o pgmanager.Observation) bool {
			p.Auditor.AuditNext()
			reports := append(view.SettingWarnings(o.Conditions), fmt.Sprint(o.Conditions), p.Startup.ExitReason(true))
			all = strings.Join(reports, "\n")
			return strings.Contains(all, name)
		})
		if strings.Contains(all, "SECRET") {
			t.Errorf("a value is quoted:\n%s", all)
		}
	}
	names := []string{"event_source", "session_preload_libraries", "recovery_target", "would fail to restart"}
	for _, name := range names {
		check(name)
	}
	p.Stop(syscall.SIGINT)
	wantFailedStart(p)
	if reason := p.Startup.ExitReason(true); reason == "" || strings.Contains(reason, "SECRET") {
		t.Errorf("the failed start is reported as %q", reason)
	}
	p.Start()
	check("failed to start with")
}

// TestOneFailedCheckKeepsTheRule checks that the periodic check replaces a working line only if the line fails twice in
// a row.
func TestOneFailedCheckKeepsTheRule(t *testing.T) {
	p := pgtest.Primary(t)
	line := "host all @" + p.WriteFile("banned", "bob\n") + " all @" + p.WriteFile("method", "reject\n")
	p.Apply(openWithRules(line, admitAll))
	for _, step := range []struct {
		file, text string
		replaced   bool
	}{
		{"banned", "", false},
		{"banned", "bob\n", false},
		{"method", "rejekt\n", false},
		{"method", "reject\n", false},
		{"banned", "", false},
		{"banned", "", true},
		{"banned", "", true},
		{"banned", "bob\n", false},
	} {
		p.WriteFile(step.file, step.text)
		p.Maintain()
		if report := accessReportOf(p); (report != "") != step.replaced {
			t.Fatalf("%+v: %q", step, report)
		}
	}
}

// TestExposureEndsWithReload checks that a trust rule is reported until the server has loaded rules without it.
func TestExposureEndsWithReload(t *testing.T) {
	n := pgtest.NewForeignNode(t)
	const local = "local all all peer\n"
	n.Edit("pg_hba.conf", func(string) string { return local + "host all all 127.0.0.0/8 trust\n" })
	n.StartUnmanaged()
	n.SQLAsOwner("CREATE ROLE app LOGIN; CREATE ROLE bob LOGIN")
	n.Host.HBA = n.Adopt().HBA
	n.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	n.Maintain()
	n.Edit("pg_hba.conf", func(s string) string { return strings.Replace(s, "/8 trust", "/8 rejekt", 1) })
	n.Maintain()
	n.AwaitAdmitted("app bob")
	if n.Observe().Rules == nil {
		t.Error("the trust line is still loaded, and not reported")
	}
	n.Edit("pg_hba.conf", func(s string) string { return strings.Replace(s, "rejekt", "trust", 1) })
	n.Maintain()
	n.Edit("pg_hba.conf", func(s string) string { return strings.Replace(s, "/8 trust", "/8 reject", 1) })
	n.Maintain()
	if rules := n.Observe().Rules; rules != nil {
		t.Errorf("still reported: %v", rules)
	}
	n.AwaitAdmitted("")
}

// TestInvalidOptionsAreNotQuoted checks that neither the report nor the agent's log quotes any part of an option.
func TestInvalidOptionsAreNotQuoted(t *testing.T) {
	n := pgtest.NewNode(t)
	var log strings.Builder
	n.Host.Log = slog.New(slog.NewTextHandler(&log, nil))
	const twoWords = "host all bob all ldap ldapbindpasswd=two SECRET"
	_, err := n.Applier.Apply(settings.Desired{Phase: pgformat.Open, Cluster: settings.ClusterParameters{HBA: []string{
		twoWords, "host all bob all radius radiussecrets=a,@SECRET", "host all bob all ldap ldapbindpasswd=a @SECRET",
		"host bob ldap ldapbindpasswd=a,@SECRET",
	}}})
	n.Must(err)
	settings.RecordRefusedRules(n.Access, n.Host.HBAFile(), []settings.RefusedRule{{
		Line: slices.Index(n.Access.Written(), twoWords) + 1, Message: "option not in name=value format: SECRET",
	}})
	if all := log.String() + fmt.Sprint(n.Access.Report().Load().Invalid); strings.Contains(all, "SECRET") ||
		!n.Access.Refused()[twoWords] {
		t.Error(all)
	}
}

// TestValidationCountsAllFiles checks that the files of unchanged lines count towards the size limit during validation,
// as they do when the rules are written.
func TestValidationCountsAllFiles(t *testing.T) {
	p := pgtest.Primary(t)
	large := p.WriteFile("large", "bob\n#"+strings.Repeat("x", settings.MaxAuthBytes*2/3))
	old, added := "host all @"+large+" all ldap ldapserver=x ldapprefix=SECRET", "local all @"+large+" reject"
	p.Apply(openWithRules(old))
	for _, lines := range [][]string{{old, added}, {added, old}} {
		changes, err := p.Validator.ValidateParameters(p.Ctx(), settings.ClusterParameters{HBA: lines})
		p.Must(err)
		require.Len(t, changes, 1, lines)
		require.NotEmpty(t, changes[0].Refused, lines)
		require.NotContains(t, changes[0].New, "SECRET", lines)
	}
}

// TestClientsTryTheNextHost gives clients a host list whose first server is not ready for writes, and whose second
// server is a writable primary. The clients have to reach the second server, although libpq tries no other host after
// most errors.
func TestClientsTryTheNextHost(t *testing.T) {
	first, open := pgtest.Primary(t), pgtest.Primary(t)
	for _, n := range []*pgtest.Node{first, open} {
		n.SQL("CREATE ROLE app LOGIN PASSWORD 'app'")
	}
	open.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	list := fmt.Sprintf("host=%s,%s port=%d,%d user=app password=app dbname=postgres "+
		"connect_timeout=30 target_session_attrs=read-write",
		first.Host.Address, open.Host.Address, first.Host.Port, open.Host.Port)
	wantConnectionTo := func(want *pgtest.Node) {
		t.Helper()
		psql := first.Host.Tools().Path("psql")
		cmd := exec.CommandContext(t.Context(), psql, "-XAtc", "SELECT current_setting('port')", list)
		out, err := cmd.CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != strconv.Itoa(want.Host.Port) {
			t.Errorf("psql reaches %q, not %s (%v)", got, want.Host.Name, err)
		}
		c, err := pgx.Connect(want.Ctx(), list)
		if err != nil {
			t.Errorf("pgx: %v", err)
			return
		}
		defer pgxutil.Close(c)
		var port string
		err = c.QueryRow(want.Ctx(), "SELECT current_setting('port')").Scan(&port)
		if err != nil || port != strconv.Itoa(want.Host.Port) {
			t.Errorf("pgx reaches %q, not %s (%v)", port, want.Host.Name, err)
		}
	}
	for _, phase := range []pgformat.Phase{pgformat.Closed, pgformat.Members} {
		first.Apply(settings.Desired{Phase: phase, Nodes: pgtest.Everyone})
		wantConnectionTo(open)
	}
	// A client that accepts any server is admitted, and can write in the same session once the server is open.
	reader, err := pgx.Connect(first.Ctx(), strings.Replace(list, "read-write", "any", 1))
	first.Must(err)
	defer pgxutil.Close(reader)
	const write = "CREATE TEMP TABLE t()"
	if _, err := reader.Exec(first.Ctx(), write); err == nil || !strings.Contains(err.Error(), "25006") {
		t.Errorf("a write before the server is open returned %v, want SQLSTATE 25006", err)
	}
	first.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	_, err = reader.Exec(first.Ctx(), write)
	require.NoError(t, err, "a write failed after the server was opened")
	wantConnectionTo(first)

	first.Stop(3) // SIGQUIT
	_, err = first.Applier.Apply(settings.Desired{})
	first.Must(err)
	first.Start() // The server starts as a standby without an upstream.
	wantConnectionTo(open)
}

// TestStartOmitsClientRulesAfterFailure checks that, after an invalid pg_hba.conf line has prevented a start, the next
// start omits the user's lines.
func TestStartOmitsClientRulesAfterFailure(t *testing.T) {
	n := pgtest.NewNode(t, func(c *host.Config) { c.HBA = []string{"host all all 10.0.0.0/8 scram-sha-257"} })
	_, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	_, err = n.Applier.Apply(settings.Desired{})
	n.Must(err)
	n.Launch()
	require.Error(t, n.Cmd.Wait(), "PostgreSQL started despite the invalid line, so the test proves nothing")
	n.Cmd = nil
	_, err = n.Applier.Apply(settings.Desired{})
	n.Must(err)
	n.Start()
}

// TestStoppedWhileStarting checks that an interrupted start is not blamed on the client rules. Otherwise the next start
// would refuse the clients.
func TestStoppedWhileStarting(t *testing.T) {
	const line = "host all app 10.0.0.0/8 scram-sha-256"
	for _, hasUserLines := range []bool{false, true} {
		n := pgtest.NewNode(t, func(c *host.Config) {
			if hasUserLines {
				c.HBA = []string{line}
			}
		})
		n.CopyDB()
		_, err := n.Applier.Apply(settings.Desired{})
		n.Must(err)
		n.Launch()
		n.Stop(syscall.SIGQUIT)
		if hasUserLines {
			n.Startup.MarkStopped()
		}
		_, err = n.Applier.Apply(settings.Desired{})
		n.Must(err)
		want := "host all all 0.0.0.0/0 scram-sha-256"
		if hasUserLines {
			want = line
		}
		b, err := os.ReadFile(n.Host.HBAFile())
		require.NoError(t, err, "with user-supplied lines %t", hasUserLines)
		require.Contains(t, string(b), want, "with user-supplied lines %t", hasUserLines)
	}
}

// TestBadHBALine checks that clients can log in despite an invalid line. PostgreSQL would otherwise ignore the whole
// file, and a new primary would refuse all clients.
func TestBadHBALine(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE app LOGIN PASSWORD 'app'")
	for _, bad := range []string{"host all all 10.0.0.0/33 md5", "hots all all all md5", "local all all peer map"} {
		p.Host.HBA = []string{"host all app 127.0.0.0/8 scram-sha-256", bad}
		p.Apply(settings.Desired{Phase: pgformat.Closed})
		p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
		p.Eventually("lets the client in",
			func(pgmanager.Observation) bool { return p.Login("app", "app", "postgres") == "" })
		if report := accessReportOf(p); !strings.Contains(report, strings.TrimSuffix(bad, " map")) {
			t.Errorf("%s is reported as %q", bad, report)
		}
	}
	p.Host.HBA = []string{"host all all all open"}
	p.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	p.Eventually("rejects the client",
		func(pgmanager.Observation) bool { return p.Login("app", "app", "postgres") == "28000" })
}

func TestHBAPhases(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE app LOGIN PASSWORD 'app'")
	for _, tc := range []struct {
		phase pgformat.Phase
		boss  string
	}{
		{pgformat.Open, ""},
		{pgformat.Closed, "28000"},
		{pgformat.Members, ""},
		{pgformat.Open, ""},
	} {
		p.Apply(settings.Desired{Phase: tc.phase, Nodes: pgtest.Everyone})
		boss, app := p.Login("boss", p.Host.SuperuserPassword, "postgres"), p.Login("app", "app", "postgres")
		if boss != tc.boss || app != "" {
			t.Errorf("phase %s: superuser %q want %q, client %q", tc.phase, boss, tc.boss, app)
		}
		p.Observe() // The agent is never locked out.
	}
	if got := p.Login("boss", "wrong", "postgres"); got != "28P01" {
		t.Errorf("wrong password: %q", got)
	}
}

// accessReportOf returns the text of the problems that a node reports about its access rules.
func accessReportOf(n *pgtest.Node) string {
	return strings.Join(view.AccessProblems(n.Observe().Conditions), "")
}

// openWithRules returns the configuration of an open server with the given cluster-wide pg_hba.conf lines.
func openWithRules(lines ...string) settings.Desired {
	return settings.Desired{
		Phase: pgformat.Open, Nodes: pgtest.Everyone, Cluster: settings.ClusterParameters{HBA: lines},
	}
}
