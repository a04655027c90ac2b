package takeover

import (
	"encoding/json"
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/takeover/patroni"
)

func TestTransferToPatroni(t *testing.T) {
	old, rules := []string{"host all all all md5"}, []string{"host all bob all reject", "host all all all md5"}
	setParameter := func(name string, v values, isOwn bool) func(*transfer) {
		return func(t *transfer) { t.addParameter(name, v, isOwn) }
	}
	setRules := func(now []string) func(*transfer) {
		return func(t *transfer) { t.addRules("pg_hba", old, now, false) }
	}
	setSettings := func(g fsm.Group, keys ...string) func(*transfer) {
		s := &fsm.State{Authors: map[string]fsm.SettingChange{}}
		for _, key := range keys {
			s.Authors[key] = fsm.SettingChange{}
		}
		return func(t *transfer) { t.addSettings(s, g) }
	}
	for name, c := range map[string]struct {
		local, dynamic patroni.Config
		add            func(*transfer)
		patch, lost    string
	}{
		"a new parameter": {
			add:   setParameter("cron.host", values{"cron.host": "a"}, false),
			patch: `{"postgresql":{"parameters":{"cron.host":"a"}}}`,
		},
		"a removal in Patroni's spelling": {
			dynamic: patroni.Config{"postgresql.parameters.TimeZone": "UTC"}, add: setParameter("timezone", nil, false),
			patch: `{"postgresql":{"parameters":{"TimeZone":null}}}`,
		},
		"a removal of what Patroni does not set": {add: setParameter("jit", nil, false), lost: "parameter jit"},
		"a number that Patroni ignores in its file": {
			local: patroni.Config{"postgresql.parameters.max_connections": "300"},
			add:   setParameter("max_connections", values{"max_connections": "300"}, false),
			patch: `{"postgresql":{"parameters":{"max_connections":300}}}`,
		},
		"an octal number": {
			add:   setParameter("log_file_mode", values{"log_file_mode": "0640"}, false),
			patch: `{"postgresql":{"parameters":{"log_file_mode":"0640"}}}`,
		},
		"the file hides the section recovery_conf": {
			local: patroni.Config{"postgresql.recovery_conf.archive_cleanup_command": "true"},
			add:   setParameter("restore_command", values{"restore_command": "cp"}, false),
			lost:  "parameter restore_command",
		},
		"a slot with another plugin": {
			add: func(t *transfer) {
				t.addSlots([]fsm.Slot{{Name: "s", Type: fsm.Logical, Database: "d", Plugin: "old"}},
					[]fsm.Slot{{Name: "s", Type: fsm.Logical, Database: "d", Plugin: "new"}})
			},
			patch: `{"slots":{"s":{"database":"d","plugin":"new","type":"logical"}}}`,
		},
		"restore_command": {
			add:   setParameter("restore_command", values{"restore_command": "cp"}, false),
			patch: `{"postgresql":{"recovery_conf":{"restore_command":"cp"}}}`,
		},
		"a value of one node": {add: setParameter("jit", values{"jit": "on"}, true), lost: "parameter jit"},
		"the file overrides the store": {
			local: patroni.Config{"postgresql.parameters.jit": "off"},
			add:   setParameter("jit", values{"jit": "on"}, false), lost: "parameter jit",
		},
		"the operator has edited the file": {
			local: patroni.Config{"postgresql.parameters.jit": "on"},
			add:   setParameter("jit", values{"jit": "on"}, false),
		},
		"rules in the store": {
			dynamic: patroni.Config{"postgresql.pg_hba": old[0]}, add: setRules(rules),
			patch: `{"postgresql":{"pg_hba":["host all bob all reject","host all all all md5"]}}`,
		},
		"rules that Patroni does not manage": {add: setRules(rules)},
		"rules in Patroni's file": {
			local: patroni.Config{"postgresql.pg_hba": old[0]}, add: setRules(rules), lost: "pg_hba.conf",
		},
		"Matriarch's default rules": {add: setRules([]string{"default"}), lost: "pg_hba.conf"},
		"the node's own file": {
			add: func(t *transfer) {
				t.addNodeFile(config.PostgreSQL{Parameters: values{"work_mem": "1MB"}, HBA: rules})
			},
			lost: "parameter work_mem in Matriarch's file, postgresql.hba in Matriarch's file",
		},
		"settings": {
			add:   setSettings(fsm.Group{Mode: fsm.Quorum}, "0/mode", "1/strict", "0/on_crash", "ttl", "databases"),
			patch: `{"synchronous_mode":true}`, lost: "setting on_crash, setting ttl",
		},
		"a Patroni with the mode quorum": {
			dynamic: patroni.Config{"synchronous_mode": "quorum"},
			add:     setSettings(fsm.Group{Mode: fsm.Quorum}, "0/mode"),
			patch:   `{"synchronous_mode":"quorum"}`,
		},
		"a slot for a Patroni that uses none": {
			dynamic: patroni.Config{"postgresql.use_slots": "false"},
			add:     func(t *transfer) { t.addSlots(nil, []fsm.Slot{{Name: "s", Type: fsm.Physical}}) },
			patch:   `{"slots":{"s":{"type":"physical"}}}`, lost: "slot s until you turn on its postgresql.use_slots",
		},
		"slots": {
			add: func(t *transfer) {
				t.addSlots([]fsm.Slot{{Name: "kept"}, {Name: "gone"}, {Name: "forgotten"}}, []fsm.Slot{
					{Name: "kept"}, {Name: "gone", Dropped: true}, {Name: "new", Type: fsm.Physical},
				})
			},
			patch: `{"slots":{"forgotten":null,"gone":null,"new":{"type":"physical"}}}`,
		},
	} {
		got := newTransfer(c.local, c.dynamic)
		c.add(&got)
		patch, _ := json.Marshal(got.patch)
		if strings.TrimSuffix(string(patch), "{}") != c.patch || strings.Join(got.lost, ", ") != c.lost {
			t.Errorf("%s: the patch is %s, and %q is lost", name, patch, got.lost)
		}
	}
}

func TestAdmitsReplication(t *testing.T) {
	for line, want := range map[string]bool{
		"host replication repl 10.0.0.0/8 md5": true, "hostssl app,replication all 10.0.0.0 255.0.0.0 cert": true,
		"host replication backup all md5": false, "local replication repl peer": false, "host all all all md5": false,
		"host replication all all reject": false, "default": false, "# comment": false,
	} {
		if got := admitsRole([]string{line}, "repl", "replication"); got != want {
			t.Errorf("%s: got %t", line, got)
		}
	}
}
