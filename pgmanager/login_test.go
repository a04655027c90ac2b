package pgmanager

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

// harm runs statements as another superuser, in another database than the manager's.
func (n *node) harm(statements ...string) {
	n.t.Helper()
	c, err := n.local(n.ctx(), func(cfg *pgx.ConnConfig) {
		cfg.User, cfg.Password, cfg.Database = pgconf.ManagerRole, n.cfg.SuperuserPassword, spareDB
	})
	n.must(err)
	defer closeConn(c)
	for _, s := range statements {
		if _, err := c.Exec(n.ctx(), s); err != nil {
			n.t.Fatalf("%s: %v", s, err)
		}
	}
}

// usual logs in as the manager does when nothing is wrong.
func (n *node) usual() error {
	cfg, err := n.connConfig(Upstream{Host: n.cfg.SocketDir, Port: n.cfg.Port})
	n.must(err)
	c, err := pgx.ConnectConfig(n.ctx(), cfg)
	if err == nil {
		closeConn(c)
	}
	return err
}

// TestNobodyLocksTheManagerOut: whatever a person does to its role, to its database or to the socket, new sessions go on, and a primary
// repairs it.
func TestNobodyLocksTheManagerOut(t *testing.T) {
	turn.Take(t, 2, logins...)
	p := primary(t)
	socket := filepath.Join(p.cfg.SocketDir, fmt.Sprintf(".s.PGSQL.%d", p.cfg.Port))
	for _, tc := range []struct {
		name  string
		until int // the last major version that allows it; 0: all do
		do    []string
	}{
		{"another password", 0, []string{"ALTER ROLE boss PASSWORD 'x:y@z'"}},
		{"no password", 0, []string{"ALTER ROLE boss PASSWORD NULL"}},
		{"expired", 0, []string{"ALTER ROLE boss VALID UNTIL '2020-01-01'"}},
		{"all roles expired", 0, []string{"ALTER ROLE boss VALID UNTIL '2020-01-01'", "ALTER ROLE matriarch_manager VALID UNTIL '2020-01-01'"}},
		{"no login", 0, []string{"ALTER ROLE boss NOLOGIN"}},
		{"no connections", 0, []string{"ALTER ROLE boss CONNECTION LIMIT 0", "ALTER DATABASE postgres CONNECTION LIMIT 0"}},
		{"no superuser", 15, []string{"ALTER ROLE boss NOSUPERUSER"}},
		{"the second role is gone", 0, []string{"SET SESSION AUTHORIZATION boss", "DROP ROLE matriarch_manager"}},
		{"database closed", 0, []string{"ALTER DATABASE postgres ALLOW_CONNECTIONS false"}},
		{"database dropped", 0, []string{"DROP DATABASE postgres WITH (FORCE)"}},
		{"database closed and no login", 0, []string{"ALTER DATABASE postgres ALLOW_CONNECTIONS false", "ALTER ROLE boss NOLOGIN"}},
		{"role renamed", 0, []string{"ALTER ROLE boss RENAME TO chief"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.until != 0 && p.tools.Version.Major() > tc.until {
				t.Skip("this version refuses it")
			}
			p.t = t
			p.harm(tc.do...)
			p.eventually("answers over the session that it has, or another", func(o Observation) bool { return o.Reachable })
			p.Close() // as after a restart of the agent
			if o := p.answer(); o.InRecovery {
				t.Errorf("%+v", o)
			}
			if trial := p.Try(p.ctx(), true, func() {}); trial.Failed {
				t.Errorf("a new session: %+v", trial)
			}
			if _, err := p.FirstCommit(p.ctx(), epoch(1)); err != nil {
				t.Error(err)
			}
			if trouble, err := p.Tend(p.ctx(), true); trouble.Code != "" || err != nil {
				t.Errorf("%s: %v", trouble, err)
			}
			if err := p.usual(); err != nil {
				t.Errorf("not repaired: %v", err)
			}
			p.harm("SELECT 1") // nor the second way
			if ok := value[bool](p, "SELECT rolsuper AND rolcanlogin AND coalesce(rolvaliduntil, 'infinity') = 'infinity' FROM pg_authid WHERE rolname = 'boss'"); !ok {
				t.Error("the role is not as it was")
			}
		})
	}
	p.t = t
	t.Run("the socket is removed", func(t *testing.T) {
		p.t = t
		p.must(os.Remove(socket))
		p.Close()
		p.answer()
		if trial := p.Try(p.ctx(), true, func() {}); trial.Failed {
			t.Errorf("a new session: %+v", trial)
		}
		trouble, err := p.Tend(p.ctx(), true)
		p.must(err)
		if trouble != fsm.SocketRemoved.With(socket) {
			t.Errorf("told %q", trouble)
		}
	})
	p.t = t
}

// TestAllRolesAreLocked: nobody could repair them by SQL, and the server was killed.
func TestAllRolesAreLocked(t *testing.T) {
	turn.Take(t, 2, logins...)
	p := primary(t)
	if p.tools.Version.Major() > 15 {
		t.Skip("this version does not let the first superuser lose its rights")
	}
	p.sql("CREATE TABLE public.kept AS SELECT 1 AS a")
	p.harm("ALTER ROLE boss NOLOGIN NOSUPERUSER", "ALTER ROLE matriarch_manager NOLOGIN NOSUPERUSER")
	p.end(syscall.SIGKILL)
	p.launch()
	for deadline := time.Now().Add(enough); !p.Observe(p.ctx()).Refused; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("somebody gets in")
		}
	}
	p.end(syscall.SIGINT)
	p.must(p.RepairRoles(p.ctx()))
	p.start()
	if o := p.answer(); !o.InRecovery || o.Timeline != 2 {
		t.Errorf("%+v", o)
	}
	p.promote()
	if got := value[int](p, "SELECT a FROM public.kept"); got != 1 {
		t.Errorf("the row is %d", got)
	}
}

// TestTheLastSessionServesAll: a standby whose server lets nobody in any more can still do what an election asks of it.
func TestTheLastSessionServesAll(t *testing.T) {
	turn.Take(t, 2, logins...)
	p := primary(t)
	s := clone(t, p, epoch(1))
	s.answer()
	p.harm("ALTER ROLE boss NOLOGIN", "ALTER ROLE matriarch_manager NOLOGIN")
	s.eventually("lets nobody in", func(o Observation) bool { return o.Reachable && s.usual() != nil })
	s.dropSpare()
	s.must(s.Reload(s.ctx()))
	if o := s.Observe(s.ctx()); !o.Reachable {
		t.Errorf("the session is lost: %+v", o)
	}
}

// TestReplicationRoleIsRepaired: a standby that cannot log in comes back by itself.
func TestReplicationRoleIsRepaired(t *testing.T) {
	turn.Take(t, 2, logins...)
	p := primary(t)
	s := clone(t, p, epoch(1))
	for _, harm := range []string{"NOLOGIN", "NOREPLICATION", "CONNECTION LIMIT 0", "VALID UNTIL '2020-01-01'", "PASSWORD 'x:y@z'"} {
		p.sql("ALTER ROLE repl " + harm)
		s.must(s.EndReceiver(s.ctx()))
		_, err := p.Tend(p.ctx(), true)
		p.must(err)
		s.eventually("streams again after "+harm, func(o Observation) bool { return o.Receiver != nil && o.Receiver.Status == "streaming" })
	}
}

// TestRoomForTheManager: superusers use up all connections, the reserved ones too, and the manager goes on, also after a restart of its own.
func TestRoomForTheManager(t *testing.T) {
	turn.Take(t, 2, logins...)
	p := primary(t)
	for {
		cfg, err := p.connConfig(Upstream{Host: p.cfg.SocketDir, Port: p.cfg.Port})
		p.must(err)
		c, err := pgx.ConnectConfig(p.ctx(), cfg)
		if sqlState(err) == allInUse {
			break
		}
		p.must(err)
		defer closeConn(c)
	}
	p.Close()
	if o := p.answer(); o.InRecovery || len(o.Senders) > 0 || o.SystemID == "" {
		t.Errorf("%+v", o)
	}
	if trial := p.Try(p.ctx(), true, func() {}); trial.Failed {
		t.Errorf("%+v", trial)
	}
	var all sync.WaitGroup
	for range 3 {
		all.Go(func() {
			if err := p.FreshSegment(p.ctx()); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
	s := clone(t, p, epoch(1))
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: pgconf.SyncNames(1, []string{pgconf.AppName(s.id, epoch(1))})})
	if _, err := p.FirstCommit(p.ctx(), epoch(1)); err != nil {
		t.Error(err)
	}
	if _, err := p.Tend(p.ctx(), true); err != nil {
		t.Error(err)
	}
}

// TestAccountsOfTheHost: those that have the data anyway log in without a password, others do not.
func TestAccountsOfTheHost(t *testing.T) {
	turn.Take(t, 2, logins...)
	if os.Geteuid() != 0 {
		t.Skip("needs root, to be others")
	}
	p := primary(t, func(c *Config) { c.HBA = []string{"local all app peer map=mine", "local all all peer"} })
	p.sql("CREATE ROLE app LOGIN")
	p.sql("CREATE ROLE nobody LOGIN")
	p.must(p.replace(filepath.Join(p.cfg.DataDir, "pg_ident.conf"), []byte("broken\nmine nobody app\n"), 0o600))
	_, err := p.Tend(p.ctx(), true)
	p.must(err)
	p.apply(Conf{Phase: pgconf.Open, Nodes: everyone})
	root, err := account.Numbered(0)
	p.must(err)
	other, err := account.Named("nobody")
	p.must(err)
	for _, tc := range []struct {
		as   account.Account
		role string
		ok   bool
	}{
		{p.os, "boss", true},
		{root, "boss", true},
		{other, "boss", false},
		{other, pgconf.ManagerRole, false},
		{p.os, pgconf.ManagerRole, false}, // it has a password
		{other, "nobody", true},
		{other, "app", true},
		{root, "app", false},
	} {
		cmd := exec.CommandContext(p.ctx(), p.tools.Path("psql"), "-X", "-w", "-h", p.cfg.SocketDir, "-p", fmt.Sprint(p.cfg.Port), "-U", tc.role, "-d", "postgres", "-c", "SELECT 1")
		cmd.Dir, cmd.Env = "/", tc.as.Environment()
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: tc.as.UID, Gid: tc.as.GID}}
		if out, err := cmd.CombinedOutput(); (err == nil) != tc.ok {
			t.Errorf("%s as %s: let in %v: %s", tc.as.Name, tc.role, err == nil, out)
		}
	}
}

// TestMembersFromAnywhere: a member that shows its certificate clones, rewinds and streams from an address that no list has.
func TestMembersFromAnywhere(t *testing.T) {
	turn.Take(t, 2, logins...)
	for _, lines := range [][]string{nil, {"host all app all scram-sha-256"}} {
		t.Run(fmt.Sprintf("%d lines of the user's", len(lines)), func(t *testing.T) {
			ca := newCA(t, testCluster)
			p, s := secured(t, ca)
			p.cfg.HBA = lines
			elsewhere := Conf{Phase: pgconf.Open, Nodes: []string{"short-name", "10.255.255.1"}, Security: pgconf.Required}
			p.apply(elsewhere)
			s.must(s.EndReceiver(s.ctx()))
			s.eventually("streams again", func(o Observation) bool { return o.Receiver != nil && o.Receiver.Status == "streaming" })
			up := p.secureUpstream(s, pgconf.Required)
			l, err := p.Local()
			p.must(err)
			up.Lineage = l.Lineage
			s.apply(members(pgconf.Required)) // follows nobody, and goes its own way
			s.promote()
			s.sql("CREATE TABLE public.gone()")
			_, _, fork := s.promotionPoint()
			s.end(syscall.SIGINT)
			s.must(s.Rewind(s.ctx(), up, fork, nil, nil))
			s.streamFrom(up, pgconf.Required)
			s.end(syscall.SIGINT)
			s.must(s.Clone(s.ctx(), up, false, nil))
			s.streamFrom(up, pgconf.Required)
		})
	}
}
