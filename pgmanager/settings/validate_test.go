package settings_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
	"matriarch/transport/pki"
)

// TestClusterParameters checks that PostgreSQL validates cluster parameters before they are set, and that the node's
// own configuration takes precedence. An invalid parameter that is set anyway is omitted until the parameters change.
func TestClusterParameters(t *testing.T) {
	p := pgtest.Primary(t)
	p.Host.Parameters["work_mem"] = "7MB"
	changes, err := p.Validator.ValidateParameters(p.Ctx(), settings.ClusterParameters{Parameters: map[string]string{
		"work_mem":                       "64MB",
		"geqo":                           "off",
		"max_locks_per_transaction":      "300",
		"log_connections":                "on",
		"no_such_parameter":              "1",
		"maintenance_work_mem":           "12 apples",
		"random_page_cost":               "-1",
		"log_line_prefix":                "",
		"synchronous_standby_names":      "",
		"primary_conninfo":               "",
		"default_transaction_read_only":  "true",
		"fsync":                          "off",
		"shared_preload_libraries":       "no_such_library",
		"myapp.tenant":                   "x",
		"superuser_reserved_connections": "50",
		"dynamic_library_path":           "/x",
		"unix_socket_permissions":        "0000",
	}})
	p.Must(err)
	want := []settings.Change{
		{Name: "default_transaction_read_only", Refused: "no server that accepts writes"},
		{Name: "dynamic_library_path", Refused: "must include $libdir"},
		{Name: "fsync", Refused: "cannot be set"},
		{Name: "geqo", When: settings.AtOnce},
		{Name: "log_connections", When: settings.ForNewSessions},
		{Name: "log_line_prefix", When: settings.AtOnce},
		{Name: "maintenance_work_mem", Refused: "invalid value"},
		{Name: "max_locks_per_transaction", When: settings.AtRestart},
		{Name: "myapp.tenant", When: settings.AtOnce},
		{Name: "no_such_parameter", Refused: "no such parameter"},
		{Name: "primary_conninfo", Refused: "Matriarch manages this parameter"},
		{Name: "random_page_cost", Refused: "outside the valid range"},
		{Name: "shared_preload_libraries", Refused: "no_such_library is not installed"},
		{Name: "superuser_reserved_connections", Refused: "reserved connections (50)"},
		{Name: "synchronous_standby_names", Refused: "Matriarch manages this parameter"},
		{Name: "unix_socket_permissions", Refused: "connect through the Unix socket"},
		{Name: "work_mem", When: settings.AtOnce, NodeValue: "7MB"},
	}
	same := cmp.Comparer(func(a, b settings.Change) bool {
		sameRefusal := a.Refused == b.Refused ||
			b.Refused != "" && strings.Contains(a.Refused, b.Refused) ||
			a.Refused != "" && strings.Contains(b.Refused, a.Refused)
		return a.Name == b.Name && a.NodeValue == b.NodeValue && sameRefusal &&
			(a.When == b.When || a.Refused != "")
	})
	if diff := cmp.Diff(want, changes, same, cmpopts.EquateEmpty()); diff != "" {
		t.Error(diff)
	}
	t.Run("shared memory", func(t *testing.T) {
		if p.Host.Tools().Version.Major() < 15 {
			t.Skip("this version cannot compute the size of its shared memory")
		}
		changes, err := p.Validator.ValidateParameters(p.Ctx(), settings.ClusterParameters{
			Parameters: map[string]string{"max_files_per_process": "500", "max_locks_per_transaction": "1000000000"},
		})
		require.NoError(t, err)
		require.Len(t, changes, 2)
		require.Empty(t, changes[0].Refused)
		require.Contains(t, changes[1].Refused, "shared memory")
	})
	c, err := p.Sessions.Connect(p.Ctx())
	p.Must(err)
	defer pgxutil.Close(c)
	_, err = c.Exec(p.Ctx(), "LOAD 'plpgsql'")
	require.NoError(t, err)
	why := settings.ValidateInSession(p.Ctx(), c, "plpgsql.variable_conflict", "sometimes")
	if !strings.Contains(why, "invalid value") ||
		settings.ValidateInSession(p.Ctx(), c, "plpgsql.variable_conflict", "error") != "" {
		t.Errorf("a library's parameter: %q", why)
	}
	reload := func(g settings.ClusterParameters) {
		t.Helper()
		_, err := p.Applier.Apply(settings.Desired{Phase: pgformat.Open, Cluster: g})
		p.Must(err)
		p.Must(p.Applier.Reload(p.Ctx()))
	}
	reload(settings.ClusterParameters{Parameters: map[string]string{
		"work_mem": "64MB", "geqo": "off",
		"no_such_parameter": "1",
	}})
	mem := pgtest.Value[string](p, "SELECT current_setting('work_mem')")
	if geqo := pgtest.Value[string](p, "SELECT current_setting('geqo')"); mem != "7MB" || geqo != "off" {
		t.Errorf("work_mem %s, geqo %s", mem, geqo)
	}
	again, err := pgmanager.New(p.Host.Config, p.Host.Log)
	p.Must(err)
	defer again.Close()
	if g := again.Settings.Cluster().Load(); g == nil || g.Parameters["geqo"] != "off" {
		t.Errorf("a restarted agent loaded %+v", g)
	}
	tried := map[string]string{"work_mem": "9MB"}
	changes, err = p.Validator.ValidateParameters(p.Ctx(),
		settings.ClusterParameters{Parameters: tried, OnTrial: tried})
	require.NoError(t, err, "a trial")
	require.NotEmpty(t, changes, "a trial")
	require.Empty(t, changes[len(changes)-1].NodeValue, "a trial")
	reload(settings.ClusterParameters{Parameters: tried, OnTrial: tried})
	if mem := pgtest.Value[string](p, "SELECT current_setting('work_mem')"); mem != "9MB" {
		t.Errorf("on trial work_mem is %s", mem)
	}
	p.SQL("ALTER SYSTEM SET work_mem = '5MB'")
	next := settings.ClusterParameters{Parameters: map[string]string{"work_mem": "8MB"}}
	changes, err = p.Validator.ValidateParameters(p.Ctx(), next)
	require.NoError(t, err, "with a value from ALTER SYSTEM")
	require.Len(t, changes, 1)
	require.Equal(t, "5MB", changes[0].AlterSystemValue)
	p.SQL("ALTER SYSTEM RESET work_mem")
	reload(settings.ClusterParameters{})
	if geqo := pgtest.Value[string](p, "SELECT current_setting('geqo')"); geqo != "on" {
		t.Errorf("geqo %s", geqo)
	}
}

// TestValidationTriesAStart uses values that a reload accepts but that prevent a start. Validation refuses exactly the
// parameters at fault. A server that gets such a value anyway starts with its previous value, and uses the corrected
// value after its next restart.
func TestValidationTriesAStart(t *testing.T) {
	p := pgtest.Primary(t)
	subject := pki.PostgresCert{NodeID: string(p.ID), Hosts: []string{p.Host.Address}}
	cert, key := pgtest.IssueCertificate(t, pgtest.NewCA(t, pgtest.ClusterID), subject, time.Now())
	p.Must(p.Host.Account.Do(func() error {
		return errors.Join(os.WriteFile(filepath.Join(p.Host.DataDir, "server.crt"), cert, 0o600),
			os.WriteFile(filepath.Join(p.Host.DataDir, "server.key"), key, 0o600))
	}))
	with := func(more map[string]string) settings.ClusterParameters {
		all := map[string]string{"ssl": "on"}
		maps.Copy(all, more)
		return settings.ClusterParameters{Parameters: all, Revision: 7}
	}
	reload := func(g settings.ClusterParameters) {
		t.Helper()
		p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, Cluster: g})
	}
	curve := "ssl_ecdh_curve"
	if p.Host.Tools().Version.Major() >= 18 {
		curve = "ssl_groups"
	}
	reload(with(nil))
	for _, c := range []struct {
		set     map[string]string
		refused string // the names of the refused parameters
	}{
		{
			set: map[string]string{
				"ssl_ciphers": "HIGH", "ssl_min_protocol_version": "TLSv1.3", "work_mem": "9MB",
				"max_wal_size": "1GB",
			},
		},
		{map[string]string{"ssl_ciphers": "foo", "ssl_prefer_server_ciphers": "off"}, "ssl_ciphers"},
		{map[string]string{curve: "foo"}, curve},
		{map[string]string{"ssl_dh_params_file": "/nix"}, "ssl_dh_params_file"},
		{map[string]string{"ssl_ca_file": "nix"}, "ssl_ca_file"},
		{map[string]string{"ssl_crl_file": "/nix"}, "ssl_crl_file"},
		{map[string]string{"ssl_cert_file": "/nix"}, "ssl_cert_file"},
		{
			map[string]string{"ssl_min_protocol_version": "TLSv1.3", "ssl_max_protocol_version": "TLSv1.2"},
			"ssl_max_protocol_version ssl_min_protocol_version",
		},
		{map[string]string{"wal_consistency_checking": "foo", "log_min_messages": "panic"}, "wal_consistency_checking"},
		{map[string]string{"max_wal_size": "20MB"}, "max_wal_size"},
		{map[string]string{"log_filename": "no/such.log", "log_file_mode": "0400"}, "log_file_mode log_filename"},
	} {
		changes, err := p.Validator.ValidateParameters(p.Ctx(), with(c.set))
		p.Must(err)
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

	p.Stop(syscall.SIGINT)
	p.Start()
	p.Observe() // This also records the values of the successful start.
	reload(with(map[string]string{"ssl_ciphers": "foo", "ssl_min_protocol_version": "TLSv1.3"}))
	next := with(map[string]string{"ssl_ciphers": "foo", curve: "prime256v1"})
	changes, err := p.Validator.ValidateParameters(p.Ctx(), next)
	require.NoError(t, err, "a valid value was refused because of an existing invalid one")
	require.Empty(t, changes[0].Refused, changes)
	p.Stop(syscall.SIGINT)
	wantFailedStart(p)
	p.Start()
	effectiveQuery := "SELECT concat_ws(' ', current_setting('ssl'), current_setting('ssl_ciphers'), " +
		"current_setting('ssl_min_protocol_version'))"
	if got := pgtest.Value[string](p, effectiveQuery); got != "on HIGH:MEDIUM:+3DES:!aNULL TLSv1.3" {
		t.Errorf("the server started with %s", got)
	}
	const want = "PostgreSQL failed to start with ssl_ciphers = 'foo' of revision 7 (could not set the "
	if o := p.Observe(); !strings.HasPrefix(describeReverted(o), want) {
		t.Errorf("unexpected report: %s", describeReverted(o))
	}
	reload(with(map[string]string{"ssl_ciphers": "HIGH"}))
	p.Eventually("stops reporting the failed value, and needs a restart", func(o pgmanager.Observation) bool {
		p.Auditor.AuditNext()
		return describeReverted(o) == "" && slices.Equal(o.PendingRestart, []string{"ssl_ciphers"})
	})
	p.Stop(syscall.SIGINT)
	p.Start()
	if got, o := pgtest.Value[string](p, effectiveQuery), p.Observe(); got != "on HIGH TLSv1.2" ||
		len(o.PendingRestart) > 0 {
		t.Errorf("after another start: %s, with a restart pending for %v", got, o.PendingRestart)
	}
}

// TestAccessRulesAreValidated checks that PostgreSQL tests new pg_hba.conf lines before they are set, because a line
// that it refuses cannot be applied as written.
func TestAccessRulesAreValidated(t *testing.T) {
	p := pgtest.Primary(t)
	good := []string{
		"hostssl all all all cert", "host all all 10.0.0.0 255.0.0.0 md5",
		"hostssl all app 10.0.0.0/8 scram-sha-256 clientcert=verify-full", `local "my db" all peer map=x`,
		"host all all all radius radiusservers=127.0.0.1 radiussecrets=y",
	}
	bad := []string{
		"host all all 10.0.0.0 md5", "host all all 10.0.0.0/8 ldap", "local all all cert", `host "all all all md5`,
		"host all all 10.0.0.0/8 rejekt", "host all all all reject foo=bar", "host all all 10.0.0.0/99 reject",
	}
	// An invalid line that is already set does not count as a change.
	p.Apply(settings.Desired{
		Phase: pgformat.Members, Nodes: pgtest.Everyone,
		Cluster: settings.ClusterParameters{HBA: []string{"host all all 10.1.0.0 md5"}},
	})
	if report := accessReportOf(p); !strings.Contains(report, "host all all 10.1.0.0 md5") {
		t.Errorf("the line is reported as %q", report)
	}
	lines := slices.Concat([]string{pgformat.DefaultLine, "host all all 10.1.0.0 md5"}, good, bad)
	changes, err := p.Validator.ValidateParameters(p.Ctx(), settings.ClusterParameters{HBA: lines})
	p.Must(err)
	var refused []string
	for _, ch := range changes {
		if ch.Name != "pg_hba.conf" || ch.Refused == "" {
			t.Errorf("unexpected change: %+v", ch)
		}
		refused = append(refused, ch.New)
	}
	if diff := cmp.Diff(bad, refused); diff != "" {
		t.Error(diff)
	}
	if left, _ := filepath.Glob(filepath.Join(p.Host.SocketDir, ".matriarch-*")); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestValidationRevealsNoFile(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["archive_command"] = "SECRET" })
	key := p.WriteFile("key", "SECRET\n")
	refused := func(g settings.ClusterParameters) {
		t.Helper()
		changes, err := p.Validator.ValidateParameters(p.Ctx(), g)
		accepted := err == nil && (len(changes) == 0 || changes[0].Refused == "")
		if answer := fmt.Sprint(changes, err); accepted || strings.Contains(answer, "SECRET") {
			t.Fatalf("%+v: %s", g, answer)
		}
	}
	refused(settings.ClusterParameters{Parameters: map[string]string{"ARCHIVE_COMMAND": "x"}})
	fifo, loop := filepath.Join(p.Dir, "fifo"), p.WriteFile("loop", "@loop @loop\n")
	large := p.WriteFile("large", "a\n")
	p.Must(errors.Join(syscall.Mkfifo(fifo, 0o644), os.Truncate(large, 1<<30)))
	for _, line := range []string{
		"@" + key + " all all all trust", "include " + key, `"include" ` + key, "# x\ninclude " + key, `host all \`,
		"host all all all @" + key, "host all all all trust @" + key, "host all all 10.0.0.0 @" + key + " trust",
		"host all @" + p.WriteFile("nested", "@/SECRET\n") + " all reject",
	} {
		refused(settings.ClusterParameters{HBA: []string{line}})
	}
	for _, file := range []string{
		fifo, loop, large, p.Dir, "/dev/urandom", "/proc/self/environ", "/proc/version",
		p.WriteFile("device", "a, @/dev/zero\n"), p.WriteFile("directive", "include "+fifo+"\n"),
	} {
		refused(settings.ClusterParameters{HBA: []string{`host all @"` + file + `" all reject`}})
		refused(settings.ClusterParameters{Ident: []string{"m @" + file + " app"}})
	}
	refused(settings.ClusterParameters{Parameters: map[string]string{"ssl_ca_file": fifo}})
	roleList := settings.ClusterParameters{HBA: []string{"host all @" + key + " all reject"}}
	changes, err := p.Validator.ValidateParameters(p.Ctx(), roleList)
	require.NoError(t, err, "a list of roles is refused")
	require.Empty(t, changes, "a list of roles is refused")
}

func TestPostgreSQLValidatesMappings(t *testing.T) {
	p := pgtest.Primary(t)
	for line, wantRefused := range map[string]bool{
		"staff anna app":           false,
		`staff /^(?!root)(.*)$ \1`: false, // Go's regular expressions have no lookahead.
		`staff /^(?P<name>.*) app`: true,  // PostgreSQL's have no named groups.
		`staff "/^(a b" app`:       true,
		"staff anna":               true,
	} {
		changes, err := p.Validator.ValidateParameters(p.Ctx(), settings.ClusterParameters{Ident: []string{line}})
		require.NoError(t, err, line)
		require.Equal(t, wantRefused, len(changes) > 0, "refusals of %s: %v", line, changes)
	}
}

// TestValidationsQueue checks that concurrent validations use only one session, and that callers are refused when the
// queue is full.
func TestValidationsQueue(t *testing.T) {
	p := pgtest.Primary(t)
	p.Validator.Queue().Running <- struct{}{}
	results := make(chan error, settings.MaxValidations+1)
	var callers sync.WaitGroup
	for range cap(results) {
		callers.Go(func() {
			next := settings.ClusterParameters{Parameters: map[string]string{"a.b": "1"}}
			_, err := p.Validator.ValidateParameters(p.Ctx(), next)
			results <- err
		})
	}
	pgtest.Contains(t, <-results, "too many")
	const sessions = "SELECT count(*)::int FROM pg_stat_activity WHERE backend_type = 'client backend'"
	if n := pgtest.Value[int](p, sessions); n > 5 {
		t.Errorf("%d sessions are open while the callers wait", n)
	}
	<-p.Validator.Queue().Running
	callers.Wait()
	for range settings.MaxValidations {
		p.Must(<-results)
	}
}

func TestValidateNodeRules(t *testing.T) {
	p := pgtest.Primary(t)
	p.Host.HBA = []string{"hostssl all all all scram-sha-256", "host all all all radius", "default"}
	refusals, err := settings.ValidateNodeRules(p.Ctx(), p.Host)
	require.NoError(t, err)
	require.Len(t, refusals, 1)
	require.ErrorContains(t, refusals[0], "requires argument")
	p.Host.HBA = []string{"host all all all ldap ldapbindpasswd=two WORDS"}
	refusals, err = settings.ValidateNodeRules(p.Ctx(), p.Host)
	require.NoError(t, err)
	require.Len(t, refusals, 1)
	require.NotContains(t, refusals[0].Error(), "WORDS")
}
