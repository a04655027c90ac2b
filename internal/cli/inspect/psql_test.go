package inspect

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestDSN(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "dsn", "--group", "1")
	if want := "connect_timeout='2' dbname='app' host='10.0.0.5,10.0.0.4' " +
		"keepalives_count='4' keepalives_idle='1' keepalives_interval='1' port='5432,5432' " +
		"sslmode='require' target_session_attrs='read-write' tcp_user_timeout='5000'\n"; got.Out != want {
		t.Errorf("%+v\nwant %s", got, want)
	}
	got = clitest.Invoke(t, f, "", "dsn", "--standby", "web")
	require.Contains(t, got.Out, "dbname='web'")
	require.Contains(t, got.Out, "prefer-standby")
	t.Setenv("PGSSLMODE", "verify-full")
	if got := clitest.Invoke(t, f, "", "dsn"); !strings.Contains(got.Out, "sslmode='verify-full'") {
		t.Errorf("the connection string overrides PGSSLMODE: %+v", got)
	}
	former := f.Leader.State.Nodes[viewtest.Work1]
	former.Report.Role, former.Report.Conditions = "primary", fsm.Conditions{{Code: fsm.WeakFence}}
	f.Leader.SinceKeepalive[former.ID] = time.Minute
	f.Leader.State.Nodes[former.ID] = former
	if got := clitest.Invoke(t, f, "", "dsn", "--group", "1"); !strings.Contains(got.Out, "host='10.0.0.5' ") {
		t.Errorf("a former primary that may still accept writes: %+v", got)
	}
	got = clitest.Invoke(t, f, "", "dsn", "--group", "9")
	require.NotZero(t, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "groups are 0, 1")
}

func TestDSNNamesProxies(t *testing.T) {
	f := clitest.NewFake()
	for id, n := range f.Leader.State.Nodes {
		if id != viewtest.Coord1 {
			n.Proxy.Address = n.Name + ":6433"
			f.Leader.State.Nodes[id] = n
		}
	}
	for args, want := range map[string]string{
		"dsn": "6433,6433,5432", "dsn --direct": "5432,5432,5432", "dsn --standby": "5432,5432,5432",
		"dsn --group 1": "5432,5432", "dsn --node work1-1": "5432",
	} {
		if got := clitest.Invoke(t, f, "", strings.Fields(args)...); !strings.Contains(got.Out, "port='"+want+"'") {
			t.Errorf("%s: %+v, want the ports %s", args, got, want)
		}
	}
}

func TestDSNOfAnyGroup(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "dsn", "--any-group")
	require.Contains(t, got.Out, "load_balance_hosts='random' port='5432,5432,5432,5432,5432'")
	require.Contains(t, got.Out, "target_session_attrs='read-write'")
	require.Contains(t, clitest.Invoke(t, f, "", "dsn", "--any-group", "--format", "jdbc").Out, "loadBalanceHosts=true")
	require.Contains(t, clitest.Invoke(t, f, "", "dsn", "--any-group", "--standby").Err, "cannot use --any-group")

	g := f.Leader.State.Groups[1]
	g.Retired = true
	f.Leader.State.Groups[1] = g
	require.Contains(t, clitest.Invoke(t, f, "", "dsn", "--any-group").Out, "port='5432,5432,5432'")
}

// TestPsqlRefusesDbname checks that -d is refused, because psql would use it instead of the connection string.
func TestPsqlRefusesDbname(t *testing.T) {
	t.Setenv("PATH", "") // Otherwise psql could replace the test process.
	for _, args := range []string{"-- -d x", "app -- -At -dx", "-- --dbname=x"} {
		if got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields("psql "+args)...); got.Code != 2 ||
			!strings.Contains(got.Err, "cannot pass -d") {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestRootSkipsPsqlWritableByOthers(t *testing.T) {
	clitest.SkipUnlessRoot(t)
	safe, owned, writable := t.TempDir(), t.TempDir(), t.TempDir()
	for _, dir := range []string{safe, owned, writable} {
		require.NoError(t, os.Symlink("program", filepath.Join(dir, "psql")))
		if err := os.WriteFile(filepath.Join(dir, "program"), nil, 0o700); err != nil { //nolint:gosec // a program
			t.Fatal(err)
		}
	}
	program := filepath.Join(writable, "program")
	err := errors.Join(os.Chown(owned, clitest.OtherUID, 0), os.Chown(program, 0, clitest.OtherUID),
		os.Chmod(program, 0o775)) //nolint:gosec // the mode under test
	require.NoError(t, err)
	for _, tc := range []struct{ binDir, path, want string }{
		{safe, owned, safe}, {owned, safe, safe}, {owned, owned, "."}, {"", owned, "."}, {writable, writable, "."},
	} {
		t.Setenv("PATH", tc.path)
		if got, err := findPsql(tc.binDir); filepath.Dir(got) != tc.want || (err != nil) != (got == "") {
			t.Errorf("%+v: got %q, %v", tc, got, err)
		}
	}
}
