package takeover

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

func (l *lab) begin(flags ...string) {
	l.T.Helper()
	l.expectUnnoticed("begin", func() { l.takeover(append([]string{"begin"}, flags...)...); l.awaitHealthy() })
}

// undo gives the cluster back, and checks that nothing of Matriarch remains in force.
func (l *lab) undo(isSynchronous bool) {
	l.T.Helper()
	l.expectUnnoticed("undo", func() {
		l.takeover("undo")
		l.awaitPatroni(isSynchronous)
		for _, n := range l.members {
			n.Interrupt()
		}
	})
	l.expectNoTraces()
}

func (l *lab) expectNoTraces() {
	l.T.Helper()
	for _, n := range l.members {
		l.awaitValue(n, "", `SELECT slot_name FROM pg_replication_slots WHERE slot_name LIKE 'm\_%'
			UNION SELECT rolname FROM pg_roles WHERE rolname LIKE 'matriarch%' AND rolcanlogin
			UNION SELECT name FROM pg_file_settings WHERE sourcefile LIKE '%auto.conf' AND name NOT LIKE 'citus.%'
			UNION SELECT name FROM pg_settings WHERE pending_restart AND source = 'default'`)
	}
}

// switchOverWithPatroni makes the synchronous standby of a group its leader.
func (l *lab) switchOverWithPatroni(group int) *cluster.Node {
	l.T.Helper()
	from, to := l.awaitMember(group, "/primary"), l.awaitMember(group, "/sync", "/quorum")
	body := fmt.Sprintf(`{"leader": %q, "candidate": %q}`, from.Name, to.Name)
	l.Eventually("Patroni switches over to "+to.Name, func() error {
		response, err := http.Post("http://admin:api-secret@"+from.API()+"/switchover", "", strings.NewReader(body))
		if err == nil {
			response.Body.Close()
		}
		return checkHTTP(to.API(), "/primary")
	})
	l.awaitPatroni(true)
	return to
}

func TestTakeoverAndUndo(t *testing.T) {
	l := startLab(t, labOptions{dynamic: synchronous})
	l.prepare()
	l.begin()
	if s := l.State(); s.Cluster.Settings.Name != scope || s.Groups[0].Mode != fsm.On {
		t.Errorf("name %q, mode %s", s.Cluster.Settings.Name, s.Groups[0].Mode)
	}
	l.undo(true)
	l.expectNoLoss()
}

func TestBeginOnThirdTimeline(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	l.switchOverWithPatroni(0)
	primary := l.switchOverWithPatroni(0)
	l.prepare()
	before, _ := os.ReadFile(patroniLog(primary))
	l.begin()
	log, _ := os.ReadFile(patroniLog(primary))
	const parameter = `parameter "synchronous_standby_names" `
	since := string(log[len(before):])
	require.Contains(t, since, parameter, "synchronous_standby_names was empty, or was never changed")
	require.NotContains(t, since, parameter+"removed")
	require.NotContains(t, since, parameter+`changed to ""`+"\n")
	if timeline := l.GroupState(0).LastPromotion().Timeline; timeline != 3 {
		t.Errorf("timeline %d", timeline)
	}
	l.expectNoLoss()
}

func TestStrictPairWithArbiter(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{groups: []int{0, 0}, dynamic: synchronous + "synchronous_mode_strict: true"})
	l.prepare()
	l.expectRefusal(l.members[0], "--no-majority", "takeover", "begin", "--yes")
	l.JoinArbiter("vote")
	l.begin()
	standby := l.members[1]
	standby.Interrupt()
	l.Eventually("commits wait for the stopped standby", func() error {
		if r := l.members[0].CLI("status"); !strings.Contains(r.Out, "strict") {
			return errors.New(r.Out)
		}
		return nil
	})
	l.awaitValue(l.members[0], "t", "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
	l.startNode(standby)
	l.awaitHealthy()
	l.undo(true)
	l.expectNoLoss()
}

// TestQuorumOfTwo uses the mode quorum if Patroni has it, which is from version 4 on.
func TestQuorumOfTwo(t *testing.T) {
	full.Only(t)
	mode := "synchronous_mode: quorum\n"
	if version, _ := exec.Command(patroniProgram(), "--version").Output(); bytes.Contains(version, []byte(" 3.")) {
		mode = synchronous
	}
	l := startLab(t, labOptions{dynamic: mode + "synchronous_node_count: 2"})
	l.prepare()
	l.begin()
	if l.GroupState(0).Sync.Target().K != 2 {
		t.Errorf("synchronous set: %+v", l.GroupState(0).Sync)
	}
	l.switchOver(l.members[2])
	l.undo(true)
	l.switchOverWithPatroni(0)
	l.expectNoLoss()
}

func TestAsynchronousClusterStaysAsynchronous(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{})
	l.prepare()
	l.begin()
	l.takeover("finish")
	if names := l.query(l.members[0], "SHOW synchronous_standby_names"); names != "" ||
		l.GroupState(0).Mode != fsm.Off {
		t.Errorf("mode %s, synchronous_standby_names %q", l.GroupState(0).Mode, names)
	}
	l.undo(false)
	l.expectNoLoss()
}

// describeServers returns the configuration files, the last reload and the roles of all servers.
func (l *lab) describeServers() map[string]string {
	facts := map[string]string{}
	for _, n := range l.members {
		facts[n.Name] = l.query(n, "SELECT pg_conf_load_time() || string_agg(rolname, ',' ORDER BY oid) FROM pg_roles")
		files, _ := filepath.Glob(filepath.Join(n.DataDir(), "*.conf"))
		for _, file := range files {
			text, err := os.ReadFile(file)
			l.must(err)
			facts[file] = string(text)
		}
	}
	return facts
}

func TestPreparedNodesStandBy(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	first, before := l.members[0], l.describeServers()
	l.run(first, hostArgs(first, "check")...)
	entries, _ := os.ReadDir(first.Dir)
	_, err := os.Stat(first.Config())
	require.ErrorIs(t, err, fs.ErrNotExist, "check has written files")
	require.Len(t, entries, 1, "check has written files")
	l.prepare(l.members[:2]...)
	l.expectRefusal(first, "member db3 has no Matriarch node", "takeover", "begin", "--yes")
	l.prepare(l.members[2])
	l.run(first, hostArgs(first, "prepare")...)
	l.expectUnnoticed("a restart of a prepared node", func() { first.Interrupt(); l.startNode(first) })
	l.takeover("begin", "--dry-run")
	l.expectRefusal(first, "does not manage", "config", "set", "ttl=30s")
	if r := first.CLI("status", "--check"); r.Code == 0 || !strings.Contains(r.Out, "matriarch takeover begin") {
		t.Errorf("status: %+v", r)
	}
	if after := l.describeServers(); !maps.Equal(before, after) {
		t.Errorf("the servers have changed:\n%v\n%v", before, after)
	}
	l.patronictl(first, "pause", "--wait")
	l.expectRefusal(first, "patronictl resume", "takeover", "begin", "--yes")
	l.patronictl(first, "resume", "--wait")

	first.PowerOff()
	leader := l.awaitMember(0, "/primary")
	l.startPatroni(first)
	l.startNode(first)
	l.awaitPatroni(true)
	l.begin()
	if l.WaitPrimary(0) != leader {
		t.Errorf("the primary is not Patroni's last leader %s", leader.Name)
	}
	l.expectNoLoss()
}

func TestFailoverBeforeFinish(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	l.prepare()
	l.takeover("begin")
	old := l.members[0]
	old.PowerOff()
	l.WaitPrimary(0, old)
	l.awaitWrite()
	l.startNode(old)
	l.awaitHealthy()
	l.undo(true)
	l.expectNoLoss()
}

func TestUndoWithoutFormerPrimary(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous})
	l.prepare()
	l.takeover("begin")
	l.takeover("finish")
	old := l.members[0]
	old.PowerOff()
	l.WaitPrimary(0, old)
	l.awaitWrite()
	l.undoWithout(old)
	l.expectNoLoss()
}

// putInStore replaces the dynamic configuration in etcd, or deletes it if config is empty.
func (l *lab) putInStore(config string) {
	method := http.MethodPut
	if config == "" {
		method = http.MethodDelete
	}
	request, err := http.NewRequest(method,
		"http://"+l.etcd+"/v2/keys/service/shop/config?value="+url.QueryEscape(config), nil)
	l.must(err)
	response, err := http.DefaultClient.Do(request)
	l.must(err)
	response.Body.Close()
}

func TestUndoAfterFinishWithAnotherPrimary(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous + archiving, local: issueCertificate})
	unnamed := l.awaitMember(0, "/async") // Patroni's store does not name it as synchronous.
	l.prepare()
	l.begin()
	l.takeover("finish")
	l.switchOver(unnamed)
	l.run(unnamed, "config", "set", "-p", "work_mem=9MB")
	l.run(unnamed, "config", "set", "--node", unnamed.Name, "-p", "temp_buffers=9MB")
	r := unnamed.CLI("takeover", "undo", "--dry-run")
	require.Zero(t, r.Code, "the dry run does not name exactly the lost change: %+v", r)
	require.NotContains(t, r.Err, "work_mem")
	require.Contains(t, r.Err, "temp_buffers")
	saved, err := os.ReadFile(filepath.Join(unnamed.DataDir(), "patroni.dynamic.json"))
	l.must(err)
	for _, config := range []string{"", strings.Replace(string(saved), `"pause"`, `"other"`, 1)} {
		l.putInStore(config)
		l.expectRefusal(unnamed, "resumed or emptied", "takeover", "undo", "--yes")
	}
	l.patronictl(unnamed, "edit-config", "--set", "pause=true", "--force")
	l.undo(true)
	l.expectArchiving(unnamed)
	for _, n := range l.members {
		log, _ := os.ReadFile(filepath.Join(n.Dir, "postgresql.log"))
		l.must(l.connectVerified(n, "postgres"))
		if len(log) == 0 ||
			strings.Contains(string(log), `parameter "ssl" `) {
			t.Errorf("ssl was changed on %s:\n%s", n.Name, log)
		}
	}
	l.patronictl(unnamed, "restart", scope, "--force")
	l.awaitPatroni(true)
	for _, n := range l.members {
		l.awaitValue(n, "0", "SELECT count(*) FROM pg_settings WHERE strpos(setting, $1) > 0", n.Dir+"/pg/")
		l.awaitValue(n, "9MB", "SHOW work_mem")
	}
	unnamed.PowerOff()
	l.expectNoLoss()
}
