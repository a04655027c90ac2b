package adopt_test

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestRelease checks that a released primary runs without Matriarch, and that its commits wait for no standby.
func TestRelease(t *testing.T) {
	n := pgtest.Primary(t, func(c *host.Config) { c.Parameters["archive_command"], c.WALClient = "test -n %f", "true" })
	_, err := n.Slots.EnsureMembers(n.Ctx(), []string{"m_gone"})
	n.Must(err)
	n.SQL("SELECT pg_create_physical_replication_slot('users_own')")
	n.SQL("CREATE TABLE public.t (a int)")
	n.Edit("postgresql.conf", func(old string) string { return "synchronous_standby_names = former\n" + old })
	n.Host.Parameters["max_standby_archive_delay"] = "7s"
	n.Apply(settings.Desired{
		Phase: pgformat.Open, SyncNames: pgformat.SyncNames(1, []string{"gone"}), Parameters: pgformat.UndelayedReplay,
	})
	if _, err := n.Adopter.Release(n.Ctx()); !errors.Is(err, host.ErrRunning) {
		t.Fatalf("releasing a running server: got %v, want ErrRunning", err)
	}
	n.Stop(syscall.SIGINT)
	var p adopt.Standalone
	for range 2 { // The call can be repeated.
		p, err = n.Adopter.Release(n.Ctx())
		n.Must(err)
	}
	require.False(t, p.Standby, "Standby of %+v", p)
	run := func(args []string) {
		t.Helper()
		cmd := exec.CommandContext(n.Ctx(), args[0], args[1:]...)
		cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: n.Host.Account.Credential()}
		if out, err := cmd.CombinedOutput(); err != nil {
			log, _ := os.ReadFile(n.Host.ServerLogFile)
			t.Fatalf("%q: %v: %s\n%s", args, err, out, pgtest.Tail(string(log), 2000))
		}
	}
	// The sentinel gives the log file to this account too.
	n.Must(os.Chown(n.Host.ServerLogFile, int(n.Host.Account.UID), int(n.Host.Account.GID)))
	run(p.Start)
	defer run([]string{n.Host.Tools().Path("pg_ctl"), "-D", n.Host.DataDir, "-m", "immediate", "stop"})
	n.Observe()
	n.SQL("SET synchronous_commit = on; INSERT INTO public.t VALUES (1)")
	got := pgtest.Value[string](n, "SELECT string_agg(slot_name, ',') FROM pg_replication_slots")
	if got != "users_own" {
		t.Errorf("slots: %s", got)
	}
	const settingsSQL = "SELECT current_setting('synchronous_standby_names') || current_setting('max_connections')"
	if got := pgtest.Value[string](n, settingsSQL); got != "40" {
		t.Errorf("settings: %s", got)
	}

	for name, want := range map[string]string{"max_standby_archive_delay": "7s", "max_standby_streaming_delay": "30s"} {
		if got := pgtest.Value[string](n, "SHOW "+name); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}

	const archiveSQL = "SELECT current_setting('archive_mode') || ' ' || current_setting('archive_command')"
	if got := pgtest.Value[string](n, archiveSQL); got != "on test -n %f" {
		t.Errorf("archive_mode and archive_command are %s", got)
	}

	// Matriarch manages the running server again, and a standby can connect.
	s := pgtest.NewNode(t)
	_, err = n.Slots.EnsureMembers(n.Ctx(), []string{pgformat.SlotName(s.Member())})
	n.Must(err)
	n.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone})
	if why := pgmanager.ProbeReplication(s.Ctx(), s.Sessions, n.Upstream(s, pgtest.Epoch(1))); why != "" {
		t.Errorf("a standby is refused: %s", why)
	}
}

func TestReleasedStandbyRetainsNoWAL(t *testing.T) {
	n := pgtest.Clone(t, pgtest.Primary(t), pgtest.Epoch(1))
	_, err := n.Slots.EnsureMembers(n.Ctx(), []string{pgformat.RetentionSlot})
	n.Must(err)
	n.Stop(syscall.SIGINT)
	_, err = n.Adopter.Release(n.Ctx())
	n.Must(err)
	if slots, _ := n.Host.ReadSlotNames(); len(slots) > 0 {
		t.Errorf("slots remain: %v", slots)
	}
}
