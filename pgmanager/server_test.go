package pgmanager

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

func TestPromotionPoint(t *testing.T) {
	n := newNode(t)
	id, err := n.InitDB(n.ctx())
	n.must(err)
	n.start()
	o := n.eventually("settles", func(o Observation) bool { return o.Settled })
	if !o.InRecovery || o.Timeline != 1 || o.SystemID != id || o.Position == 0 || o.Position != o.ReplayLSN || o.Receiver != nil {
		t.Fatalf("fresh standby: %+v", o)
	}
	if _, _, _, err := n.PromotionPoint(n.Observe(n.ctx())); err == nil {
		t.Fatal("a standby has a promotion point")
	}
	n.promote()
	tl, parent, fork := n.promotionPoint()
	if tl != 2 || parent != 1 || fork < o.Position {
		t.Fatalf("promotion made %d from %d at %s; the standby stood at %s", tl, parent, fork, o.Position)
	}
	p := n.answer()
	if p.InRecovery || p.Timeline != 2 || p.Position < fork || p.Version.Major() != n.tools.Version.Major() || p.PostmasterStart.IsZero() {
		t.Fatalf("primary: %+v", p)
	}
}

func TestCloneFollowsThroughItsSlot(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t)
	s := newNode(t)
	slot := pgconf.SlotName(s.id)
	if made, err := p.EnsureSlots(p.ctx(), []string{slot}); err != nil || !cmp.Equal(made, []string{slot}) {
		t.Fatalf("made %v: %v", made, err)
	}
	var last int64
	s.must(s.Clone(s.ctx(), p.upstream(s, epoch(1)), false, func(done, total int64) { last = max(last, done); _ = total }))
	if last < 10<<20 {
		t.Errorf("progress ended at %d bytes", last)
	}
	l, err := s.Local()
	s.must(err)
	if l.Unfinished != nil || !cmp.Equal(l.Lineage, map[fsm.Timeline]fsm.Epoch{2: epoch(1)}) || l.SystemID == "" {
		t.Fatalf("record after the clone: %+v", l)
	}
	s.follow(p, epoch(1))
	p.sql("CREATE TABLE public.t AS SELECT 1 AS a")
	at := p.answer().Position
	o := s.eventually("caught up", func(o Observation) bool { return o.ReplayLSN >= at })
	if o.Timeline != 2 || o.Receiver.SlotName != slot || o.Receiver.SenderPort != p.cfg.Port || o.Receiver.LastMsgAge <= 0 || o.Replayed.IsZero() {
		t.Fatalf("standby: %+v %+v", o, o.Receiver)
	}
	po := p.eventually("sees the standby", func(o Observation) bool {
		return len(o.Senders) == 1 && o.Senders[0].FlushLSN >= at && !o.Senders[0].ReplyTime.IsZero()
	})
	snd := po.Senders[0]
	if snd.AppName != pgconf.AppName(s.id, epoch(1)) || snd.SlotName != slot || snd.State != "streaming" || snd.PID == 0 || snd.BackendStart.IsZero() {
		t.Fatalf("sender: %+v", snd)
	}
	if i := slices.IndexFunc(po.Slots, func(x Slot) bool { return x.Name == slot }); i < 0 || po.Slots[i].ActivePID != snd.PID || po.Slots[i].RestartLSN == 0 {
		t.Fatalf("slots: %+v", po.Slots)
	}
	if got := value[int](s, "SELECT a FROM public.t"); got != 1 {
		t.Fatalf("cloned table holds %d", got)
	}
}

func TestClearUpstreamEndsConfirmationsWhileReplayIsPaused(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t)
	s := clone(t, p, epoch(1))
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: pgconf.SyncNames(1, []string{pgconf.AppName(s.id, epoch(1))})})
	p.must(p.Arm(p.ctx()))
	p.sql("CREATE TABLE public.t (a int)")
	if _, err := p.FirstCommit(p.ctx(), epoch(1)); err != nil {
		t.Fatalf("with the standby streaming: %v", err)
	}
	s.sql("SELECT pg_wal_replay_pause()")
	s.eventually("pauses", func(o Observation) bool { return o.ReplayPaused && !o.Settled })

	s.must(s.Promise(epoch(2)))
	s.must(s.DropCredentialsBelow(epoch(2)))
	s.must(s.ClearUpstream(s.ctx(), Conf{Phase: pgconf.Members, Nodes: everyone}))
	o := s.eventually("has no upstream", func(o Observation) bool { return o.Reachable && o.Conninfo == "" && o.SlotName == "" })
	if o.Receiver != nil {
		t.Fatalf("still follows: %+v", o)
	}
	before := o.Position
	if err := p.unconfirmed(epoch(1)); !errors.Is(err, ErrNotConfirmed) {
		t.Fatalf("the standby went on confirming: %v", err)
	}
	s.sql("SELECT pg_wal_replay_resume()")
	o = s.eventually("settles", func(o Observation) bool { return o.Settled })
	if o.Position != before || o.ReplayLSN > before || o.Receiver != nil {
		t.Fatalf("stood at %s, now %+v", before, o)
	}
	if _, err := s.WriteCredential(epoch(1), pgconf.Passwords); !errors.Is(err, ErrPromised) {
		t.Fatalf("credential of a promised-away epoch: %v", err)
	}
	waiting := func() int {
		return value[int](p, "SELECT count(*)::int FROM pg_stat_activity WHERE application_name = 'matriarch first commit'")
	}
	for deadline := time.Now().Add(enough); waiting() != 0; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d abandoned commits still wait on the server", waiting())
		}
	}
}

func TestDroppedCredentialKeepsTheReceiverOut(t *testing.T) {
	turn.Take(t, 3, strangers...)
	p := primary(t)
	s := clone(t, p, epoch(1))
	s.must(s.DropCredentialsBelow(epoch(2)))
	p.keepsOut(s) // primary_conninfo still names the old credential
	s.follow(p, epoch(2))
}

func TestAutoConfCannotBeatUs(t *testing.T) {
	p := primary(t)
	p.sql("ALTER SYSTEM SET synchronous_standby_names = 'ghost'")
	p.sql("ALTER SYSTEM SET work_mem = '5MB'")
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: pgconf.SyncNames(1, []string{"a"})})
	p.eventually("has our names", func(o Observation) bool { return o.SyncNames == `ANY 1 ("a")` })
	b, err := os.ReadFile(filepath.Join(p.cfg.DataDir, "postgresql.auto.conf"))
	p.must(err)
	if got := pgconf.ParseFile(b); !cmp.Equal(got, []pgconf.Setting{{Name: "work_mem", Value: "5MB"}}) {
		t.Fatalf("auto.conf: %+v", got)
	}

	// Whatever a person writes into the files, the managed values come into force at once.
	conf := filepath.Join(p.cfg.DataDir, "postgresql.conf")
	good, err := os.ReadFile(conf)
	p.must(err)
	for i, tc := range []struct{ before, behind, out string }{
		{behind: "synchronous_standby_names = 'ghost'\n"},
		{before: "maintenance_work_mem = 'much'\n"},
		{before: "work_mem = = 1\n", out: "work_mem = = 1"},
		{before: "shared_buffer = 1GB\n", behind: "also not a setting\n", out: "shared_buffer = 1GB"},
		{before: "include 'gone.conf'\n", out: "include 'gone.conf'"},
		{behind: "work_mem", out: "work_mem"},
		{before: "fsync = off\nrecovery_target_time = '2020-01-01'\n"},
	} {
		p.must(os.WriteFile(conf, []byte(tc.before+string(good)+tc.behind), 0o600))
		names := pgconf.SyncNames(1, []string{fmt.Sprintf("a%d", i)})
		p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: names})
		if got := value[string](p, "SHOW synchronous_standby_names") + value[string](p, "SHOW fsync"); got != names+"on" {
			t.Errorf("%+v: in force are %s", tc, got)
		}
		now, err := os.ReadFile(conf)
		p.must(err)
		if lines := pgconf.Disabled(now); (len(lines) > 0) != (tc.out != "") || !strings.Contains(string(now), tc.out) {
			t.Errorf("%+v: lines %v are out of force:\n%s", tc, lines, now)
		}
	}
	told := func(words ...string) {
		t.Helper()
		p.eventually("tells of "+strings.Join(words, " "), func(o Observation) bool {
			p.polls = 0
			all := strings.Join(view.SettingWarnings(o.Conditions), "\n")
			return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(all, w) })
		})
	}
	told("postgresql.conf line 1: fsync = 'off' is not in force", "recovery_target_time")
	p.must(os.WriteFile(conf, append([]byte("maintenance_work_mem = 'much'\nwork_mem = = 1\n"), good...), 0o600))
	p.must(p.Reload(p.ctx()))
	told("line 1: maintenance_work_mem", "line 2 was turned into a comment")
}

// TestBadHBALine: a line that PostgreSQL refuses keeps it from reading the whole file, and clients out of a new primary.
func TestBadHBALine(t *testing.T) {
	p := primary(t)
	p.sql("CREATE ROLE app LOGIN PASSWORD 'app'")
	for _, bad := range []string{"host all all 10.0.0.0/33 md5", "hots all all all md5", "local all all peer map"} {
		p.cfg.HBA = []string{"host all app 127.0.0.0/8 scram-sha-256", bad}
		p.apply(Conf{Phase: pgconf.Closed})
		p.apply(Conf{Phase: pgconf.Open, Nodes: everyone})
		p.eventually("lets the client in", func(Observation) bool { return p.login("app", "app", "postgres") == "" })
		if report := strings.Join(view.AccessProblems(p.answer().Conditions), ""); !strings.Contains(report, strings.TrimSuffix(bad, " map")) {
			t.Errorf("%s is reported as %q", bad, report)
		}
	}
	p.cfg.HBA = []string{"host all all all open"}
	p.apply(Conf{Phase: pgconf.Open, Nodes: everyone})
	p.eventually("rejects the client", func(Observation) bool { return p.login("app", "app", "postgres") == "28000" })
}

// TestRemovedSetting: PostgreSQL says of a setting that was taken out of its files, and waits for a restart, neither name nor file.
func TestRemovedSetting(t *testing.T) {
	p := primary(t, func(c *Config) { c.Parameters["autovacuum_freeze_max_age"] = "300000000" })
	waits := func(want ...string) {
		t.Helper()
		p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: pgconf.SyncNames(1, []string{"a"})})
		p.eventually("tells what waits for a restart", func(o Observation) bool {
			p.polls = 0
			return slices.Equal(o.PendingRestart, want) && len(view.SettingWarnings(o.Conditions)) == 0
		})
	}
	delete(p.cfg.Parameters, "autovacuum_freeze_max_age")
	p.cfg.Parameters["max_files_per_process"] = "900"
	waits("autovacuum_freeze_max_age", "max_files_per_process")
	delete(p.cfg.Parameters, "max_files_per_process") // it was never in force
	waits("autovacuum_freeze_max_age")
}

// TestMistakesStopNoStart: what PostgreSQL would not start with is put out of force, wherever it stands; a parameter of ours is left out.
func TestMistakesStopNoStart(t *testing.T) {
	p := primary(t, func(c *Config) { c.Parameters["no_such_setting"], c.Parameters["maintenance_work_mem"] = "1", "much" })
	p.end(syscall.SIGINT)
	for _, f := range []struct{ name, text string }{
		{"postgresql.conf", "max_locks_per_transaction = 100\nshared_buffer = 1GB\nwork_mem = lots\nthis is no setting\ninclude 'gone.conf'\n"}, {autoConf, "max_wal_senders = '0'\nmax_replication_slots = '0'\nlog_min_messages = 'loud'\n"},
	} {
		path := filepath.Join(p.cfg.DataDir, f.name)
		old, err := os.ReadFile(path)
		p.must(err)
		p.must(os.WriteFile(path, append([]byte(f.text), old...), 0o600))
	}
	_, err := p.Apply(Conf{Phase: pgconf.Members, Nodes: everyone})
	p.must(err)
	p.start()
	if got := value[string](p, "SHOW max_wal_senders"); got != "10" {
		t.Errorf("max_wal_senders is %s", got)
	}
	if got := value[string](p, "SHOW max_locks_per_transaction"); got != "100" {
		t.Errorf("max_locks_per_transaction is %s, not what postgresql.conf says", got)
	}
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: pgconf.SyncNames(1, []string{"a"})})
}

// TestLowerLimits: a primary that restarts takes lower limits along, then its standbys do; before, they are not said to wait for a restart.
func TestLowerLimits(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t, func(c *Config) {
		c.Parameters["max_connections"], c.Parameters["max_locks_per_transaction"] = "90", "100"
	})
	s := clone(t, p, epoch(1))
	have := func(n *node) string {
		return value[string](n, "SELECT current_setting('max_connections') || ' ' || current_setting('max_locks_per_transaction')")
	}
	pending := func(n *node, want bool) {
		t.Helper()
		n.eventually(fmt.Sprintf("has limits that wait for a restart: %v", want), func(o Observation) bool {
			n.polls = 0
			return slices.Contains(o.PendingRestart, "max_connections") == want && o.LowersLimits == (want && !o.InRecovery)
		})
	}
	if got := have(s); got != "90 100" { // its own are 40 and 64
		t.Fatalf("the standby has %s", got)
	}
	s.must(s.Reload(s.ctx()))
	pending(s, false)
	p.cfg.Parameters["max_connections"] = "40"
	delete(p.cfg.Parameters, "max_locks_per_transaction")
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
	pending(p, true)

	p.end(syscall.SIGINT)
	p.must(p.LowerLimits(p.ctx()))
	p.must(p.LowerLimits(p.ctx()))
	p.start()
	p.promote()
	if got := have(p); got != "40 64" {
		t.Fatalf("the restarted primary has %s", got)
	}
	pending(p, false)
	s.follow(p, epoch(1))
	at := p.answer().Position
	s.eventually("caught up", func(o Observation) bool { return o.ReplayLSN >= at })
	s.end(syscall.SIGINT)
	s.follow(p, epoch(1))
	if got := have(s); got != "40 64" {
		t.Fatalf("the restarted standby has %s", got)
	}
	pending(s, false)
}

func TestHBAPhases(t *testing.T) {
	p := primary(t)
	p.sql("CREATE ROLE app LOGIN PASSWORD 'app'")
	for _, tc := range []struct {
		phase pgconf.Phase
		boss  string
	}{
		{pgconf.Open, ""},
		{pgconf.Closed, "28000"},
		{pgconf.Members, ""},
		{pgconf.Open, ""},
	} {
		p.apply(Conf{Phase: tc.phase, Nodes: everyone})
		boss, app := p.login("boss", p.cfg.SuperuserPassword, "postgres"), p.login("app", "app", "postgres")
		if boss != tc.boss || app != "" {
			t.Errorf("phase %s: superuser %q want %q, client %q", tc.phase, boss, tc.boss, app)
		}
		p.answer() // the manager is never locked out
	}
	if got := p.login("boss", "wrong", "postgres"); got != "28P01" {
		t.Errorf("wrong password: %q", got)
	}
}

// TestFirstCommitOnAChangedSystem: after an update of the C library PostgreSQL greets every session with a warning.
func TestFirstCommitOnAChangedSystem(t *testing.T) {
	p := primary(t)
	if p.tools.Version.Major() < 15 {
		t.Skip("this version does not record a database's collation version")
	}
	p.sql("UPDATE pg_database SET datcollversion = 'of an old system'")
	if _, err := p.FirstCommit(p.ctx(), epoch(1)); err != nil {
		t.Fatal(err)
	}
}

func TestFirstCommitWaitsForTheStandby(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t)
	alone, err := p.FirstCommit(p.ctx(), epoch(1))
	p.must(err)
	s := clone(t, p, epoch(1))
	s.end(3) // SIGQUIT
	p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, SyncNames: pgconf.SyncNames(1, []string{pgconf.AppName(s.id, epoch(1))})})
	p.must(p.Arm(p.ctx()))
	if err := p.unconfirmed(epoch(1)); !errors.Is(err, ErrNotConfirmed) {
		t.Fatalf("without a standby: %v", err)
	}
	type result struct {
		lsn fsm.LSN
		err error
	}
	done := make(chan result, 1)
	go func() {
		lsn, err := p.FirstCommit(p.ctx(), epoch(1))
		done <- result{lsn, err}
	}()
	s.follow(p, epoch(1))
	r := <-done
	if r.err != nil || r.lsn <= alone {
		t.Fatalf("with the standby back: %+v", r)
	}
	s.eventually("has what it confirmed", func(o Observation) bool { return o.Position >= r.lsn })

	// An operator who cancels the waiting backend makes it commit with a warning: no confirmation either.
	s.end(3)
	go func() {
		_, err := p.FirstCommit(p.ctx(), epoch(1))
		done <- result{err: err}
	}()
	for {
		p.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		select {
		case r := <-done:
			if !errors.Is(r.err, ErrNotConfirmed) {
				t.Fatalf("cancelled wait: %v", r.err)
			}
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func TestStandbyIsNoUpstream(t *testing.T) {
	turn.Take(t, 2, streams...)
	p := primary(t)
	through, s := clone(t, p, epoch(1)), clone(t, p, epoch(1))
	through.apply(Conf{Phase: pgconf.Members, Nodes: everyone})
	if _, err := through.EnsureSlots(through.ctx(), []string{pgconf.SlotName(s.id)}); err != nil {
		t.Fatal(err)
	}
	up := through.upstream(s, epoch(1))
	s.apply(Conf{Phase: pgconf.Members, Nodes: everyone, Upstream: &up})
	log := func() string {
		text, _ := os.ReadFile(s.cfg.LogFile)
		return string(text)
	}
	s.eventually("is refused", func(Observation) bool { return strings.Contains(log(), "hot standby mode") })
	if o := s.answer(); o.Receiver != nil && o.Receiver.Status == "streaming" {
		t.Fatalf("streams from a standby: %+v", o.Receiver)
	}
	s.follow(p, epoch(1))
}
