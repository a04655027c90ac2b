package takeover

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"matriarch/internal/takeover"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// provedElsewhere names the test that observes the effect of a kept key after a takeover, if that is not TestKeptKeys.
var provedElsewhere = map[string]func(*testing.T){
	"citus.group": TestCitus, "citus.database": TestCitus, "slots": TestCertificatesSlotsAndRulesSurviveSwitchovers,
	"synchronous_mode": TestHealthChecksMatchPatroni, "tags.noloadbalance": TestHealthChecksMatchPatroni,
	"tags.nosync": TestHealthChecksMatchPatroni, "synchronous_mode_strict": TestStrictPairWithArbiter,
	"restapi.certfile": TestAPIKeepsCertificate, "restapi.keyfile": TestAPIKeepsCertificate,
}

const keptDynamic = synchronous + "synchronous_node_count: 2"

// writeKeptKeys gives a member the other keys that a takeover keeps. Commits wait for db2 and db3, and db4 follows db3.
func writeKeptKeys(l *lab, n *cluster.Node) string {
	dir := l.makeDir(filepath.Join(patroniDir(n), "etc"))
	l.runAsPostgres("sh", "-c", `cd "$0" && touch postgresql.conf pg_ident.conf && echo "geqo_effort = 7" >own.conf`,
		dir)
	l.makeDir(filepath.Join(patroniDir(n), "wal"))
	tags := map[string]string{"db4": "replicatefrom: db3"}[n.Name]
	return `log: {level: WARNING}
tags: {rack: r` + n.Name + `, ` + tags + `}
postgresql:
  config_dir: "{dir}/etc"
  custom_conf: "{dir}/etc/own.conf"
  basebackup: [{checkpoint: fast}, {waldir: "{dir}/wal"}]
  pg_hba: [local all mapped peer map=own, host all banned all reject, host all all all md5,
    host replication all all md5]
  pg_ident: [own postgres mapped]`
}

// TestKeptKeys observes the effect of each key that check can report as kept. It does so after finish, a switchover and
// a clone, when nothing of Patroni's own work remains in force.
func TestKeptKeys(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{groups: []int{0, 0, 0, 0}, dynamic: keptDynamic, local: writeKeptKeys})
	first, primary, relay, leaf := l.members[0], l.members[1], l.members[2], l.members[3]
	l.query(first, "CREATE ROLE mapped LOGIN; CREATE ROLE banned LOGIN PASSWORD 'super-secret'")
	var findings takeover.Findings
	l.must(json.Unmarshal([]byte(l.run(leaf, hostArgs(leaf, "check", "--verbose")...)), &findings))
	l.prepare()
	l.begin()
	l.takeover("finish")
	l.switchOver(primary)
	l.run(leaf, "reinit", leaf.Name, "--yes")
	l.awaitClone(leaf)
	l.awaitHealthy()

	onAll := func(observe func(*cluster.Node) (got, want string)) func(*testing.T) {
		return func(t *testing.T) {
			for _, n := range l.members {
				if got, want := observe(n); !strings.Contains(got, want) {
					t.Errorf("%s: got %q, want %q", n.Name, got, want)
				}
			}
		}
	}
	show := func(name string, want func(*cluster.Node) string) func(*testing.T) {
		return onAll(func(n *cluster.Node) (string, string) { return l.query(n, "SHOW "+name), want(n) })
	}
	login := func(n *cluster.Node, conninfo string) string {
		out, _ := l.asPostgres(l.tools.Path("psql"), "-wAtc", "SELECT 'I am ' || user",
			"dbname=postgres password=super-secret port="+n.PG()[len(n.IP)+1:]+" "+conninfo).CombinedOutput()
		return string(out)
	}
	inStatus := func(field string, want func(*cluster.Node) string) func(*testing.T) {
		return onAll(func(n *cluster.Node) (string, string) {
			return l.fetch(http.DefaultClient, "http://"+n.API()+"/patroni"), fmt.Sprintf("%q:%q", field, want(n))
		})
	}
	inList := func(want func(*cluster.Node) string) func(*testing.T) {
		list := l.run(first, "--output", "json", "list")
		return onAll(func(n *cluster.Node) (string, string) { return list, want(n) })
	}
	proofs := map[string]func(*testing.T){
		"scope":                      inStatus("scope", func(*cluster.Node) string { return scope }),
		"name":                       inStatus("name", func(n *cluster.Node) string { return n.Name }),
		"restapi.listen":             inStatus("state", func(*cluster.Node) string { return "running" }),
		"restapi.connect_address":    inList((*cluster.Node).API),
		"postgresql.connect_address": inList((*cluster.Node).PG),
		"postgresql.listen":          show("listen_addresses", func(n *cluster.Node) string { return n.IP }),
		"postgresql.data_dir":        show("data_directory", (*cluster.Node).DataDir),
		"postgresql.custom_conf":     show("geqo_effort", func(*cluster.Node) string { return "7" }),
		"postgresql.config_dir": onAll(func(n *cluster.Node) (string, string) {
			files := l.query(n, "SELECT json_agg(sourcefile) FROM pg_file_settings")
			return files, patroniDir(n) + "/etc/postgresql.conf"
		}),
		"postgresql.bin_dir": onAll(func(n *cluster.Node) (string, string) {
			return l.query(n, "SELECT setting FROM pg_config WHERE name = 'BINDIR'"), l.tools.Dir
		}),
		"postgresql.pg_hba": onAll(func(n *cluster.Node) (string, string) {
			return login(n, "user=banned host="+n.IP), "rejects connection"
		}),
		"postgresql.pg_ident": onAll(func(n *cluster.Node) (string, string) {
			return login(n, "user=mapped host="+patroniDir(n)), "I am mapped"
		}),
		"postgresql.basebackup.waldir": func(t *testing.T) {
			if dir, err := os.Readlink(leaf.DataDir() + "/pg_wal"); !strings.HasPrefix(dir, patroniDir(leaf)+"/wal") {
				t.Errorf("the clone has its WAL in %q: %v", dir, err)
			}
		},
		"log.level": func(t *testing.T) {
			if strings.Contains(leaf.Log(), "node started") || !strings.Contains(strings.ToLower(leaf.Log()), "warn") {
				t.Errorf("the log does not have the level warn:\n%s", leaf.Log())
			}
		},
		"tags": onAll(func(n *cluster.Node) (string, string) {
			return fmt.Sprint(checkHTTP(n.API(), "/read-only?tag_rack=r"+n.Name) == nil,
				checkHTTP(n.API(), "/read-only?tag_rack=other") == nil), "true false"
		}),
		"tags.replicatefrom": func(*testing.T) {
			l.awaitValue(leaf, relay.IP, "SELECT sender_host FROM pg_stat_wal_receiver")
		},
		"synchronous_node_count": func(*testing.T) {
			l.awaitValue(primary, "2", "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")
		},
	}
	for key, prove := range proofs {
		t.Run(key, prove)
	}
	l.expectNoLoss(leaf)

	listed, err := os.ReadFile("../../internal/takeover/testdata/kept-keys.txt")
	l.must(err)
	keys := strings.Fields(string(listed))
	for _, f := range findings.Select(takeover.Kept) {
		if f.Source != takeover.Parameter && f.Key != "tags.rack" { // See TestOnlyListedParametersChange.
			keys = append(keys, f.Key)
		}
	}
	keys = slices.DeleteFunc(keys, func(key string) bool { return proofs[key] != nil || provedElsewhere[key] != nil })
	if len(keys) > 0 {
		t.Errorf("no test observes the effect of these kept keys: %v", keys)
	}
}

func (l *lab) fetch(client *http.Client, url string) string {
	l.T.Helper()
	response, err := client.Get(url)
	l.must(err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	l.must(err)
	return string(body)
}

// TestAPIKeepsCertificate checks that a client which trusts only the operator's CA still reaches the REST API.
func TestAPIKeepsCertificate(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{groups: []int{0}, local: issueCertificate})
	n := l.members[0]
	text, err := os.ReadFile(patroniFile(n))
	l.must(err)
	keys := fmt.Sprintf("restapi:\n    certfile: %s/server.crt\n    keyfile: %[1]s/server.key\n", patroniDir(n))
	text = []byte(strings.Replace(string(text), "restapi:\n", keys, 1))
	text = fmt.Appendf(text, "ctl: {cacert: %s/ca.crt}\n", patroniDir(n))
	l.must(os.WriteFile(patroniFile(n), text, 0o644))
	response, err := http.Post("http://admin:api-secret@"+n.API()+"/reload", "", nil)
	l.must(err)
	response.Body.Close()
	ca, err := os.ReadFile(patroniDir(n) + "/ca.crt")
	l.must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}
	client := &http.Client{Transport: transport}
	l.Eventually("Patroni serves HTTPS", func() error {
		response, err := client.Get("https://" + n.API() + "/primary")
		if err == nil {
			response.Body.Close()
		}
		return err
	})
	l.prepare()
	l.takeover("begin", "--no-majority")
	if status := l.fetch(client, "https://"+n.API()+"/patroni"); !strings.Contains(status, `"raft"`) {
		t.Errorf("Matriarch does not answer: %s", status)
	}
}
