package bundle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.yaml.in/yaml/v3"

	"matriarch/internal/authz"
	"matriarch/internal/config"
	"matriarch/internal/diagnose/doctor"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/version"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
)

const (
	maxLogTail   = 512 << 10 // how many bytes from the end of each log a bundle contains
	fetchTimeout = 10 * time.Second
)

// hostFiles collects this host's files for a support bundle, and the errors for errors.txt. The files may still contain
// secrets; see HostSecrets.
type hostFiles struct {
	files map[string]string
	errs  []string
}

func (h *hostFiles) add(name, text string, err error) {
	if err != nil {
		h.errs = append(h.errs, fmt.Sprintf("%s: %v", name, err))
	}
	if text != "" {
		h.files[name] = strings.ToValidUTF8(text, "?")
	}
}

// CollectHostFiles returns this host's files for a support bundle, as a map from file name to content. The files may
// still contain secrets, so the caller must pass them through a Redactor.
//
// The function gatherFacts probes the host for the report of 'matriarch doctor'. It is doctor.GatherLocal, except in
// tests.
func CollectHostFiles(
	ctx context.Context, q doctor.Request, gatherFacts func(context.Context, doctor.Request) doctor.Facts,
) map[string]string {
	h := &hostFiles{files: map[string]string{}}
	cfg, m := q.Config, doctor.Local{}
	var found bytes.Buffer
	facts := gatherFacts(ctx, q)
	doctor.Print(&found, doctor.Examine(facts))
	h.add("doctor.txt", found.String(), nil)
	text, err := yaml.Marshal(redactConfig(cfg))
	h.add("matriarch.yml", string(text), err)
	h.add("version.txt", version.Number+"\n", nil)

	h.addLogs(cfg)
	// PostgreSQL runs in the same unit, and its messages to syslog may quote secrets. The two _TRANSPORT filters
	// select only the agent's output and systemd's own messages.
	journal, err := m.Output(ctx, "", "journalctl", "--unit", "matriarch", "--lines", "3000", "--no-pager",
		"--output", "short-iso-precise", "--quiet", "_TRANSPORT=stdout", "_TRANSPORT=journal")
	h.add("logs/journal.txt", lastLines(journal), err)
	for _, f := range []string{
		"/proc/meminfo", "/proc/pressure/cpu", "/proc/pressure/io", "/proc/pressure/memory",
		"/proc/mounts", "/proc/loadavg", "/proc/version",
	} {
		b, err := m.ReadFile(f)
		h.add("host"+f, string(b), err)
	}
	metrics, err := fetchMetrics(ctx, cfg.API.Listen)
	h.add("metrics.txt", metrics, err)

	if facts.PostgreSQL.Dir != "" {
		out, err := m.Output(ctx, facts.User, filepath.Join(facts.PostgreSQL.Dir, "pg_controldata"), "-D",
			cfg.PostgreSQL.DataDir)
		h.add("postgresql/pg_controldata.txt", out, err)
	}
	tables, err := runDiagnosticQueries(ctx, cfg)
	h.add("postgresql", "", err)
	for name, text := range tables {
		h.add("postgresql/"+name+".tsv", text, nil)
	}
	if len(h.errs) > 0 {
		h.files["errors.txt"] = "Could not collect:\n" + strings.Join(h.errs, "\n") + "\n"
	}
	return h.files
}

// addLogs adds the last part of the sentinel's and PostgreSQL's log files to the bundle. It reads PostgreSQL's logs
// with the permissions of PostgreSQL's account. That account controls the logs' paths, and could otherwise make root
// read any file.
func (h *hostFiles) addLogs(cfg config.Config) {
	text, err := osuser.Account{}.Tail(filepath.Join(cfg.StateDir, "sentinel.log"), 0, maxLogTail)
	h.add("logs/sentinel.log", lastLines(string(text)), err)
	pg := cfg.PostgreSQL
	server, err := host.AccountFor(pg.User, pg.DataDir)
	if err != nil {
		h.add("logs/postgresql.log", "", err)
		return
	}
	addServerLog := func(name, path, format string) {
		text, err := server.Tail(path, 0, maxLogTail)
		h.add(name, redactServerLog(string(text), format, len(text) == maxLogTail), err)
	}
	addServerLog("logs/postgresql.log", pg.LogFile, "stderr")
	if path, format := settings.FindServerLog(server, pg.DataDir, pg.LogFile); path != pg.LogFile {
		addServerLog("logs/collector."+format, path, format)
	}
}

// lastLines returns the complete lines within the last maxLogTail bytes of text. It drops a partial first line, which
// could begin in the middle of a secret.
func lastLines(text string) string {
	if len(text) >= maxLogTail {
		_, text, _ = strings.Cut(text[len(text)-maxLogTail:], "\n")
	}
	return text
}

// fetchMetrics returns the Prometheus metrics from this node's own REST API, which listens on the address apiAddr.
func fetchMetrics(ctx context.Context, apiAddr string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet,
		"http://"+config.LocalDialAddress(apiAddr)+"/metrics", nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 4<<20))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("the server returned HTTP status %s", resp.Status)
	}
	return string(b), err
}

// diagnosticQueries are the SQL queries whose results a bundle contains, by file name. The query of pg_hba_file_rules
// omits the columns options and error, because options may contain secrets and errors quote them.
var diagnosticQueries = map[string]string{
	"settings": `SELECT name, setting, vartype, unit, source, sourcefile, pending_restart FROM pg_settings
		WHERE source <> 'default' OR pending_restart ORDER BY name`,
	"hba": `SELECT line_number, type, database, user_name, address, netmask, auth_method, error IS NOT NULL AS invalid
		FROM pg_hba_file_rules ORDER BY 1`,
	"replication": `SELECT pid, application_name, client_addr, state, sync_state, ` +
		`sent_lsn, write_lsn, flush_lsn, replay_lsn, reply_time FROM pg_stat_replication`,
	"slots": `SELECT slot_name, slot_type, active, restart_lsn, ` +
		`wal_status, safe_wal_size FROM pg_replication_slots`,
	"activity": `SELECT backend_type, state, wait_event_type, wait_event, count(*), ` +
		`max(now() - xact_start) AS oldest FROM pg_stat_activity
		GROUP BY 1, 2, 3, 4 ORDER BY 5 DESC`,
	"databases": `SELECT datname, pg_database_size(oid) AS bytes, age(datfrozenxid) ` +
		`FROM pg_database WHERE datallowconn`,
}

// runDiagnosticQueries runs the bundle's SQL queries on the local PostgreSQL server, and returns each result as
// tab-separated text by the query's name. If some queries fail, it returns the other results together with the errors.
func runDiagnosticQueries(ctx context.Context, cfg config.Config) (map[string]string, error) {
	pg, err := serverconfig.Load(cfg, statedir.Dir(cfg.StateDir))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	m, err := pgmanager.New(pg, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	conn, err := m.Sessions.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	out := map[string]string{}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(diagnosticQueries)) {
		text, err := queryAsTSV(ctx, conn, diagnosticQueries[name])
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
			continue
		}
		out[name] = text
	}
	return out, errors.Join(errs...)
}

// visibleStringParameters are the string parameters whose values a bundle shows, in addition to the parameters that the
// viewer role may see.
var visibleStringParameters = []string{
	"cluster_name", "config_file", "data_directory", "hba_file", "log_directory", "primary_slot_name",
}

// isSettingShown reports whether a bundle may show the value of a PostgreSQL parameter. The argument vartype is the
// parameter's type from pg_settings. Only string parameters can contain secrets.
func isSettingShown(name, vartype string) bool {
	return vartype != "string" || slices.Contains(visibleStringParameters, name) || authz.IsParameterVisible(name)
}

// queryAsTSV runs a query and returns its result as tab-separated text. It stops adding rows after maxLogTail bytes.
//
// In a column named "setting", it hides values that may be secret. Such a query must return the parameter's name in the
// first column, and the parameter's type directly after the setting.
func queryAsTSV(ctx context.Context, conn *pgx.Conn, query string) (string, error) {
	rows, err := conn.Query(ctx, query, pgx.QueryExecModeSimpleProtocol)
	if err != nil {
		return "", err
	}
	defer rows.Close()
	var b strings.Builder
	columns, oneLine := rows.FieldDescriptions(), strings.NewReplacer("\t", " ", "\n", " ")
	for _, column := range columns {
		b.WriteString(column.Name + "\t")
	}
	b.WriteString("\n")
	for b.Len() < maxLogTail && rows.Next() {
		values := rows.RawValues()
		for i, value := range values {
			isSetting := columns[i].Name == "setting" && len(value) > 0
			if isSetting && !isSettingShown(string(values[0]), string(values[i+1])) {
				value = []byte(authz.Hidden)
			}
			b.WriteString(oneLine.Replace(string(value[:min(len(value), maxLogTail)])) + "\t")
		}
		b.WriteString("\n")
	}
	return b.String(), rows.Err()
}
