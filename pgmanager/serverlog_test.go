package pgmanager

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"matriarch/internal/view"
	"matriarch/pgmanager/pgconf"
)

// TestServerLog: the server logs as its DBA wants, a new clone keeps the old log, and a folder that cannot be written stops nothing.
func TestServerLog(t *testing.T) {
	collects := func(c *Config) { c.Parameters["logging_collector"], c.Parameters["log_destination"] = "on", "csvlog" }
	p := primary(t, collects)
	s := newNode(t, collects)
	_, err := p.EnsureSlots(p.ctx(), []string{pgconf.SlotName(s.id)})
	p.must(err)
	up := p.upstream(s, epoch(1))
	s.must(s.Clone(s.ctx(), up, false, nil))
	s.follow(p, epoch(1))
	path, format := ServerLog(s.os, s.cfg.DataDir, s.cfg.LogFile)
	if format != "csvlog" || filepath.Dir(path) != filepath.Join(s.dir, "log", "log") {
		t.Errorf("logs to %s, %s", path, format)
	}
	s.end(syscall.SIGINT)
	before, err := os.ReadFile(path)
	if err != nil || !strings.Contains(string(before), "LOG,00000,") {
		t.Fatalf("%v: %s", err, before)
	}
	s.must(s.Clone(s.ctx(), up, false, nil))
	if b, err := os.ReadFile(path); err != nil || string(b) != string(before) {
		t.Errorf("after a clone: %v, %d bytes of %d", err, len(b), len(before))
	}

	p.end(syscall.SIGINT)
	logs := filepath.Join(p.dir, "log", "log")
	p.must(os.RemoveAll(logs))
	p.must(os.WriteFile(logs, nil, 0o600))
	p.start()
	p.eventually("tells where it logs", func(o Observation) bool {
		return strings.Contains(strings.Join(view.SettingWarnings(o.Conditions), ""), "without its logging collector")
	})
	if got := value[string](p, "SHOW logging_collector"); got != "off" {
		t.Errorf("the collector is %s", got)
	}
}
