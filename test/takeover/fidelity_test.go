package takeover

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/takeover"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

const archiving = `
postgresql:
  recovery_conf: {restore_command: "cp {archive}/%f %p"}
  parameters: {archive_mode: "on", archive_command: "cp %p {archive}/%f.tmp && mv {archive}/%f.tmp {archive}/%f"}
`

func (l *lab) expectArchiving(primary *cluster.Node) {
	l.T.Helper()
	l.awaitWrite()
	segment := l.query(primary, "SELECT pg_walfile_name(pg_switch_wal())")
	l.Eventually(primary.Name+" archives "+segment, func() error {
		_, err := os.Stat(filepath.Join(l.archiveDir(primary.Group), segment))
		return err
	})
}

// issueCertificate gives a member a certificate from the operator's own CA.
func issueCertificate(l *lab, n *cluster.Node) string {
	ca, server := filepath.Join(patroniDir(l.members[0]), "ca"), filepath.Join(patroniDir(n), "server")
	request := strings.Fields("openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 400")
	if n == l.members[0] {
		l.runAsPostgres(append(request, "-subj", "/CN=ca", "-keyout", ca+".key", "-out", ca+".crt")...)
	}
	// The libpq of PostgreSQL 14 looks for an address only among the DNS names.
	l.runAsPostgres(append(request, "-subj", "/CN="+n.Name, "-keyout", server+".key", "-out", server+".crt",
		"-CA", ca+".crt", "-CAkey", ca+".key", "-addext", "subjectAltName=IP:"+n.IP+",DNS:"+n.IP)...)
	return fmt.Sprintf(`postgresql: {parameters: {ssl: "on", ssl_cert_file: %s.crt, ssl_key_file: %[1]s.key}}`+"\n",
		server)
}

func (l *lab) connectVerified(n *cluster.Node, user string) error {
	conn, err := pgx.Connect(l.T.Context(), fmt.Sprintf("postgres://%s:super-secret@%s/postgres?sslmode=verify-full&"+
		"sslrootcert=%s/ca.crt", user, n.PG(), patroniDir(l.members[0])))
	if err != nil {
		return err
	}
	return conn.Close(l.T.Context())
}

func (l *lab) readParameters(n *cluster.Node) (values map[string]string) {
	l.must(json.Unmarshal([]byte(l.query(n, "SELECT json_object_agg(lower(name), setting) FROM pg_settings")), &values))
	return values
}

func TestOnlyListedParametersChange(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous + archiving, local: func(l *lab, n *cluster.Node) string {
		dir := l.makeDir(filepath.Join(patroniDir(n), "etc"))
		l.runAsPostgres("touch", dir+"/postgresql.conf", dir+"/pg_ident.conf")
		return `postgresql: {config_dir: "{dir}/etc", parameters: {TimeZone: Europe/Berlin, search_path: "shop, public",
  statement_timeout: 1min, tcp_keepalives_idle: 900, default_transaction_isolation: repeatable read,
  unix_socket_directories: "{dir},{dir}/etc", work_mem: 1` + n.Name[2:] + `MB}}`
	}})
	before, findings := map[*cluster.Node]map[string]string{}, map[*cluster.Node]*takeover.Findings{}
	for _, n := range l.members {
		before[n], findings[n] = l.readParameters(n), &takeover.Findings{}
		out := l.run(n, hostArgs(n, "check")...)
		l.must(json.Unmarshal([]byte(out), findings[n]))
		if strings.Contains(out, "-secret") {
			t.Errorf("check prints a password:\n%s", out)
		}
	}
	l.prepare()
	l.begin()
	l.takeover("finish")
	l.run(l.members[2], "reinit", "db3", "--yes")
	l.awaitClone(l.members[2])
	l.awaitHealthy()
	for _, n := range l.members {
		for name, value := range l.readParameters(n) {
			isListed := slices.ContainsFunc(*findings[n], func(f takeover.Finding) bool {
				return f.Key == name && f.Verdict == takeover.Changed
			})
			if value != before[n][name] && !isListed {
				t.Errorf("%s: %s has changed from %q to %q", n.Name, name, before[n][name], value)
			}
		}
	}
	if shown := l.run(l.members[0], "config", "show"); !strings.Contains(shown, "restore_command") {
		t.Errorf("restore_command is missing:\n%s", shown)
	}
	l.undo(true)
	l.expectNoLoss(l.members[2])
}

func TestCertificatesSlotsAndRulesSurviveSwitchovers(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{dynamic: synchronous + "slots: {dr_site: {type: physical}}", local: issueCertificate})
	first, walDir := l.members[0], l.makeDir(filepath.Join(l.Dir, "received"))
	l.query(first, "CREATE ROLE legacy LOGIN PASSWORD 'super-secret'")
	// pg_receivewal exits if HAProxy leads it to a standby, so it is restarted as a service would be.
	l.spawn(walDir+".out", l.asPostgres("sh", "-c", `while :; do "$0" "$@"; sleep 1; done`,
		l.tools.Path("pg_receivewal"), "-D", walDir, "--slot", "dr_site",
		"-d", "postgres://replicator:replication-secret@"+l.haproxy+"?target_session_attrs=primary"))
	l.awaitValue(first, "t", "SELECT active FROM pg_replication_slots WHERE slot_name = 'dr_site'")
	l.prepare()
	l.begin()
	l.must(l.connectVerified(first, "legacy"))
	l.run(first, "config", "set", "--add-hba", "host all legacy all reject", "--yes")
	for _, primary := range l.members {
		l.switchOver(primary)
		l.awaitWrite()
		segment := l.query(primary, "SELECT pg_walfile_name(pg_switch_wal())")
		l.Eventually("the slot's consumer receives "+segment, func() error { // It would stop at a gap.
			_, err := os.Stat(filepath.Join(walDir, segment))
			if log, _ := os.ReadFile(walDir + ".out"); err != nil {
				return fmt.Errorf("%w: %s", err, log)
			}
			return nil
		})
		for _, n := range l.members {
			l.must(l.connectVerified(n, "postgres"))
			if err := l.connectVerified(n, "legacy"); err == nil ||
				!strings.Contains(err.Error(), "rejects connection") {
				t.Errorf("the rejected user on %s: %v", n.Name, err)
			}
			l.awaitValue(n, "dr_site",
				`SELECT string_agg(slot_name, ',') FROM pg_replication_slots WHERE slot_name NOT LIKE 'm\_%'`)
		}
	}
	l.expectNoLoss()
}

func TestCitus(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{
		groups: []int{0, 0, 1, 1}, dynamic: synchronous + archiving,
		local: func(l *lab, n *cluster.Node) string {
			return issueCertificate(l, n) + "citus: {database: postgres, group: {group}}"
		},
	})
	coordinator, worker := l.members[1], l.members[3]
	l.prepare(l.members[:2]...)
	l.expectRefusal(coordinator, "worker groups [1]", "takeover", "begin", "--yes")
	l.prepare(l.members[2:]...)
	l.begin()
	l.Eventually("the standbys are in pg_dist_node", func() error { // The Raft leader adds them after the takeover.
		if r := coordinator.CLI("citus", "status", "--check"); r.Code != 0 {
			return errors.New(r.Out + r.Err)
		}
		return nil
	})
	for _, n := range []*cluster.Node{worker, coordinator} {
		l.switchOver(n)
		l.expectArchiving(n)
	}
	l.takeover("finish")
	l.awaitHealthy()
	l.undo(true)
	for _, n := range l.members {
		l.awaitValue(n, "t", "SELECT extowner = current_user::regrole FROM pg_extension WHERE extname = 'citus'")
	}
	worker = l.switchOverWithPatroni(1)
	l.awaitValue(coordinator, worker.IP, "SELECT nodename FROM pg_dist_node WHERE groupid = 1 AND noderole = 'primary'")
	l.expectNoLoss()
}
