package citus_test

import (
	"io"
	"net"
	"strings"
	"testing"

	"matriarch/citus/plan"
	"matriarch/internal/view/citusview"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/soak"
)

// TestDroppedDatabaseStaysAway: a restore that begins with CREATE DATABASE must not find an empty one.
func TestDroppedDatabaseStaysAway(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	there := func() (there bool) {
		f.Servers[0].Get("postgres", &there, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)", citustest.AppDB)
		return there
	}
	f.Servers[0].Exec("postgres", "DROP DATABASE "+citustest.AppDB+" WITH (FORCE)")
	for range 3 { // the first one meets a broken session
		rep, _ := f.Pool.Reconcile(t.Context(), f.Term, f.Want())
		if there() {
			t.Fatal("an empty database is back")
		}
		if d := f.Pool.Admin.Status(t.Context(), f.Wants())[0]; d.InSync() ||
			!strings.Contains(citusview.Join(d.Problems), "was dropped on group") || len(d.Differences) > 0 {
			t.Errorf("status %+v", d)
		}
		if len(rep.Differences) > 0 || rep.Synced {
			t.Errorf("%+v", rep)
		}
	}
	if err := f.Pool.EnsureDatabase(t.Context(), f.Term, f.Servers[0].Addr, citustest.AppDB); err == nil || there() {
		t.Errorf("made again: %v", err)
	}
	f.Servers[0].Exec("postgres", "CREATE DATABASE "+citustest.AppDB)
	f.Settle()
	if len(f.Agreed()) != 1 {
		t.Error("the new database has no metadata")
	}
}

// TestDatabaseFoundIsNoted: one that was there before Matriarch is not made again, either.
func TestDatabaseFoundIsNoted(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	f.Servers[0].Exec("postgres", "CREATE DATABASE web")
	f.Extra = []string{"web"}
	f.Settle()
	if left := f.Pool.CloseUnlistedDatabases([]string{citustest.AppDB}); len(left) != 1 || left[0] != "web" {
		t.Errorf("left %v", left)
	}
	f.Extra = nil
	f.Servers[0].Exec("postgres", "DROP DATABASE web") // without FORCE: no session of ours is there
	f.Extra = []string{"web"}
	_, _ = f.Round()
	var there bool
	if f.Servers[0].Get("postgres", &there, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = 'web')"); there {
		t.Error("an empty database is back")
	}
}

// TestOwnersWithoutAWay: Citus makes and copies tables as their owner. One that cannot log in between the nodes is named.
func TestOwnersWithoutAWay(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.Items(10)
	status := func() string { return citusview.Join(f.Pool.Admin.Status(t.Context(), f.Wants())[0].Problems) }
	if got := status(); got != "" {
		t.Fatal(got)
	}
	c := f.Servers[0]
	c.Exec(citustest.AppDB, "CREATE ROLE matriarch_links", "CREATE ROLE team", `CREATE ROLE "The Shop" LOGIN`, `ALTER TABLE items OWNER TO "The Shop"`)
	if got := status(); !strings.Contains(got, "role The Shop owns table public.items") || !strings.Contains(got, "group 0") {
		t.Errorf("%q, want the role, its table and where it cannot get in", got)
	}
	c.Exec(citustest.AppDB, "GRANT matriarch_links TO team", `GRANT team TO "The Shop"`) // membership by way of another role counts in pg_hba.conf
	if got := status(); got != "" {
		t.Error(got)
	}
	c.Exec(citustest.AppDB, `ALTER ROLE "The Shop" NOLOGIN`)
	if got := status(); !strings.Contains(got, `ALTER ROLE "The Shop" LOGIN`) {
		t.Error(got)
	}
}

// TestTryPools: a port is worth nothing until a pool there leads to the PostgreSQL beside it.
func TestTryPools(t *testing.T) {
	soak.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0, "cluster_name = 'c1'")
	c1 := f.Servers[0]
	b := c1.Standby() // says that it is c1, too
	forward := func(host string, to plan.Addr) int {
		ln, err := net.Listen("tcp", host+":0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = ln.Close() })
		go func() {
			for {
				in, err := ln.Accept()
				if err != nil {
					return
				}
				go func() {
					defer func() { _ = in.Close() }()
					out, err := net.Dial("tcp", to.String())
					if err != nil {
						return
					}
					defer func() { _ = out.Close() }()
					go func() { _, _ = io.Copy(out, in) }()
					_, _ = io.Copy(in, out)
				}()
			}
		}()
		return ln.Addr().(*net.TCPAddr).Port
	}
	port := forward(c1.Addr.Host, c1.Addr)
	for name, c := range map[string]struct {
		port    int
		servers map[string]plan.Addr
		says    []string // empty: fine
	}{
		"works":           {port, map[string]plan.Addr{"c1": c1.Addr}, nil},
		"nothing listens": {1, map[string]plan.Addr{"c1": c1.Addr}, []string{"c1: "}},
		"another " +
			"server": {port, map[string]plan.Addr{"c2": c1.Addr}, []string{`connects to PostgreSQL on node "c1"`}},
		"one of two nodes has no pool": {port, map[string]plan.Addr{"c1": c1.Addr, "c2": b.Addr}, []string{"c2: "}},
	} {
		err := f.Pool.Admin.CheckPoolers(t.Context(), c.port, c.servers, []string{citustest.AppDB})
		if (err == nil) != (c.says == nil) {
			t.Errorf("%s: %v", name, err)
			continue
		}
		for _, want := range c.says {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %s", name, err, want)
			}
		}
	}
}
