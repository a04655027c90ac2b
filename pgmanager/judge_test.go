package pgmanager

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
	"matriarch/transport/pki"
)

// TestGivenParameters: PostgreSQL judges what operators set before it is set, the node's own configuration stands above it, and a mistake that gets
// through all the same is left out until there is another word.
func TestGivenParameters(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t)
	p.cfg.Parameters["work_mem"] = "7MB"
	changes, err := p.Judge(p.ctx(), Given{Parameters: map[string]string{
		"work_mem": "64MB", "geqo": "off", "max_locks_per_transaction": "300", "log_connections": "on", "no_such_parameter": "1", "maintenance_work_mem": "12 apples", "random_page_cost": "-1",
		"log_line_prefix": "", "synchronous_standby_names": "", "primary_conninfo": "", "default_transaction_read_only": "true",
		"fsync": "off", "shared_preload_libraries": "no_such_library", "myapp.tenant": "x", "superuser_reserved_connections": "50", "dynamic_library_path": "/x", "unix_socket_permissions": "0000",
	}})
	p.must(err)
	want := []Change{
		{Name: "default_transaction_read_only", Refused: "no server that takes writes"},
		{Name: "dynamic_library_path", Refused: "without $libdir"},
		{Name: "fsync", Refused: "may not be set"},
		{Name: "geqo", When: AtOnce},
		{Name: "log_connections", When: NewSessions},
		{Name: "log_line_prefix", When: AtOnce},
		{Name: "maintenance_work_mem", Refused: "invalid value"},
		{Name: "max_locks_per_transaction", When: AtRestart},
		{Name: "myapp.tenant", When: AtOnce},
		{Name: "no_such_parameter", Refused: "no such parameter"},
		{Name: "primary_conninfo", Refused: "sets it itself"},
		{Name: "random_page_cost", Refused: "outside the valid range"},
		{Name: "shared_preload_libraries", Refused: "no_such_library is not installed"},
		{Name: "superuser_reserved_connections", Refused: "50 connections would be reserved"},
		{Name: "synchronous_standby_names", Refused: "sets it itself"},
		{Name: "unix_socket_permissions", Refused: "connects through the socket"},
		{Name: "work_mem", When: AtOnce, Own: "7MB"},
	}
	same := cmp.Comparer(func(a, b Change) bool {
		return a.Name == b.Name && a.Own == b.Own && (a.Refused == b.Refused || b.Refused != "" && strings.Contains(a.Refused, b.Refused) || a.Refused != "" && strings.Contains(b.Refused, a.Refused)) &&
			(a.When == b.When || a.Refused != "")
	})
	if diff := cmp.Diff(want, changes, same, cmpopts.EquateEmpty()); diff != "" {
		t.Error(diff)
	}
	c, err := p.Connect(p.ctx())
	p.must(err)
	defer closeConn(c)
	if _, err := c.Exec(p.ctx(), "LOAD 'plpgsql'"); err != nil {
		t.Fatal(err)
	}
	if why := session(p.ctx(), c, "plpgsql.variable_conflict", "sometimes"); !strings.Contains(why, "invalid value") || session(p.ctx(), c, "plpgsql.variable_conflict", "error") != "" {
		t.Errorf("a library's parameter: %q", why)
	}
	reload := func(g Given) {
		t.Helper()
		_, err := p.Apply(Conf{Phase: pgconf.Open, Given: g})
		p.must(err)
		p.must(p.Reload(p.ctx()))
	}
	reload(Given{Parameters: map[string]string{"work_mem": "64MB", "geqo": "off", "no_such_parameter": "1"}})
	if mem, geqo := value[string](p, "SELECT current_setting('work_mem')"), value[string](p, "SELECT current_setting('geqo')"); mem != "7MB" || geqo != "off" {
		t.Errorf("work_mem %s, geqo %s", mem, geqo)
	}
	again, err := New(p.cfg, p.log)
	p.must(err)
	defer again.Close()
	if g := again.given.Load(); g == nil || g.Parameters["geqo"] != "off" {
		t.Errorf("an agent that starts anew knows %+v", g)
	}
	tried := map[string]string{"work_mem": "9MB"}
	if changes, err := p.Judge(p.ctx(), Given{Parameters: tried, Tried: tried}); err != nil || len(changes) == 0 || changes[len(changes)-1].Own != "" {
		t.Errorf("a trial: %+v, %v", changes, err)
	}
	reload(Given{Parameters: tried, Tried: tried})
	if mem := value[string](p, "SELECT current_setting('work_mem')"); mem != "9MB" {
		t.Errorf("on trial work_mem is %s", mem)
	}
	p.sql("ALTER SYSTEM SET work_mem = '5MB'")
	if changes, err := p.Judge(p.ctx(), Given{Parameters: map[string]string{"work_mem": "8MB"}}); err != nil || len(changes) != 1 || changes[0].System != "5MB" {
		t.Errorf("beside ALTER SYSTEM: %+v, %v", changes, err)
	}
	p.sql("ALTER SYSTEM RESET work_mem")
	reload(Given{})
	if geqo := value[string](p, "SELECT current_setting('geqo')"); geqo != "on" {
		t.Errorf("geqo %s", geqo)
	}
}

// TestStartJudgesReloads: a reload takes settings with which no start succeeds. They are refused before they are set, each for its own fault, and a server that got one all the
// same starts with what it had, and lets go of that with its next restart.
func TestStartJudgesReloads(t *testing.T) {
	p := primary(t)
	cert, key := issue(t, newCA(t, testCluster), pki.PostgresCert{NodeID: string(p.id), Hosts: []string{p.cfg.Host}}, time.Now())
	p.must(p.os.Do(func() error {
		return errors.Join(os.WriteFile(filepath.Join(p.cfg.DataDir, "server.crt"), cert, 0o600), os.WriteFile(filepath.Join(p.cfg.DataDir, "server.key"), key, 0o600))
	}))
	with := func(more map[string]string) Given {
		all := map[string]string{"ssl": "on"}
		maps.Copy(all, more)
		return Given{Parameters: all, Revision: 7}
	}
	reload := func(g Given) {
		t.Helper()
		p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, Given: g})
	}
	reload(with(nil))
	for _, c := range []struct {
		set     map[string]string
		refused string // the names
	}{
		{set: map[string]string{"ssl_ciphers": "HIGH", "ssl_min_protocol_version": "TLSv1.3", "work_mem": "9MB", "max_wal_size": "1GB"}},
		{map[string]string{"ssl_ciphers": "foo", "ssl_prefer_server_ciphers": "off"}, "ssl_ciphers"},
		{map[string]string{"ssl_ecdh_curve": "foo"}, "ssl_ecdh_curve"},
		{map[string]string{"ssl_dh_params_file": "/nix"}, "ssl_dh_params_file"},
		{map[string]string{"ssl_ca_file": "nix"}, "ssl_ca_file"},
		{map[string]string{"ssl_crl_file": "/nix"}, "ssl_crl_file"},
		{map[string]string{"ssl_cert_file": "/nix"}, "ssl_cert_file"},
		{map[string]string{"ssl_min_protocol_version": "TLSv1.3", "ssl_max_protocol_version": "TLSv1.2"}, "ssl_max_protocol_version ssl_min_protocol_version"},
		{map[string]string{"wal_consistency_checking": "foo", "log_min_messages": "panic"}, "wal_consistency_checking"},
		{map[string]string{"max_wal_size": "20MB"}, "max_wal_size"},
		{map[string]string{"log_filename": "no/such.log", "log_file_mode": "0400"}, "log_file_mode log_filename"},
	} {
		changes, err := p.Judge(p.ctx(), with(c.set))
		p.must(err)
		var refused []string
		for _, ch := range changes {
			if ch.Refused != "" {
				refused = append(refused, ch.Name)
			}
		}
		if got := strings.Join(refused, " "); got != c.refused {
			t.Errorf("%v: refused %q: %+v", c.set, got, changes)
		}
	}

	p.end(syscall.SIGINT)
	p.start()
	p.answer() // and writes down what it started with
	reload(with(map[string]string{"ssl_ciphers": "foo", "ssl_min_protocol_version": "TLSv1.3"}))
	if changes, err := p.Judge(p.ctx(), with(map[string]string{"ssl_ciphers": "foo", "ssl_ecdh_curve": "prime256v1"})); err != nil || changes[0].Refused != "" {
		t.Errorf("a good value beside a bad one that is there: %+v, %v", changes, err)
	}
	p.end(syscall.SIGINT)
	p.failsToStart()
	p.start()
	inForce := "SELECT concat_ws(' ', current_setting('ssl'), current_setting('ssl_ciphers'), current_setting('ssl_min_protocol_version'))"
	if got := value[string](p, inForce); got != "on HIGH:MEDIUM:+3DES:!aNULL TLSv1.3" {
		t.Errorf("it started with %s", got)
	}
	if o := p.answer(); !strings.HasPrefix(view.Describe(o.Conditions.Find(fsm.SettingsReverted)), "PostgreSQL did not start with ssl_ciphers = 'foo' of revision 7 (could not set the cipher list") {
		t.Errorf("told: %s", view.Describe(o.Conditions.Find(fsm.SettingsReverted)))
	}
	reload(with(map[string]string{"ssl_ciphers": "HIGH"}))
	p.eventually("forgets the value, and waits for a restart", func(o Observation) bool {
		p.polls = 0
		return view.Describe(o.Conditions.Find(fsm.SettingsReverted)) == "" && slices.Equal(o.PendingRestart, []string{"ssl_ciphers"})
	})
	p.end(syscall.SIGINT)
	p.start()
	if got, o := value[string](p, inForce), p.answer(); got != "on HIGH TLSv1.2" || len(o.PendingRestart) > 0 {
		t.Errorf("after another start: %s, waits for %v", got, o.PendingRestart)
	}
}

// TestLinesAreJudged: PostgreSQL reads new lines of pg_hba.conf before they are set; one that it refuses would be left out, and the next might let in whom it was to keep out.
func TestLinesAreJudged(t *testing.T) {
	p := primary(t)
	good := []string{
		"hostssl all all all cert", "host all all 10.0.0.0 255.0.0.0 md5", "hostssl all app 10.0.0.0/8 scram-sha-256 clientcert=verify-full", `local "my db" all peer map=x`, "host all all all ldap ldapserver=x ldapprefix=y",
	}
	bad := []string{
		"host all all 10.0.0.0 md5", "host all all 10.0.0.0/8 ldap", "local all all cert", `host "all all all md5`, "host all all 10.0.0.0/8 rejekt", "host all all all reject foo=bar", "host all all 10.0.0.0/99 reject",
	}
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, Given: Given{HBA: []string{"host all all 10.1.0.0 md5"}}}) // one that is there already is nobody's change
	if report := strings.Join(view.AccessProblems(p.answer().Conditions), ""); !strings.Contains(report, "host all all 10.1.0.0 md5") {
		t.Errorf("the line is reported as %q", report)
	}
	changes, err := p.Judge(p.ctx(), Given{HBA: slices.Concat([]string{pgconf.DefaultLine, "host all all 10.1.0.0 md5"}, good, bad)})
	p.must(err)
	var refused []string
	for _, ch := range changes {
		if ch.Name != "pg_hba.conf" || ch.Refused == "" {
			t.Errorf("%+v", ch)
		}
		refused = append(refused, ch.Then)
	}
	if diff := cmp.Diff(bad, refused); diff != "" {
		t.Error(diff)
	}
	if left, _ := filepath.Glob(filepath.Join(p.cfg.SocketDir, ".matriarch-*")); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}
