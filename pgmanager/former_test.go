package pgmanager

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
)

// TestFormerValues: a value with which PostgreSQL does not start goes back by itself, alone and also for an agent that starts anew; it is told until there is
// another, and tried again at the next start.
func TestFormerValues(t *testing.T) {
	p := primary(t)
	broken := filepath.Join(p.dir, "broken.so")
	p.must(os.WriteFile(broken, []byte("no library"), 0o644)) //nolint:gosec // PostgreSQL is to read it
	set := func(libraries string) {
		t.Helper()
		p.apply(Conf{Phase: pgconf.Members, Nodes: everyone, Given: Given{Parameters: map[string]string{"shared_preload_libraries": libraries, "max_files_per_process": "900", "work_mem": "9MB"}, Revision: 5}})
	}
	anew := func() {
		t.Helper()
		p.Close()
		m, err := New(p.cfg, p.log)
		p.must(err)
		p.Manager = m
	}
	set(broken)
	p.end(syscall.SIGINT)
	p.failsToStart()
	anew()
	p.failsToStart()
	p.start()
	if got := value[string](p, "SELECT concat_ws(' ', current_setting('shared_preload_libraries'), current_setting('max_files_per_process'), current_setting('work_mem'))"); got != " 1000 9MB" {
		t.Errorf("it started with %q", got)
	}
	want := fmt.Sprintf("PostgreSQL did not start with max_files_per_process = '900', shared_preload_libraries = '%s' of revision 5 (could not load library", broken)
	if o := p.answer(); !strings.HasPrefix(view.Describe(o.Conditions.Find(fsm.SettingsReverted)), want) {
		t.Errorf("told: %s", view.Describe(o.Conditions.Find(fsm.SettingsReverted)))
	}
	anew()
	if o := p.answer(); !strings.HasPrefix(view.Describe(o.Conditions.Find(fsm.SettingsReverted)), want) {
		t.Errorf("told by another agent: %s", view.Describe(o.Conditions.Find(fsm.SettingsReverted)))
	}

	set("")
	p.eventually("forgets the value", func(o Observation) bool {
		p.polls = 0
		return view.Describe(o.Conditions.Find(fsm.SettingsReverted)) == ""
	})
	p.end(syscall.SIGINT)
	p.start()
	if got, o := value[string](p, "SHOW max_files_per_process"), p.answer(); got != "900" || view.Describe(o.Conditions.Find(fsm.SettingsReverted)) != "" {
		t.Errorf("max_files_per_process %s, %s", got, view.Describe(o.Conditions.Find(fsm.SettingsReverted)))
	}
}

func (n *node) failsToStart() {
	n.t.Helper()
	n.launch()
	if err := n.cmd.Wait(); err == nil {
		n.t.Fatal("PostgreSQL started with a setting that is broken")
	}
	n.cmd = nil
	n.must(os.Chmod(n.cfg.LogFile, 0o644)) //nolint:gosec // the sentinel gives it to PostgreSQL's account
}
