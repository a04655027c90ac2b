package citus_test

import (
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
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
		d := f.Pool.Admin.Status(t.Context(), f.Wants())[0]
		require.False(t, d.InSync(), d)
		require.Contains(t, plan.JoinFindings(d.Problems), "was dropped on group")
		require.Empty(t, d.Differences)
		if len(rep.Differences) > 0 || rep.Synced {
			t.Errorf("report %+v, want no differences and not in sync", rep)
		}
	}
	err := f.Pool.EnsureDatabase(t.Context(), f.Term, f.Servers[0].Addr, citustest.AppDB)
	require.Error(t, err, "EnsureDatabase created the dropped database again or did not fail")
	require.False(t, exists())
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

// describeProblems returns the problems of one database, and checks that the Raft leader and the status agree on those
// that make queries fail.
func describeProblems(f *citustest.Cluster, want plan.Wanted) string {
	f.T.Helper()
	rep, err := f.Pool.Reconcile(f.T.Context(), f.Term, want)
	all := f.Pool.Admin.Status(f.T.Context(), []plan.Wanted{want})[0].Problems
	problems := plan.JoinFindings(slices.DeleteFunc(slices.Clone(all), func(p plan.Finding) bool {
		return p.Is(plan.OwnerCannotLogIn)
	}))
	if found := plan.JoinFindings(rep.Problems); found != problems || problems != "" && rep.Synced {
		f.T.Errorf("the status has the problems %q, but the leader has %q: %+v, %v", problems, found, rep, err)
	}
	return plan.JoinFindings(all)
}

// TestDroppedExtensionIsNotRecreated checks that a dropped extension is reported with its orphaned shards, also by a
// new Raft leader and on a new primary, and that the runbook's remedy works.
func TestDroppedExtensionIsNotRecreated(t *testing.T) {
	t.Parallel()
	const db = citustest.AppDB
	f := citustest.NewCluster(t, 1)
	f.ExtraDatabases = []string{"web"}
	f.ReconcileUntilSynced()
	f.CreateItems(10)
	worker := f.Servers[1]
	var shards []string
	worker.Get(db, &shards, `SELECT array(SELECT logicalrelid::text || '_' || shardid FROM pg_dist_shard
		JOIN pg_dist_placement USING (shardid) JOIN pg_dist_local_group USING (groupid) ORDER BY shardid)`)
	expectDropped := func(g fsm.GroupID) {
		t.Helper()
		f.TryReconcile()
		got := describeProblems(f, f.Want())
		if !strings.Contains(got, fmt.Sprint("extension citus was dropped on group ", g)) ||
			!strings.Contains(got, "on group 1 still contain their data: 8 in all, such as public."+shards[0]) {
			t.Errorf("problems %q, want the extension of group %d and the shards of group 1", got, g)
		}
		var exists bool
		f.Servers[g].Get(db, &exists, "SELECT EXISTS (SELECT FROM pg_extension WHERE extname = 'citus')")
		if exists {
			t.Fatalf("the extension was created again on group %d", g)
		}
		if got := describeProblems(f, f.Wants()[1]); got != "" {
			t.Errorf("the other database has the problems %q", got)
		}
	}

	worker.Exec(db, "DROP EXTENSION citus CASCADE")
	expectDropped(1)
	worker.Exec(db, "CREATE EXTENSION citus")
	f.Servers[0].Exec(db, "UPDATE pg_dist_node SET isactive = false WHERE groupid = 1 AND noderole = 'primary'")
	f.ReconcileUntilSynced()
	f.CheckItemCount(f.Servers[0], 10)
	f.CheckItemCount(worker, 10)

	f.Servers[0].Exec(db, "DROP EXTENSION citus CASCADE")
	expectDropped(0)
	f.ChangePrimary(0, f.Servers[0].StartStandby())
	f.Pool.Close()
	f.Pool = citus.NewPool(citustest.Credentials)
	f.Pool.Dialer.TimeoutFactor = citustest.TimeoutFactor
	f.Term++
	expectDropped(0)
	f.Servers[0].Exec(db, "CREATE EXTENSION citus")
	f.ReconcileUntilSynced()
	var ids []int
	worker.Get(db, &ids, "SELECT array(SELECT id FROM "+strings.Join(shards, " UNION ALL SELECT id FROM ")+")")
	if len(ids) != 10 {
		t.Errorf("the orphaned shards have the rows %v, want 10", ids)
	}
	worker.Exec(db, "DROP TABLE "+strings.Join(shards, ", "))
	if !worker.Real { // The stand-in's distributed tables outlive the extension.
		return
	}
	f.CreateItems(10)
	f.CheckItemCount(worker, 10)
}

// TestOwnerCheckDoesNotScanShards guards the cost of an idle worker, whose pg_class has rows for every shard.
func TestOwnerCheckDoesNotScanShards(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(10)
	var queryPlan string
	f.Servers[1].Get(citustest.AppDB, &queryPlan, "EXPLAIN (FORMAT YAML) "+citus.OwnersSQL, "postgres")
	require.Contains(t, queryPlan, "pg_class_oid_index")
}

// TestStatusReportsOwnersWhoCannotConnect checks that the status names a table owner who cannot log in between nodes.
// Citus creates and copies tables as their owner.
func TestStatusReportsOwnersWhoCannotConnect(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 1)
	f.CreateItems(10)
	f.Pool.OwnerCheckInterval = 0
	status := func() string { return describeProblems(f, f.Want()) }
	if got := status(); got != "" {
		t.Fatal(got)
	}
	c := f.Servers[0]
	c.Exec(citustest.AppDB, `CREATE ROLE "The Shop" LOGIN PASSWORD 'secret'`, `ALTER TABLE items OWNER TO "The Shop"`)
	if got := status(); !strings.Contains(got, "role The Shop owns table public.items") ||
		!strings.Contains(got, "group 0") {
		t.Errorf("problems %q, want the role, its table and the group that refuses the role", got)
	}
	for _, s := range f.Servers {
		if s != c && !c.Real { // The stand-in does not propagate roles.
			s.Exec(citustest.AppDB, `CREATE ROLE "The Shop" LOGIN PASSWORD 'secret'`)
		}
		s.Exec(citustest.AppDB, "INSERT INTO pg_dist_authinfo VALUES (0, 'The Shop', 'password=secret')")
	}
	if got := status(); got != "" {
		t.Error(got)
	}
	c.Exec(citustest.AppDB, `ALTER ROLE "The Shop" NOLOGIN`)
	if got := status(); !strings.Contains(got, `ALTER ROLE "The Shop" LOGIN`) {
		t.Error(got)
	}
	if !c.Real { // The stand-in checks connections only for superusers.
		return
	}
	// Only the coordinator has no password, and it needs none to connect to itself.
	c.Exec(citustest.AppDB, `ALTER ROLE "The Shop" LOGIN`,
		"DELETE FROM pg_dist_authinfo WHERE rolename = 'The Shop'")
	c.Exec(citustest.AppDB, "INSERT INTO pg_dist_authinfo VALUES (999, 'The Shop', 'password=of_another_node')")
	var hbaFile string
	c.Get(citustest.AppDB, &hbaFile, "SHOW hba_file")
	c.Stop(syscall.SIGINT)
	require.NoError(t, os.WriteFile(hbaFile, []byte("host all all 127.0.0.0/8 trust\n"), 0o600))
	c.Start()
	f.Pool.Close()
	if got := status(); !strings.Contains(got, "as that role to group 1") {
		t.Errorf("problems %q, want the worker that refuses the role", got)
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
		require.NoError(t, err)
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
			require.ErrorContains(t, err, want, name)
		}
	}
}

func TestCheckConnections(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 0, "max_connections = 200")
	f.Servers[1], f.Servers[2], f.Servers[3], f.Servers[4] = nil, nil, nil, nil
	require.NoError(t, f.Pool.Admin.CheckConnections(t.Context(), f.Want(), 30))
	require.ErrorContains(t, f.Pool.Admin.CheckConnections(t.Context(), f.Want(), 31),
		"max_connections = 200 in group 0 is too low for 31 Citus databases: first set it to at least 206")
}
