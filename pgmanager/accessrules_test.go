package pgmanager

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
)

const admitAll = "host all all 127.0.0.0/8 scram-sha-256"

// primaryWithClients returns a primary with the roles app and bob, whose password is x.
func primaryWithClients(t *testing.T) *node {
	p := primary(t)
	p.sql("CREATE ROLE app LOGIN PASSWORD 'x'; CREATE ROLE bob LOGIN PASSWORD 'x'")
	return p
}

// writeFile writes a file that PostgreSQL's account can read, and returns its path.
func (n *node) writeFile(name, text string) string {
	n.t.Helper()
	path := filepath.Join(n.dir, name)
	n.must(os.WriteFile(path, []byte(text), 0o644))
	return path
}

// awaitAdmitted waits until the server admits exactly the given ones of the roles app and bob.
func (n *node) awaitAdmitted(want string) {
	n.t.Helper()
	n.eventually("admits only: "+want, func(Observation) bool {
		var admitted []string
		for _, role := range []string{"app", "bob"} {
			if n.login(role, "x", "postgres") == "" {
				admitted = append(admitted, role)
			}
		}
		return strings.Join(admitted, " ") == want
	})
}

func (n *node) maintain() {
	n.t.Helper()
	n.must(n.MaintainAccessRules(n.ctx()))
}

// A strict line that does not load must not hand its clients to the laxer line after it.
func TestInvalidRuleFailsClosed(t *testing.T) {
	p := primaryWithClients(t)
	fifo := filepath.Join(p.dir, "fifo")
	p.must(syscall.Mkfifo(fifo, 0o644))
	cases := map[string]string{ // the line, and who may still log in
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
		"host all @" + p.writeFile("empty", "") + " all reject":                 "",
		"host all @" + p.writeFile("outer", "@/SECRET\n") + " all reject":       "",
		"host all bob all @" + p.writeFile("method", "SECRET\n"):                "",
		"include " + p.writeFile("more", "host all bob all SECRET\n"):           "",
	}
	for line, admitted := range cases {
		t.Log(line)
		p.apply(Conf{Phase: pgconf.Open, Nodes: everyone, Given: Given{HBA: []string{admitAll}}})
		p.awaitAdmitted("app bob")
		p.apply(Conf{Phase: pgconf.Open, Nodes: everyone, Given: Given{HBA: []string{line, admitAll}}})
		p.awaitAdmitted(admitted)
		if report := strings.Join(view.AccessProblems(p.answer().Conditions), ""); !strings.Contains(report, "rejected") || strings.Contains(report, "SECRET") {
			t.Errorf("%s is reported as %q", line, report)
		}
		if state := p.login("boss", p.cfg.SuperuserPassword, "postgres"); state != "" {
			t.Errorf("%s locks out the members: %s", line, state)
		}
	}
}

// A list of banned roles that becomes unreadable keeps them out through a reload and a restart, until it is repaired.
func TestInvalidRuleHeals(t *testing.T) {
	p := primaryWithClients(t)
	banned := p.writeFile("banned", "bob\n")
	options := p.writeFile("options", "reject\n")
	conf := Conf{Phase: pgconf.Open, Nodes: everyone, Given: Given{
		HBA: []string{"host all @" + banned + " all @" + options, admitAll},
	}}
	p.apply(conf)
	p.awaitAdmitted("app")
	p.must(os.Remove(banned))
	p.apply(conf)
	p.awaitAdmitted("")
	p.end(syscall.SIGINT)
	p.start()
	p.awaitAdmitted("")
	p.writeFile("banned", "bob\n")
	p.maintain()
	p.awaitAdmitted("app")

	p.writeFile("options", "rejekt\n") // Only PostgreSQL can find this error.
	p.maintain()
	p.maintain()
	p.awaitAdmitted("")
	p.maintain()
	if strings.Join(view.AccessProblems(p.answer().Conditions), "") == "" {
		t.Error("the line is not reported")
	}
	p.writeFile("options", "reject\n")
	p.maintain()
	p.awaitAdmitted("app")
	if report := strings.Join(view.AccessProblems(p.answer().Conditions), ""); report != "" {
		t.Errorf("still reported: %s", report)
	}
}

// An adopted server reports the invalid and the trusting lines of its own file, and fails closed after its restart.
func TestAdoptedRules(t *testing.T) {
	n := users(t)
	banned, method := n.writeFile("banned", "bob\n"), n.writeFile("method", "trust\n")
	n.edit("pg_hba.conf", func(string) string {
		return "local all all peer\nhost all @" + banned + " all reject\nhost all all 127.0.0.0/8 @" + method + "\n"
	})
	n.serve()
	n.asOwner("CREATE ROLE app LOGIN; CREATE ROLE bob LOGIN")
	n.cfg.HBA = n.adopt().HBA
	conf := Conf{Phase: pgconf.Open, Nodes: everyone}
	n.apply(conf)
	proxies := []fsm.Node{{Proxy: fsm.Proxy{Sources: everyone}}}
	if pgconf.FindExposure(n.answer().Rules, "", proxies).Code == "" {
		t.Error("the trust line is not reported")
	}
	n.must(os.Remove(banned))
	n.maintain()
	if report := strings.Join(view.AccessProblems(n.answer().Conditions), ""); !strings.Contains(report, "keeps its former rules") {
		t.Errorf("the invalid line is reported as %q", report)
	}
	n.awaitAdmitted("app")
	n.end(syscall.SIGINT)
	_, err := n.Apply(conf)
	n.must(err)
	n.start()
	n.awaitAdmitted("")
	n.maintain()
	if o := n.answer(); !strings.Contains(strings.Join(view.AccessProblems(o.Conditions), ""), `"host all all all" are rejected`) ||
		strings.Contains(strings.Join(view.AccessProblems(o.Conditions), ""), "former") || pgconf.FindExposure(o.Rules, "", proxies).Code != "" {
		t.Errorf("after the restart: %q, %v", strings.Join(view.AccessProblems(o.Conditions), ""), o.Rules)
	}
}

// An invalid line of pg_ident.conf must not keep a mapping in force that was removed at the same time.
func TestInvalidMapKeepsNoOldMapping(t *testing.T) {
	p := primary(t)
	for _, line := range []string{"m /(SECRET app", "m a,SECRET app", "m @/no/such/file app", `m "SECRET app`} {
		p.must(p.replace(filepath.Join(p.cfg.DataDir, "pg_ident.conf"), []byte("# maps\n"+line+"\nm a b\n"), 0o600))
		p.apply(Conf{Phase: pgconf.Open, Nodes: everyone})
		inForce, err := os.ReadFile(p.cfg.identFile())
		p.must(err)
		if strings.Contains(string(inForce), line) || !strings.Contains(string(inForce), "\nm a b\n") {
			t.Errorf("PostgreSQL would keep its old maps:\n%s", inForce)
		}
		if report := strings.Join(view.AccessProblems(p.answer().Conditions), ""); !strings.Contains(report, "line 2 of") || strings.Contains(report, "SECRET") {
			t.Errorf("%s is reported as %q", line, report)
		}
	}
}

// The start during a rewind, and an agent that has not read the newest state yet, keep the cluster's rules.
func TestOlderStateKeepsTheRules(t *testing.T) {
	n := newNode(t)
	const ban = "host all bob all reject"
	current := Given{
		HBA: []string{ban, "default"}, ClosedByDefault: true, Node: "a", Incarnation: 1, Index: 9, Revision: 2,
	}
	for _, c := range []struct {
		name string
		next Given
		kept bool
	}{
		{"a rewind", Given{}, true},
		{"an empty state", Given{Node: "a"}, true},
		{"an old snapshot", Given{Node: "a", Incarnation: 1, Index: 8, Revision: 2}, true},
		{"a primary that waits for its standbys", Given{Node: "a", Incarnation: 1, Index: 10}, true},
		{"a newer revision", Given{Node: "a", Incarnation: 1, Index: 10, Revision: 3}, false},
		{"a recovered cluster", Given{Node: "a", Incarnation: 2}, false},
		{"a node that joined again", Given{Node: "b", Incarnation: 1}, false},
	} {
		n.given.Store(nil)
		for _, g := range []Given{current, c.next} {
			_, err := n.Apply(Conf{Given: g})
			n.must(err)
		}
		rules, err := os.ReadFile(n.cfg.hbaFile())
		n.must(err)
		kept := strings.Contains(string(rules), ban) && !strings.Contains(string(rules), "0.0.0.0/0")
		if kept != c.kept {
			t.Errorf("%s:\n%s", c.name, rules)
		}
	}
}

// The reports of a server, which viewers can read, name parameters and quote no value that is hidden from viewers.
func TestReportsQuoteNoValues(t *testing.T) {
	p := primary(t)
	p.cfg.IsValueVisible = nil
	p.sql("ALTER SYSTEM SET session_preload_libraries = 'SECRET'")
	p.must(os.WriteFile(p.cfg.ConfigFile, []byte("recovery_target_name = 'SECRET'\n"), 0o600))
	p.apply(Conf{Phase: pgconf.Open, Nodes: everyone, Given: Given{Parameters: map[string]string{
		"shared_preload_libraries": "SECRET", "event_source": "SECRET", "max_files_per_process": "900",
	}}})
	check := func(name string) {
		t.Helper()
		var all string
		p.eventually("reports "+name, func(o Observation) bool {
			p.polls = 0
			all = strings.Join(append(view.SettingWarnings(o.Conditions), fmt.Sprint(o.Conditions), p.LastWords(true)), "\n")
			return strings.Contains(all, name)
		})
		if strings.Contains(all, "SECRET") {
			t.Errorf("a value is quoted:\n%s", all)
		}
	}
	for _, name := range []string{"event_source", "session_preload_libraries", "recovery_target", "would not start"} {
		check(name)
	}
	p.end(syscall.SIGINT)
	p.failsToStart()
	if words := p.LastWords(true); words == "" || strings.Contains(words, "SECRET") {
		t.Errorf("the failed start is reported as %q", words)
	}
	p.start()
	check("did not start with")
}

// The periodic check replaces a working line only if the line fails twice in a row.
func TestOneFailedCheckKeepsTheRule(t *testing.T) {
	p := primary(t)
	line := "host all @" + p.writeFile("banned", "bob\n") + " all @" + p.writeFile("method", "reject\n")
	p.apply(Conf{Phase: pgconf.Open, Nodes: everyone, Given: Given{HBA: []string{line, admitAll}}})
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
		p.writeFile(step.file, step.text)
		p.maintain()
		if report := strings.Join(view.AccessProblems(p.answer().Conditions), ""); (report != "") != step.replaced {
			t.Fatalf("%+v: %q", step, report)
		}
	}
}

// An exposure is reported until the server has loaded rules without it.
func TestExposureEndsWithReload(t *testing.T) {
	n := users(t)
	const local = "local all all peer\n"
	n.edit("pg_hba.conf", func(string) string { return local + "host all all 127.0.0.0/8 trust\n" })
	n.serve()
	n.asOwner("CREATE ROLE app LOGIN; CREATE ROLE bob LOGIN")
	n.cfg.HBA = n.adopt().HBA
	n.apply(Conf{Phase: pgconf.Open, Nodes: everyone})
	n.maintain()
	n.edit("pg_hba.conf", func(s string) string { return strings.Replace(s, "/8 trust", "/8 rejekt", 1) })
	n.maintain()
	n.awaitAdmitted("app bob")
	if n.answer().Rules == nil {
		t.Error("the trust line is still loaded, and not reported")
	}
	n.edit("pg_hba.conf", func(s string) string { return strings.Replace(s, "rejekt", "trust", 1) })
	n.maintain()
	n.edit("pg_hba.conf", func(s string) string { return strings.Replace(s, "/8 trust", "/8 reject", 1) })
	n.maintain()
	if rules := n.answer().Rules; rules != nil {
		t.Errorf("still reported: %v", rules)
	}
	n.awaitAdmitted("")
}

// Neither the report nor the agent's log quotes a part of an option.
func TestInvalidOptionsAreNotQuoted(t *testing.T) {
	n := newNode(t)
	var log strings.Builder
	n.log = slog.New(slog.NewTextHandler(&log, nil))
	const twoWords = "host all bob all ldap ldapbindpasswd=two SECRET"
	_, err := n.Apply(Conf{Phase: pgconf.Open, Given: Given{HBA: []string{
		twoWords, "host all bob all radius radiussecrets=a,@SECRET", "host all bob all ldap ldapbindpasswd=a @SECRET",
		"host bob ldap ldapbindpasswd=a,@SECRET",
	}}})
	n.must(err)
	n.recordRefusedRules(n.cfg.hbaFile(), []refusedRule{{
		Line: slices.Index(n.access.written, twoWords) + 1, Message: "option not in name=value format: SECRET",
	}})
	if all := log.String() + fmt.Sprint(n.access.report.Load().invalid); strings.Contains(all, "SECRET") ||
		!n.access.refused[twoWords] {
		t.Error(all)
	}
}

// Validation counts the files of the lines that stay towards the limit, as writing the rules does.
func TestValidationCountsAllFiles(t *testing.T) {
	p := primary(t)
	large := p.writeFile("large", "bob\n#"+strings.Repeat("x", maxAuthBytes*2/3))
	old, added := "host all @"+large+" all ldap ldapserver=x ldapprefix=SECRET", "local all @"+large+" reject"
	p.apply(Conf{Phase: pgconf.Open, Nodes: everyone, Given: Given{HBA: []string{old}}})
	for _, lines := range [][]string{{old, added}, {added, old}} {
		changes, err := p.Judge(p.ctx(), Given{HBA: lines})
		p.must(err)
		if len(changes) != 1 || changes[0].Refused == "" || strings.Contains(changes[0].Then, "SECRET") {
			t.Errorf("%q: %+v", lines, changes)
		}
	}
}
