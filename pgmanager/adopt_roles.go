package pgmanager

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"matriarch/pgmanager/pgconf"
)

// Adopt makes the data directory fit to be run by Matriarch: our two roles, and for a running server a way in for the manager.
// Roles of other origin with the same names are refused, and nothing else of the database is touched. After an error the server
// lets in whom it let in before. It may be repeated.
func (m *Manager) Adopt(ctx context.Context, a Adoption) error {
	adopt := m.adoptStopped
	if a.Running {
		adopt = m.adoptRunning
	}
	err := adopt(ctx, a)
	if err == nil {
		err = m.bringIdent(a)
	}
	if err != nil {
		return fmt.Errorf("adopt %s: %w", m.cfg.DataDir, err)
	}
	return nil
}

func (m *Manager) adoptStopped(ctx context.Context, a Adoption) error {
	sql, err := m.roleSQL(func(rows [][2]string) string {
		var values []string
		for _, r := range rows {
			values = append(values, fmt.Sprintf("(%s, %s)", pgconf.QuoteLiteral(r[0]), pgconf.QuoteLiteral(r[1])))
		}
		return "INSERT INTO pg_temp.verifiers VALUES " + strings.Join(values, ", ") + ";\n"
	})
	if err != nil {
		return err
	}
	if _, err := m.singleIn(ctx, m.cfg.DataDir, a.ConfigFile, MaintenanceDB, sql); err != nil {
		return fmt.Errorf("create Matriarch's roles in single-user mode: %w", err)
	}
	a.HBAFile = "" // ours from the first start on
	return m.saveAdopted(a)
}

// RoleMark tells our roles from the user's.
const RoleMark = "made by Matriarch"

// roleSQL makes both roles or none. Every statement has one line, as single-user mode wants it. load hands the verifiers over.
func (m *Manager) roleSQL(load func(rows [][2]string) string) (string, error) {
	var b strings.Builder
	var verifiers [][2]string
	b.WriteString("DO $matriarch$ BEGIN ")
	for _, r := range []struct{ name, attributes, password string }{
		{m.cfg.Superuser, "SUPERUSER LOGIN", m.cfg.SuperuserPassword},
		{m.cfg.ReplicationUser, "REPLICATION LOGIN", m.cfg.ReplicationPassword},
	} {
		v, err := newVerifier(r.password)
		if err != nil {
			return "", err
		}
		verifiers = append(verifiers, [2]string{r.name, v})
		name, ident, mark := pgconf.QuoteLiteral(r.name), pgconf.QuoteIdent(r.name), pgconf.QuoteLiteral(RoleMark)
		here := "EXISTS (SELECT FROM pg_catalog.pg_authid WHERE rolname = " + name
		fmt.Fprintf(&b, "IF %s AND pg_catalog.shobj_description(oid, 'pg_authid') IS DISTINCT FROM %s) THEN RAISE EXCEPTION 'role %% exists and was not made by Matriarch: rename it (ALTER ROLE ... RENAME TO ...)', %s; END IF; ", here, mark, name)
		fmt.Fprintf(&b, "IF NOT %s) THEN CREATE ROLE %s; COMMENT ON ROLE %s IS %s; END IF; ", here, ident, ident, mark)
		fmt.Fprintf(&b, "ALTER ROLE %s %s VALID UNTIL 'infinity'; ", ident, r.attributes)
	}
	b.WriteString(storeVerifiers + "; END $matriarch$;\n")
	return "BEGIN;\n" + verifierTable + ";\n" + load(verifiers) + b.String() + "COMMIT;\n", nil
}

// single runs one line of SQL, or none, in single-user mode. The server recovers from a crash first. It leaves log behind that
// a standby can replay, and neither loads libraries nor waits for standbys.
func (m *Manager) single(ctx context.Context, configFile, sql string) error {
	var args []string
	if origins := len(m.readOrigins(m.cfg.DataDir)); origins > m.settings(Conf{}).Least(slotLimit) {
		args = []string{"-c", slotLimit + "=" + strconv.Itoa(m.nextLimits(pgconf.ControlData{}, nil)[slotLimit])}
	}
	_, err := m.runSingle(ctx, m.cfg.DataDir, configFile, MaintenanceDB, sql, args...)
	return err
}

// singleIn is for data whose files do not have our settings yet. Citus, which is not loaded here, raises max_prepared_transactions by itself, and recovery needs room
// for what is prepared.
func (m *Manager) singleIn(ctx context.Context, dir, configFile, database, sql string) (string, error) {
	control, err := m.controlOf(ctx, dir)
	if err != nil {
		return "", err
	}
	return m.runSingle(ctx, dir, configFile, database, sql, "-c", "max_prepared_transactions="+strconv.Itoa(control.MaxPreparedXacts))
}

func (m *Manager) runSingle(ctx context.Context, dir, configFile, database, sql string, more ...string) (string, error) {
	if err := m.freeLocks(); err != nil {
		return "", err
	}
	args := slices.Concat([]string{"--single", "-D", dir}, configArgs(dir, configFile), more)
	settings := pgconf.Session(m.tools.Version.Major(), map[string]string{
		"exit_on_error": "on", "wal_level": "logical", "wal_log_hints": "on", "shared_preload_libraries": "", "synchronous_standby_names": "",
		"log_destination": "stderr", "log_min_messages": "warning", "log_error_verbosity": "terse", "log_min_error_statement": "panic",
		"log_statement": "none", "log_min_duration_statement": "-1", "log_min_duration_sample": "-1", "log_transaction_sample_rate": "0",
		"debug_print_parse": "off", "debug_print_rewritten": "off", "debug_print_plan": "off",
	})
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		args = append(args, "-c", name+"="+settings[name])
	}
	out, err := m.run(ctx, tool{name: "postgres", in: sql, args: append(args, "--", database)})
	return string(out), err
}
