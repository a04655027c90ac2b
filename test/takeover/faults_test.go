package takeover

import (
	"bufio"
	"bytes"
	"cmp"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// beginSteps lists the progress messages of 'takeover begin'.
var beginSteps = []string{
	"creating Matriarch's roles", "pausing Patroni", "stopping Patroni", "stopped Patroni", "adopted the primary",
	"adopted the standby",
}

// interrupt runs a subcommand of takeover, and kills it when it prints the given message.
func (l *lab) interrupt(command, message string, flags ...string) {
	l.T.Helper()
	cmd := exec.Command(l.Bin, "--config", l.members[2].Config(), "takeover", command, "--yes")
	cmd.Args = append(cmd.Args, flags...)
	stderr, err := cmd.StderrPipe()
	l.must(cmp.Or(err, cmd.Start()))
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	var printed []string
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		printed = append(printed, lines.Text())
		if strings.HasPrefix(lines.Text(), message) {
			return
		}
	}
	l.T.Fatalf("%s did not print %q: %q", command, message, printed)
}

func (l *lab) expectAtMostOnePrimary() {
	l.T.Helper()
	writable := slices.DeleteFunc(slices.Clone(l.members), func(n *cluster.Node) bool {
		isStandby, _ := query(n, "SELECT pg_is_in_recovery()")
		return isStandby != "f"
	})
	if len(writable) > 1 {
		l.T.Fatalf("%s and %s both accept writes", writable[0].Name, writable[1].Name)
	}
}

func TestCommandAndAgentsKilledAtEachStep(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	l.prepare()
	killAt := func(command string, messages ...string) {
		for _, message := range messages {
			l.interrupt(command, message)
			for _, n := range l.members[:2] {
				n.Kill9(cluster.Agent)
				l.startNode(n)
			}
			l.expectAtMostOnePrimary()
		}
	}
	l.expectUnnoticed("interrupted attempts at begin", func() { killAt("begin", beginSteps...) })
	l.begin()
	l.interrupt("finish", "restarted the standby")
	l.awaitHealthy()
	l.takeover("finish")
	l.expectUnnoticed("interrupted attempts at undo", func() {
		killAt("undo", "started Patroni on db1", "started Patroni on db2", "started Patroni on db3", "resuming")
	})
	l.undo(true)
	l.expectNoLoss()
}

func TestUndoAtEachStep(t *testing.T) {
	full.Only(t)
	t.Parallel()
	for _, step := range beginSteps {
		t.Run(step, func(t *testing.T) {
			l := startLab(t, labOptions{dynamic: synchronous})
			l.prepare()
			l.interrupt("begin", step)
			l.undo(true)
			l.switchOverWithPatroni(0)
			l.expectNoLoss()
		})
	}
}

func TestPrimaryKilledAtEachStep(t *testing.T) {
	full.Only(t)
	t.Parallel()
	for _, step := range beginSteps[1:] {
		t.Run(step, func(t *testing.T) {
			l := startLab(t, labOptions{dynamic: synchronous})
			l.prepare()
			l.interrupt("begin", step)
			old, hasLease := l.members[0], l.GroupState(0).HasHolder()
			old.PowerOff()
			l.Leader()
			l.expectRefusal(l.members[2], old.Name, "takeover", "begin", "--yes")
			if !hasLease { // Patroni can fail over without the lost host.
				l.expectRefusal(l.members[2], "--fenced db1", "takeover", "undo", "--yes")
				l.takeover("undo", "--fenced", "db1")
				l.awaitWrite()
			}
			l.expectAtMostOnePrimary()
			l.startNode(old)
			if hasLease {
				l.takeover("begin")
				l.awaitHealthy()
			} else {
				l.takeover("undo")
				l.awaitPatroni(true)
			}
			l.expectAtMostOnePrimary()
			l.expectNoLoss()
		})
	}
}

// undoWithout gives the cluster back while a host is down, and then lets that host rejoin under Patroni.
func (l *lab) undoWithout(lost *cluster.Node, flags ...string) {
	l.T.Helper()
	l.Leader()
	l.expectRefusal(l.members[len(l.members)-1], "--fenced "+lost.Name, "takeover", "undo", "--yes")
	l.takeover(append([]string{"undo", "--fenced", lost.Name}, flags...)...)
	l.awaitWrite()
	l.startNode(lost)
	l.takeover("undo")
	l.awaitPatroni(true)
	l.expectNoTraces()
	l.awaitValue(lost, filepath.Join(lost.DataDir(), "pg_hba.conf"), "SHOW hba_file")
}

func TestUndoReplacesLostPrimary(t *testing.T) {
	full.Only(t)
	t.Parallel()
	for _, step := range []string{"adopted the primary", "started Patroni on db1", "started Patroni on db3"} {
		t.Run(step, func(t *testing.T) {
			l := startLab(t, labOptions{dynamic: synchronous + "synchronous_mode_strict: true"})
			l.prepare()
			if slices.Contains(beginSteps, step) {
				l.interrupt("begin", step)
			} else {
				l.begin()
				l.interrupt("undo", step)
			}
			l.members[0].PowerOff()
			l.undoWithout(l.members[0])
			l.awaitValue(l.members[0], "t", "SELECT bool_and(is_synchronous) FROM public.numbers")
			l.switchOverWithPatroni(0)
			l.expectNoLoss()
		})
	}
}

func TestRepeatedUndoComparesTheStandbysAgain(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous + "synchronous_mode_strict: true"})
	l.prepare()
	l.begin()
	l.interrupt("undo", "started Patroni on db3")
	l.members[0].PowerOff()
	l.Leader()
	l.interrupt("undo", "waiting until the stopped members", "--fenced", "db1")
	l.members[2].Kill9(cluster.Postmaster) // This standby could have received more WAL in the meantime.
	l.expectRefusal(l.members[1], "cannot replace the primary db1: db3", "takeover", "undo", "--yes", "--fenced", "db1",
		"--timeout", "40s")
	l.awaitValue(l.members[1], "t", "SELECT pg_is_in_recovery()")
}

func TestUndoReplacesLostCitusPrimary(t *testing.T) {
	full.Only(t)
	t.Parallel()
	for name, index := range map[string]int{"coordinator": 0, "worker": 2} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, labOptions{
				groups: []int{0, 0, 1, 1}, dynamic: synchronous, local: func(l *lab, n *cluster.Node) string {
					return issueCertificate(l, n) + "citus: {database: postgres, group: {group}}"
				},
			})
			l.prepare()
			l.begin()
			l.interrupt("undo", "started Patroni on db3")
			lost := l.members[index]
			lost.PowerOff()
			l.Leader()
			l.expectRefusal(l.members[1], "--accept-data-loss", "takeover", "undo", "--yes", "--fenced", lost.Name)
			l.undoWithout(lost, "--accept-data-loss")
			l.expectNoLoss()
		})
	}
}

func TestUndoAfterResumeByHand(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	l.prepare()
	l.begin()
	l.interrupt("undo", "started Patroni on db3")
	l.patronictl(l.members[0], "resume", "--wait")
	l.undo(true)
	l.expectNoLoss()
}

func TestUndoStartsPatroniOnHostThatWasLostAfterItsReturn(t *testing.T) {
	full.Only(t)
	l, n, _ := startSample(t, "percona")
	l.prepare()
	l.takeover("begin", "--no-majority")
	l.takeover("undo")
	n.PowerOff()
	l.startNode(n)
	l.takeover("undo")
	l.awaitHTTP(n.API(), "/primary")
}

func TestDivergedStandbyWithTheSameTimeline(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous, local: func(_ *lab, n *cluster.Node) string {
		return map[string]string{"db3": "tags: {nosync: true, nofailover: true}\npostgresql: {use_pg_rewind: " +
			"false}"}[n.Name]
	}})
	l.prepare()
	diverged := l.members[2]
	// Patroni makes the server a standby again, on its own timeline 2. The pause lets pg_promote return before that.
	l.patronictl(l.members[0], "pause", "--wait")
	l.query(diverged, "SELECT pg_promote()")
	l.patronictl(l.members[0], "resume", "--wait")
	l.awaitValue(diverged, "t", "SELECT pg_is_in_recovery()")
	l.members = l.members[:2]
	l.switchOverWithPatroni(0)
	l.members = append(l.members, diverged)
	l.expectRefusal(diverged, "--clone db3", "takeover", "begin", "--yes")
	l.takeover("begin", "--clone", "db3")
	l.awaitHealthy()
	l.awaitValue(diverged, "m__retained", "SELECT string_agg(slot_name, ',') FROM pg_replication_slots")
	l.expectNoLoss(diverged)
}

func TestMemberThatDoesNotSeeThePause(t *testing.T) {
	full.Only(t)
	var hasHiddenPause atomic.Bool
	l := startLab(t, labOptions{dynamic: synchronous, local: func(l *lab, n *cluster.Node) string {
		if n.Name != "db3" {
			return ""
		}
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: l.etcd})
		proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) {}
		proxy.ModifyResponse = func(r *http.Response) error {
			body, err := io.ReadAll(r.Body)
			hasHiddenPause.CompareAndSwap(false, bytes.Contains(body, []byte("pause")))
			r.Body = io.NopCloser(bytes.NewReader(bytes.ReplaceAll(body, []byte("pause"), []byte("other"))))
			return err
		}
		server := httptest.NewServer(proxy)
		t.Cleanup(func() { server.CloseClientConnections(); server.Listener.Close() })
		return "etcd: {host: '" + server.Listener.Addr().String() + "'}"
	}})
	l.prepare()
	l.expectUnnoticed("a failed begin", func() {
		l.expectRefusal(l.members[0], "Patroni was resumed", "takeover", "begin", "--yes", "--timeout", "8s")
	})
	if stage := l.State().Cluster.Takeover.Stage; stage != fsm.TakeoverPrepared || !hasHiddenPause.Load() {
		t.Errorf("stage %s, pause requested: %t", stage, hasHiddenPause.Load())
	}
	l.members[0].PowerOff() // Only a running and resumed Patroni fails over.
	l.expectNoLoss()
}

func TestPatroniStartedByAccident(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	l.prepare()
	l.begin()
	primary := l.members[0]
	file := filepath.Join(primary.DataDir(), "postgresql.conf")
	removeInclude := func() {
		text, err := os.ReadFile(file)
		l.must(cmp.Or(err, os.WriteFile(file, regexp.MustCompile(`.*managed\.conf.*`).ReplaceAll(text, nil), 0o600)))
		primary.Signal(cluster.Postmaster, syscall.SIGHUP)
	}
	awaitRepair := func() {
		l.awaitValue(primary, "t", `SELECT current_setting('synchronous_standby_names') LIKE '%m\_db%'
			AND EXISTS (SELECT FROM pg_hba_file_rules WHERE 'matriarch' = ANY (user_name))`)
		l.awaitHealthy()
	}
	removeInclude()
	l.WaitState("the override is recorded", func(st view.Status) error {
		if slices.ContainsFunc(st.State.History[0], func(h fsm.HistoryEntry) bool {
			return h.Kind == fsm.EventSyncOverridden
		}) {
			return nil
		}
		return os.ErrNotExist
	})
	awaitRepair()
	<-l.startPatroni(primary)
	awaitRepair()
	l.takeover("finish")
	l.expectUnnoticed("Patroni's start after finish", func() {
		<-l.startPatroni(primary)
		removeInclude()
		awaitRepair()
	})
	primary.FreezeSenders() // A primary whose commits did not wait would now acknowledge rows that get lost.
	l.awaitValue(primary, "SyncRep", "SELECT wait_event FROM pg_stat_activity WHERE query LIKE 'INSERT INTO public%'")
	primary.PowerOff()
	l.expectNoLoss()
}
