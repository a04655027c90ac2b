package citus_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/test/harness/citustest"
)

func TestPasswordsReachAllGroupsAndDatabases(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	const password = `it's a\\secret`
	f.Servers[0].Exec(citustest.AppDB, "SET log_statement = none", "CREATE ROLE shop LOGIN PASSWORD $$"+password+"$$")
	if !f.Servers[0].Real { // The stand-in copies no roles, and checks connections only for superusers.
		f.Servers[0].Exec(citustest.AppDB, "ALTER ROLE shop SUPERUSER")
		f.Servers[1].Exec(citustest.AppDB, "CREATE ROLE shop LOGIN PASSWORD $$"+password+"$$")
	}
	expectStored := func(want bool) {
		t.Helper()
		for _, w := range f.Wants() {
			for g, s := range f.Servers {
				var isStored bool
				s.Get(w.Database, &isStored, "SELECT EXISTS (SELECT FROM pg_dist_authinfo WHERE rolename = 'shop')")
				if isStored != want {
					t.Errorf("group %d, database %s: the password is stored: %t", g, w.Database, isStored)
				}
			}
		}
	}
	for role, want := range map[string]string{"shop": "cannot log in", "nobody": "does not exist"} {
		err := f.Pool.Admin.SetPassword(t.Context(), f.Want(), role, "wrong")
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("role %s: got %v, want %q", role, err, want)
		}
	}
	expectStored(false)
	require.NoError(t, f.Pool.Admin.SetPassword(t.Context(), f.Want(), "shop", password))
	expectStored(true)

	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	unprepared := f.Want()
	unprepared.Database = "unprepared" // The new database must not wait for this one's passwords.
	_, err := f.Pool.Reconcile(interrupted, f.Term, unprepared)
	require.ErrorIs(t, err, context.Canceled)

	f.Servers[2], f.ExtraDatabases = citustest.NewServer(t).Create(), []string{"second"}
	if !f.Servers[0].Real {
		f.Servers[2].Exec("postgres", "CREATE ROLE shop")
	}
	f.ReconcileUntilSynced()
	expectStored(true)
}

func TestReaderOfAllDataSeesNoPassword(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	for _, s := range f.Servers {
		s.Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off", "CREATE ROLE shop", "CREATE ROLE blog",
			"INSERT INTO pg_dist_authinfo VALUES (0, 'shop', 'password=hidden'), (0, 'blog', 'password=hidden')")
	}
	// The worker becomes like an adopted server, whose statistics already contain the passwords.
	f.Servers[1].Exec(citustest.AppDB, "SET citus.enable_ddl_propagation = off",
		"ALTER TABLE pg_dist_authinfo DISABLE ROW LEVEL SECURITY, ALTER authinfo SET STATISTICS -1",
		"ANALYZE pg_dist_authinfo", "DROP TABLE matriarch.conductor")
	f.ReconcileUntilSynced()
	for g, s := range f.Servers {
		s.Exec(citustest.AppDB, "ANALYZE pg_dist_authinfo")
		for _, table := range []string{"pg_dist_authinfo", "pg_statistic"} {
			t.Logf("group %d, table %s", g, table)
			s.Exec(citustest.AppDB, "SET ROLE pg_read_all_data", fmt.Sprintf(
				"DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM %s r WHERE r::text ~ 'password=hidden'); END $$", table))
		}
	}
}

// TestPasswordIsStoredDuringCopy checks that two writers of the same row of pg_dist_authinfo do not collide.
func TestPasswordIsStoredDuringCopy(t *testing.T) {
	t.Parallel()
	s := citustest.NewCluster(t, 0).Servers[0]
	s.Exec(citustest.AppDB, "CREATE ROLE shop")
	copier, writer := s.Session(citustest.AppDB), s.Session(citustest.AppDB)
	_, err := copier.Exec(t.Context(), "BEGIN; INSERT INTO pg_dist_authinfo VALUES (0, 'shop', 'password=old')")
	require.NoError(t, err)
	stored := make(chan error, 1)
	go func() { stored <- citus.StoreLocalPassword(t.Context(), writer, "shop", "new") }()
	s.Eventually("the second writer waits", func(context.Context) (isWaiting bool) {
		s.Get(citustest.AppDB, &isWaiting, "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)")
		return isWaiting
	})
	_, err = copier.Exec(t.Context(), "COMMIT")
	require.NoError(t, err)
	require.NoError(t, <-stored)
	var info string
	s.Get(citustest.AppDB, &info, "SELECT authinfo FROM pg_dist_authinfo WHERE rolename = 'shop'")
	require.Contains(t, info, "new")
}
