package citus

import (
	"io"
	"net"
	"strings"
	"testing"

	"matriarch/test/harness/turn"
)

// TestDroppedDatabaseStaysAway: a restore that begins with CREATE DATABASE must not find an empty one.
func TestDroppedDatabaseStaysAway(t *testing.T) {
	turn.Take(t, 1, members...)
	t.Parallel()
	f := newTrial(t, 0)
	there := func() (there bool) {
		f.servers[0].Get("postgres", &there, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)", appDB)
		return there
	}
	f.servers[0].Exec("postgres", "DROP DATABASE "+appDB+" WITH (FORCE)")
	for range 3 { // the first one meets a broken session
		rep, _ := f.pool.Reconcile(t.Context(), f.term, f.want())
		if there() {
			t.Fatal("an empty database is back")
		}
		if d := f.pool.Status(t.Context(), f.wants())[0]; d.Right() || !strings.Contains(strings.Join(d.Problems, ""), "it was dropped") || len(d.Differences) > 0 {
			t.Errorf("status %+v", d)
		}
		if len(rep.Differences) > 0 || rep.Synced {
			t.Errorf("%+v", rep)
		}
	}
	if err := f.pool.EnsureDatabase(t.Context(), f.term, f.servers[0].addr, appDB); err == nil || there() {
		t.Errorf("made again: %v", err)
	}
	f.servers[0].Exec("postgres", "CREATE DATABASE "+appDB)
	f.settle()
	if len(f.agreed()) != 1 {
		t.Error("the new database has no metadata")
	}
}

// TestDatabaseFoundIsNoted: one that was there before Matriarch is not made again, either.
func TestDatabaseFoundIsNoted(t *testing.T) {
	turn.Take(t, 1, members...)
	t.Parallel()
	f := newTrial(t, 0)
	f.servers[0].Exec("postgres", "CREATE DATABASE web")
	f.extra = []string{"web"}
	f.settle()
	if left := f.pool.Serve([]string{appDB}); len(left) != 1 || left[0] != "web" {
		t.Errorf("left %v", left)
	}
	f.extra = nil
	f.servers[0].Exec("postgres", "DROP DATABASE web") // without FORCE: no session of ours is there
	f.extra = []string{"web"}
	_, _ = f.round()
	var there bool
	if f.servers[0].Get("postgres", &there, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = 'web')"); there {
		t.Error("an empty database is back")
	}
}

// TestOwnersWithoutAWay: Citus makes and copies tables as their owner. One that cannot log in between the nodes is named.
func TestOwnersWithoutAWay(t *testing.T) {
	turn.Take(t, 1, members...)
	t.Parallel()
	f := newTrial(t, 1)
	f.items(10)
	status := func() string { return strings.Join(f.pool.Status(t.Context(), f.wants())[0].Problems, "; ") }
	if got := status(); got != "" {
		t.Fatal(got)
	}
	c := f.servers[0]
	c.Exec(appDB, "CREATE ROLE matriarch_links", "CREATE ROLE team", `CREATE ROLE "The Shop" LOGIN`, `ALTER TABLE items OWNER TO "The Shop"`)
	if got := status(); !strings.Contains(got, "role The Shop owns table public.items") || !strings.Contains(got, "group 0") {
		t.Errorf("%q, want the role, its table and where it cannot get in", got)
	}
	c.Exec(appDB, "GRANT matriarch_links TO team", `GRANT team TO "The Shop"`) // membership by way of another role counts in pg_hba.conf
	if got := status(); got != "" {
		t.Error(got)
	}
	c.Exec(appDB, `ALTER ROLE "The Shop" NOLOGIN`)
	if got := status(); !strings.Contains(got, `ALTER ROLE "The Shop" LOGIN`) {
		t.Error(got)
	}
}

func TestOwnerText(t *testing.T) {
	o := owner{group: 1, name: `a"b`, table: "t", login: true}
	at := Addr{Host: "10.0.0.5", Port: 5432}
	for want, got := range map[string]string{`GRANT matriarch_links TO "a""b"`: o.text(at, true), "pg_dist_authinfo": o.text(at, false)} {
		if !strings.Contains(got, want) || !strings.Contains(got, "group 1 at 10.0.0.5:5432") {
			t.Errorf("%s: want %s", got, want)
		}
	}
}

// TestTryPools: a port is worth nothing until a pool there leads to the PostgreSQL beside it.
func TestTryPools(t *testing.T) {
	turn.Take(t, 1, members...)
	t.Parallel()
	f := newTrial(t, 0, "cluster_name = 'c1'")
	c1 := f.servers[0]
	b := c1.standby() // says that it is c1, too
	forward := func(host string, to Addr) int {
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
	port := forward(c1.addr.Host, c1.addr)
	for name, c := range map[string]struct {
		port    int
		servers map[string]Addr
		says    []string // empty: fine
	}{
		"works":                        {port, map[string]Addr{"c1": c1.addr}, nil},
		"nothing listens":              {1, map[string]Addr{"c1": c1.addr}, []string{"c1: "}},
		"another server":               {port, map[string]Addr{"c2": c1.addr}, []string{`leads to the PostgreSQL of "c1"`}},
		"one of two nodes has no pool": {port, map[string]Addr{"c1": c1.addr, "c2": b.addr}, []string{"c2: "}},
	} {
		err := f.pool.TryPools(t.Context(), c.port, c.servers, []string{appDB})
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
