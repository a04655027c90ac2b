package adopt_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

const applicationSQL = "CREATE ROLE app LOGIN PASSWORD 'app'; CREATE TABLE public.t AS SELECT 7 AS a; " +
	"GRANT SELECT ON public.t TO app; ALTER SYSTEM SET wal_receiver_status_interval = '99s'"

// startManaged starts the adopted server as the sentinel would, with its original access rules and parameters, and
// promotes it.
func startManaged(n *pgtest.Node, a adopt.Adoption) {
	n.T.Helper()
	n.Host.HBA, n.Host.Parameters = a.HBA, a.Parameters
	m, err := pgmanager.New(n.Host.Config, slog.New(slog.DiscardHandler))
	n.Must(err)
	n.Instance = m
	n.Must(os.RemoveAll(n.Host.ManagedFile()))
	n.Start()
	n.Promote()
	n.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	if got := pgtest.Value[int](n, "SELECT a FROM public.t"); got != 7 {
		n.T.Fatalf("the table holds %d", got)
	}
	if s := n.Login("app", "app", "postgres"); s != "" {
		n.T.Fatalf("the application is refused: %s", s)
	}
	if s := n.Login("app", "other", "postgres"); s != "28P01" {
		n.T.Fatalf("the application with another password: %q", s)
	}
	n.Must(n.Roles.Ensure(n.Ctx()))
}

func TestAdoptStopped(t *testing.T) {
	for _, tc := range []struct {
		name   string
		signal syscall.Signal
		conf   []string
	}{
		{"clean", syscall.SIGINT, nil},
		{"crashed", syscall.SIGKILL, []string{"wal_level = minimal", "max_wal_senders = 0"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			n := pgtest.NewForeignNode(t, tc.conf...)
			n.StartUnmanaged()
			n.SQLAsOwner(applicationSQL)
			n.Stop(tc.signal)
			a := n.Adopt()
			require.False(t, a.Running, a)
			require.Equal(t, n.Host.Port, a.Port)
			require.Equal(t, n.Host.SocketDir, a.SocketDir)
			require.EqualValues(t, 1, a.Timeline)
			require.Equal(t, "60", a.Parameters["max_connections"])
			notes := strings.Join(a.Notes, "\n")
			require.Contains(t, notes, "postgresql.auto.conf: wal_receiver_status_interval", "notes")
			require.Contains(t, notes, "will become synchronous", "notes")
			require.NotContains(t, notes, "weak", "notes")
			c, err := n.Host.ControlData(n.Ctx())
			n.Must(err)
			if c.State != "shut down" || c.WALLevel != "logical" {
				t.Fatalf("left %q, wal_level %s", c.State, c.WALLevel)
			}
			if pgtest.Exists(filepath.Join(n.Host.DataDir, "standby.signal")) {
				t.Error("the server has standby.signal before its first start")
			}
			n.Adopt() // A bootstrap that fails after the adoption repeats the adoption.
			startManaged(n, a)
			query := "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = '" + n.Host.Account.Name + "'"
			if p := pgtest.Value[string](n, query); p != "" {
				t.Errorf("the owner's role got a password: %q", p)
			}
			if got := pgtest.Value[string](n, "SHOW max_connections"); got != "60" {
				t.Errorf("max_connections is %s", got)
			}
		})
	}
}

func TestAdoptRunning(t *testing.T) {
	full.Only(t)
	n := pgtest.NewForeignNode(t, "synchronous_standby_names = ''")
	n.StartUnmanaged()
	n.SQLAsOwner(applicationSQL)
	hba := filepath.Join(n.Host.DataDir, "pg_hba.conf")
	conf := filepath.Join(n.Host.DataDir, "postgresql.conf")
	before, err := os.ReadFile(hba)
	n.Must(err)
	originalConf, err := os.ReadFile(conf)
	n.Must(err)
	a := n.Adopt()
	require.True(t, a.Running, a)
	require.Equal(t, hba, a.HBAFile)
	require.Equal(t, conf, a.ConfigFile)
	require.Contains(t, a.HBA, "host all app 127.0.0.0/8 md5")
	if now, err := os.ReadFile(conf); err != nil || !bytes.Equal(now, originalConf) {
		t.Fatalf("postgresql.conf was touched before there is a lease: %v", err)
	}
	pid, _ := n.Host.Postmaster.Running()
	n.Host.HBA = a.HBA
	for _, tc := range []struct {
		phase pgformat.Phase
		boss  string // The SQLSTATE of the superuser's TCP login; 28000 means that no rule matches.
	}{{pgformat.Closed, "28000"}, {pgformat.Members, ""}, {pgformat.Open, ""}} {
		syncNames := pgformat.SyncNames(1, []string{tc.phase.String()})
		n.Apply(settings.Desired{Phase: tc.phase, Nodes: pgtest.Everyone, SyncNames: syncNames})
		boss, app := n.Login("boss", n.Host.SuperuserPassword, "postgres"), n.Login("app", "app", "postgres")
		if boss != tc.boss || app != "" {
			t.Errorf("%s: superuser %q, want %q; application %q", tc.phase, boss, tc.boss, app)
		}
		n.Eventually("has the new synchronous_standby_names", func(o pgmanager.Observation) bool {
			return strings.Contains(o.SyncNames, tc.phase.String())
		})
	}
	if now, _ := n.Host.Postmaster.Running(); now != pid {
		t.Fatal("the server was restarted")
	}
	n.Eventually("reports the parameters that need a restart", func(o pgmanager.Observation) bool {
		return slices.Contains(o.PendingRestart, "wal_level")
	})
	log, err := os.ReadFile(filepath.Join(n.Dir, "users.log"))
	n.Must(err)
	for _, secret := range []string{n.Host.SuperuserPassword, n.Host.ReplicationPassword, "SCRAM-SHA-256$"} {
		if strings.Contains(string(log), secret) {
			t.Errorf("the server's log shows %q", secret)
		}
	}
	n.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	err = n.Server.FirstCommit(n.Ctx(), pgtest.Epoch(4))
	require.NoError(t, err)
	if l, err := n.State.Read(); err != nil || !cmp.Equal(l.Lineage, map[fsm.Timeline]fsm.Epoch{1: pgtest.Epoch(4)}) {
		t.Errorf("the timeline epochs are %v, want timeline 1 in the epoch of the adoption (%v)", l.Lineage, err)
	}

	n.Stop(syscall.SIGKILL)
	startManaged(n, a)
	if now, err := os.ReadFile(hba); err != nil || !bytes.Equal(now, before) {
		t.Errorf("the original pg_hba.conf was not restored (%v):\n%s", err, now)
	}
	n.Edit("pg_hba.conf", func(old string) string {
		return string(settings.WithManagedBlock([]byte(old), []byte("local all m trust\n")))
	})
	n.Stop(syscall.SIGINT)
	n.Start() // The file now looks as it would in a clone of another node.
	n.Apply(settings.Desired{Phase: pgformat.Members})
	if now, err := os.ReadFile(hba); err != nil || !bytes.Equal(now, before) {
		t.Errorf("the original pg_hba.conf has changed: %v", err)
	}
}

// TestAdoptRunningServerThatNeedsRestart checks that the adoption reports the parameters that prevent standbys from
// streaming, and that a server with wal_level = minimal still starts after a crash.
func TestAdoptRunningServerThatNeedsRestart(t *testing.T) {
	full.Only(t)
	n := pgtest.NewForeignNode(t, "wal_level = minimal", "max_wal_senders = 0", "listen_addresses = 'localhost'")
	n.StartUnmanaged()
	n.SQLAsOwner(applicationSQL)
	a := n.Adopt()
	notes := strings.Join(a.Notes, "\n")
	wantNotes := []string{
		"wal_level is minimal",
		"max_wal_senders is 0",
		"listen_addresses is 'localhost', which does not include " + n.Host.Address,
		"weak",
	}
	for _, want := range wantNotes {
		if !strings.Contains(notes, want) {
			t.Errorf("notes do not say %q: %s", want, notes)
		}
	}
	n.Apply(settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone})
	n.Stop(syscall.SIGKILL)
	startManaged(n, a)
}

func TestAdoptConfigurationElsewhere(t *testing.T) {
	full.Only(t)
	n := pgtest.NewForeignNode(t)
	etc := filepath.Join(n.Dir, "etc")
	n.Must(n.Host.MakeConfiguredDir(etc, 0o755))
	for _, f := range []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf"} {
		n.Must(os.Rename(filepath.Join(n.Host.DataDir, f), filepath.Join(etc, f)))
	}
	conf := filepath.Join(etc, "postgresql.conf")
	old, err := os.ReadFile(conf)
	n.Must(err)
	paths := "hba_file = '" + etc + "/pg_hba.conf'\nident_file = '" + etc + "/pg_ident.conf'\ninclude_dir 'conf.d'\n"
	n.Must(os.WriteFile(conf, append(old, paths...), 0o600))
	n.Must(n.Host.MakeConfiguredDir(filepath.Join(etc, "conf.d"), 0o755))
	more := "archive_mode = on\narchive_command = 'true %p'\nfsync = off\n" +
		"recovery_target_time = '2020-01-01 00:00:00+00'\npassword_encryption = md5\n" +
		"external_pid_file = '" + etc + "/pid'\nlog_destination = csvlog\nlog_directory = 'mylog'\n"
	included := filepath.Join(etc, "conf.d", "extra.conf")
	n.Must(os.WriteFile(included, []byte(more), 0o644)) //nolint:gosec // PostgreSQL's account reads it
	n.StartUnmanaged("-c", "config_file="+conf)
	n.SQLAsOwner(applicationSQL)
	n.Stop(syscall.SIGINT)
	a := n.Adopt()
	require.Equal(t, filepath.Join(etc, "postgresql.conf"), a.ConfigFile)
	require.Equal(t, filepath.Join(etc, "pg_hba.conf"), a.HBAFile)
	want := map[string]string{
		"archive_mode":        "on",
		"archive_command":     "true %p",
		"password_encryption": "md5",
		"log_statement":       "all",
		"fsync":               "",
		"external_pid_file":   "",
		"log_destination":     "csvlog",
		"log_directory":       "mylog",
	}
	for name, v := range want {
		if a.Parameters[name] != v {
			t.Errorf("the cluster parameter %s is %q, want %q", name, a.Parameters[name], v)
		}
	}
	notes := fmt.Sprint(a.Changes)
	for _, w := range []string{"fsync = 'off' becomes 'on'", "recovery_target_time = '2020-01-01"} {
		if !strings.Contains(notes, w) {
			t.Errorf("notes do not say %q: %s", w, notes)
		}
	}
	maps, err := os.ReadFile(filepath.Join(n.Host.DataDir, "pg_ident.conf"))
	require.NoError(t, err, "pg_ident.conf was not copied into the data directory")
	require.NotEmpty(t, maps)
	startManaged(n, a)
	const query = `SELECT current_setting('archive_command') || current_setting('fsync')
		|| current_setting('recovery_target_time')`
	if got := pgtest.Value[string](n, query); got != "true %pon" {
		t.Errorf("the effective parameters are %s", got)
	}
	const readFiles = "SELECT array_agg(DISTINCT sourcefile) FROM pg_file_settings"
	if got := pgtest.Value[[]string](n, readFiles); !slices.Contains(got, a.ConfigFile) {
		t.Errorf("runs with %v, without %s", got, a.ConfigFile)
	}
}

func TestAdoptRefusals(t *testing.T) {
	full.Only(t)
	n := pgtest.NewForeignNode(t)
	n.StartUnmanaged()
	n.SQLAsOwner(applicationSQL)
	hba := filepath.Join(n.Host.DataDir, "pg_hba.conf")
	before, err := os.ReadFile(hba)
	n.Must(err)
	expectRefusal := func(what string, words ...string) {
		t.Helper()
		a, err := n.Adopter.Inspect(n.Ctx())
		if err == nil {
			err = n.Adopter.Adopt(n.Ctx(), a)
		}
		require.Error(t, err, what)
		pgtest.Contains(t, err, words...)
		now, err := os.ReadFile(hba)
		n.Must(err)
		if strings.Contains(strings.ToLower(string(now)), "matriarch") ||
			pgtest.Exists(host.AdoptionRecordFile(n.Host.Config)) {
			t.Errorf("%s: the refused adoption changed a file", what)
		}
		if strings.Contains(n.SQLAsOwner("SELECT string_agg(rolname, ' ') FROM pg_roles"), "repl ") {
			t.Errorf("%s: the refused adoption created a role", what)
		}
	}
	signal := filepath.Join(n.Host.DataDir, "standby.signal")
	n.Must(os.WriteFile(signal, nil, 0o600))
	expectRefusal("a standby", "adopt its primary")
	n.Must(os.Remove(signal))

	port := n.Host.Port
	n.Host.Port = 1
	a, err := n.Adopter.Inspect(n.Ctx())
	require.Error(t, err, "wrong port: %+v", a)
	pgtest.Contains(t, err, fmt.Sprintf("listens on port %d, not 1", port), "--pg-listen")
	n.Host.Port = port

	n.Host.SystemID = "42"
	expectRefusal("another group", "expected 42")
	n.Host.SystemID = ""

	n.SQLAsOwner("CREATE ROLE boss")
	expectRefusal("an existing role with the superuser's name", "role boss exists", "rename")
	n.SQLAsOwner("DROP ROLE boss")

	n.Must(os.WriteFile(hba, append(slices.Clone(before), "nonsense\n"...), 0o600))
	expectRefusal("errors in pg_hba.conf", "errors in lines", hba)

	n.Must(os.WriteFile(hba, append([]byte("local all "+n.Host.Account.Name+" reject\n"), before...), 0o600))
	reloadAndAwaitLockout(n)
	_, err = n.Adopter.Inspect(n.Ctx())
	pgtest.Contains(t, err, "nothing was changed", "peer", "stop the server")
}

// reloadAndAwaitLockout reloads the server's configuration, and waits until the server refuses its own OS user.
func reloadAndAwaitLockout(n *pgtest.Node) {
	n.T.Helper()
	n.Must(n.Cmd.Process.Signal(syscall.SIGHUP))
	a := adopt.Adoption{SocketDir: n.Host.SocketDir, Port: n.Host.Port}
	for deadline := time.Now().Add(pgtest.Timeout); ; <-time.After(20 * time.Millisecond) {
		if _, err := n.Adopter.Psql(n.Ctx(), a, nil, "SELECT 1"); err != nil {
			return
		}
		if time.Now().After(deadline) {
			n.T.Fatal("the server still admits its OS user")
		}
	}
}

func TestAdoptRefusesStoppedStandby(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Stop(syscall.SIGINT)
	n := pgtest.NewNode(t, func(c *host.Config) { c.DataDir = s.Host.DataDir })
	_, err := n.Adopter.Inspect(n.Ctx())
	pgtest.Contains(t, err, "adopt its primary")
	n.Must(os.Remove(filepath.Join(s.Host.DataDir, "standby.signal")))
	_, err = n.Adopter.Inspect(n.Ctx())
	pgtest.Contains(t, err, "adopt its primary")
}

// TestAdoptedRules checks that an adopted server reports invalid lines and trust lines in its own pg_hba.conf, and that
// an invalid line admits no client after a restart.
func TestAdoptedRules(t *testing.T) {
	n := pgtest.NewForeignNode(t)
	banned, method := n.WriteFile("banned", "bob\n"), n.WriteFile("method", "trust\n")
	n.Edit("pg_hba.conf", func(string) string {
		return "local all all peer\nhost all @" + banned + " all reject\nhost all all 127.0.0.0/8 @" + method + "\n"
	})
	n.StartUnmanaged()
	n.SQLAsOwner("CREATE ROLE app LOGIN; CREATE ROLE bob LOGIN")
	n.Host.HBA = n.Adopt().HBA
	conf := settings.Desired{Phase: pgformat.Open, Nodes: pgtest.Everyone}
	n.Apply(conf)
	proxies := []fsm.Node{{Proxy: fsm.Proxy{Sources: pgtest.Everyone}}}
	if pgformat.FindExposure(n.Observe().Rules, "", proxies).Code == "" {
		t.Error("the trust line is not reported")
	}
	n.Must(os.Remove(banned))
	n.Maintain()
	report := strings.Join(view.AccessProblems(n.Observe().Conditions), "")
	if !strings.Contains(report, "still uses its previous access rules") {
		t.Errorf("the invalid line is reported as %q", report)
	}
	n.AwaitAdmitted("app")
	n.Stop(syscall.SIGINT)
	_, err := n.Applier.Apply(conf)
	n.Must(err)
	n.Start()
	n.AwaitAdmitted("")
	n.Maintain()
	o := n.Observe()
	problems := strings.Join(view.AccessProblems(o.Conditions), "")
	require.Contains(t, problems, `"host all all all" are rejected`, "after the restart")
	require.NotContains(t, problems, "previous access rules", "after the restart")
	require.Empty(t, pgformat.FindExposure(o.Rules, "", proxies).Code, "after the restart: %+v", o.Rules)
}

func TestChangedRulesApplyBeforeRestart(t *testing.T) {
	n := pgtest.NewForeignNode(t)
	const original = "local all all peer\nhost replication old all trust\nhost all app all trust\n" +
		"host all bob all trust\n"
	n.Edit("pg_hba.conf", func(string) string { return original })
	n.StartUnmanaged()
	n.SQLAsOwner("CREATE ROLE app LOGIN; CREATE ROLE bob LOGIN; CREATE ROLE old LOGIN REPLICATION")
	a := n.Adopt()
	apply := func(phase pgformat.Phase, lines []string) {
		n.Apply(settings.Desired{Phase: phase, Nodes: pgtest.Everyone, Cluster: settings.ClusterParameters{HBA: lines}})
	}
	for _, phase := range []pgformat.Phase{pgformat.Closed, pgformat.Members, pgformat.Open} {
		apply(phase, append([]string{"host all app all reject"}, a.HBA...))
		n.AwaitAdmitted("bob")
		standby, err := pgconn.Connect(n.Ctx(),
			fmt.Sprintf("host=%s port=%d user=old replication=true", n.Host.Address, n.Host.Port))
		n.Must(err)
		n.Must(standby.Close(n.Ctx()))
	}
	apply(pgformat.Open, a.HBA[:3])
	n.Must(n.Adopter.AdmitAgent(n.Ctx(), a))
	n.AwaitAdmitted("app")

	n.Edit("pg_hba.conf", func(string) string { return original }) // Another program rewrites the file.
	n.Must(n.Host.Postmaster.SignalReload())
	n.AwaitAdmitted("app bob")
	n.Maintain()
	n.AwaitAdmitted("app")

	n.Must(settings.RemoveMemberRules(n.Host))
	if now, err := os.ReadFile(a.HBAFile); string(now) != original {
		t.Errorf("the original pg_hba.conf was not restored (%v):\n%s", err, now)
	}
}

func TestNoReloadBeforeFirstApply(t *testing.T) {
	n := pgtest.NewForeignNode(t, "synchronous_standby_names = db2")
	n.StartUnmanaged()
	n.Adopt()
	n.Must(n.Applier.ReloadIfConfigured(n.Ctx()))
}
