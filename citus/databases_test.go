package citus_test

import (
	"io"
	"net"
	"strings"
	"testing"

	"matriarch/citus/cituswording"
	"matriarch/citus/plan"
	"matriarch/test/harness/citustest"
	"matriarch/test/harness/full"
)

// TestDroppedDatabaseIsNotRecreated checks that a dropped database is not created again. An empty database would make a
// restore fail that begins with CREATE DATABASE.
func TestDroppedDatabaseIsNotRecreated(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	exists := func() (found bool) {
		const query = "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)"
		f.Servers[0].Get("postgres", &found, query, citustest.AppDB)
		return found
	}
	f.Servers[0].Exec("postgres", "DROP DATABASE "+citustest.AppDB+" WITH (FORCE)")
	for range 3 { // The first round finds a broken session.
		rep, _ := f.Pool.Reconcile(t.Context(), f.Term, f.Want())
		if exists() {
			t.Fatal("the dropped database was created again")
		}
		if d := f.Pool.Admin.Status(t.Context(), f.Wants())[0]; d.InSync() ||
			!strings.Contains(cituswording.Join(d.Problems), "was dropped on group") || len(d.Differences) > 0 {
			t.Errorf("status %+v", d)
		}
		if len(rep.Differences) > 0 || rep.Synced {
			t.Errorf("report %+v, want no differences and not in sync", rep)
		}
	}
	if err := f.Pool.EnsureDatabase(t.Context(), f.Term, f.Servers[0].Addr, citustest.AppDB); err == nil || exists() {
		t.Errorf("EnsureDatabase created the dropped database again or did not fail: %v", err)
	}
	f.Servers[0].Exec("postgres", "CREATE DATABASE "+citustest.AppDB)
	f.ReconcileUntilSynced()
	if len(f.CheckMetadata()) != 1 {
		t.Error("the new database has no metadata")
	}
}

// TestPreexistingDatabaseIsNotRecreated checks that a dropped database is not created again even if Matriarch did not
// create it originally.
func TestPreexistingDatabaseIsNotRecreated(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	f.Servers[0].Exec("postgres", "CREATE DATABASE web")
	f.ExtraDatabases = []string{"web"}
	f.ReconcileUntilSynced()
	if left := f.Pool.CloseUnlistedDatabases([]string{citustest.AppDB}); len(left) != 1 || left[0] != "web" {
		t.Errorf("closed the sessions of databases %v, want only web", left)
	}
	f.ExtraDatabases = nil
	// FORCE is not needed, because the pool has closed its sessions.
	f.Servers[0].Exec("postgres", "DROP DATABASE web")
	f.ExtraDatabases = []string{"web"}
	_, _ = f.Reconcile()
	var exists bool
	f.Servers[0].Get("postgres", &exists, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = 'web')")
	if exists {
		t.Error("the dropped database was created again")
	}
}

// TestStatusReportsOwnersWhoCannotConnect checks that the status names a table owner who cannot log in between nodes.
// Citus creates and copies tables as their owner.
func TestStatusReportsOwnersWhoCannotConnect(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(10)
	status := func() string { return cituswording.Join(f.Pool.Admin.Status(t.Context(), f.Wants())[0].Problems) }
	if got := status(); got != "" {
		t.Fatal(got)
	}
	c := f.Servers[0]
	c.Exec(citustest.AppDB, "CREATE ROLE matriarch_links", "CREATE ROLE team", `CREATE ROLE "The Shop" LOGIN`,
		`ALTER TABLE items OWNER TO "The Shop"`)
	if got := status(); !strings.Contains(got, "role The Shop owns table public.items") ||
		!strings.Contains(got, "group 0") {
		t.Errorf("problems %q, want the role, its table and the group that refuses the role", got)
	}
	// Indirect membership of a role counts in pg_hba.conf.
	c.Exec(citustest.AppDB, "GRANT matriarch_links TO team", `GRANT team TO "The Shop"`)
	if got := status(); got != "" {
		t.Error(got)
	}
	c.Exec(citustest.AppDB, `ALTER ROLE "The Shop" NOLOGIN`)
	if got := status(); !strings.Contains(got, `ALTER ROLE "The Shop" LOGIN`) {
		t.Error(got)
	}
}

// TestCheckPoolers checks that a pooler port is accepted only if it leads to the PostgreSQL server of the same node.
func TestCheckPoolers(t *testing.T) {
	full.Only(t)
	t.Parallel()
	f := citustest.NewCluster(t, 0, "cluster_name = 'shop'", "matriarch.node_name = 'c1'")
	c1 := f.Servers[0]
	b := c1.StartStandby() // The standby has the same node name.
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
		wantErr []string // empty if the check should pass
	}{
		"working pooler":  {port, map[string]plan.Addr{"c1": c1.Addr}, nil},
		"nothing listens": {1, map[string]plan.Addr{"c1": c1.Addr}, []string{"c1: "}},
		"another server": {
			port, map[string]plan.Addr{"c2": c1.Addr}, []string{`connects to PostgreSQL on node "c1"`},
		},
		"one of two nodes has no pooler": {port, map[string]plan.Addr{"c1": c1.Addr, "c2": b.Addr}, []string{"c2: "}},
	} {
		err := f.Pool.Admin.CheckPoolers(t.Context(), c.port, c.servers, []string{citustest.AppDB})
		if (err == nil) != (c.wantErr == nil) {
			t.Errorf("%s: %v", name, err)
			continue
		}
		for _, want := range c.wantErr {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %s", name, err, want)
			}
		}
	}
}
