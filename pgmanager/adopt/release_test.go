package adopt_test

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestRelease: a primary whose group is gone goes on without Matriarch, and its commits wait for nobody.
func TestRelease(t *testing.T) {
	n := pgtest.Primary(t, func(c *host.Config) { c.Parameters["archive_command"], c.WALClient = "test -n %f", "true" })
	_, err := n.Slots.EnsureMembers(n.Ctx(), []string{"m_gone"})
	n.Must(err)
	n.SQL("SELECT pg_create_physical_replication_slot('users_own')")
	n.SQL("CREATE TABLE public.t (a int)")
	n.Apply(settings.Desired{Phase: pgconf.Open, SyncNames: pgconf.SyncNames(1, []string{"gone"})})
	if _, err := n.Adopter.Release(n.Ctx()); !errors.Is(err, host.ErrRunning) {
		t.Fatalf("while it runs: %v", err)
	}
	n.End(syscall.SIGINT)
	var p adopt.Standalone
	for range 2 { // it may be repeated
		p, err = n.Adopter.Release(n.Ctx())
		n.Must(err)
	}
	if p.Standby {
		t.Fatalf("%+v", p)
	}
	run := func(args []string) {
		t.Helper()
		cmd := exec.CommandContext(n.Ctx(), args[0], args[1:]...)
		cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: n.Host.Account.Credential()}
		if out, err := cmd.CombinedOutput(); err != nil {
			log, _ := os.ReadFile(n.Host.ServerLogFile)
			t.Fatalf("%q: %v: %s\n%s", args, err, out, pgtest.Tail(string(log), 2000))
		}
	}
	n.Must(os.Chown(n.Host.ServerLogFile, int(n.Host.Account.UID), int(n.Host.Account.GID))) // as the sentinel makes it
	run(p.Start)
	defer run([]string{n.Host.Tools.Path("pg_ctl"), "-D", n.Host.DataDir, "-m", "immediate", "stop"})
	n.Answer()
	n.SQL("SET synchronous_commit = on; INSERT INTO public.t VALUES (1)")
	if got := pgtest.Value[string](n, "SELECT string_agg(slot_name, ',') FROM pg_replication_slots"); got != "users_own" {
		t.Errorf("slots: %s", got)
	}
	if got := pgtest.Value[string](n, "SELECT current_setting('synchronous_standby_names') || current_setting('max_connections')"); got != "40" {
		t.Errorf("settings: %s", got)
	}

	if got := pgtest.Value[string](n, "SELECT current_setting('archive_mode') || ' ' || current_setting('archive_command')"); got != "on test -n %f" {
		t.Errorf("its archive: %s", got)
	}

	// Matriarch takes it back while it runs, and standbys come.
	s := pgtest.NewNode(t)
	_, err = n.Slots.EnsureMembers(n.Ctx(), []string{pgconf.SlotName(s.ID)})
	n.Must(err)
	n.Apply(settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone})
	if why := pgmanager.ProbeReplication(s.Ctx(), s.Sessions, n.Upstream(s, pgtest.Epoch(1))); why != "" {
		t.Errorf("a standby is refused: %s", why)
	}
}
