package takeover

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/takeover"
	"matriarch/internal/takeover/patroni"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// startSample starts one Patroni with a sample configuration. It returns the sample's keys.
func startSample(t *testing.T, name string) (*lab, *cluster.Node, patroni.Config) {
	t.Helper()
	t.Parallel()
	l := &lab{Cluster: cluster.New(t), tools: pgtest.Tools(t)}
	l.DataSubdir = "patroni"
	n := l.NewNode("db1", 0)
	l.members = []*cluster.Node{n}
	t.Cleanup(l.logPatroniIfFailed)
	l.startEtcd()
	text, err := os.ReadFile("../../internal/takeover/testdata/" + name + ".yml")
	l.must(err)
	keys, err := patroni.ParseConfig(text) // Both parsers read only the first document.
	l.must(err)
	l.writePatroniFile(n, labOptions{
		dynamic: "postgresql: {pg_hba: [local all all md5, host all all all md5, host replication all all md5]}",
		local:   func(*lab, *cluster.Node) string { return string(text) },
	})
	issueCertificate(l, n)
	exited := l.startPatroni(n)
	l.Eventually("Patroni has bootstrapped", func() error {
		select {
		case <-exited:
			t.Fatal("Patroni has exited")
		default:
		}
		if keys["restapi.certfile"] == "" {
			return checkHTTP(n.API(), "/primary")
		}
		return l.checkHTTPS(n, "/primary", true)
	})
	return l, n, keys
}

// checkHTTPS sends a request to a member that must present the certificate from issueCertificate.
func (l *lab) checkHTTPS(n *cluster.Node, path string, sendsCertificate bool) error {
	ca, caErr := os.ReadFile(patroniDir(n) + "/ca.crt")
	pair, err := tls.LoadX509KeyPair(patroniDir(n)+"/server.crt", patroniDir(n)+"/server.key")
	l.must(errors.Join(caErr, err))
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	if sendsCertificate {
		config.Certificates = []tls.Certificate{pair}
	}
	client := http.Client{
		Timeout: 30 * time.Second, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true},
	}
	response, err := client.Get("https://" + n.API() + path)
	if err != nil {
		return err
	}
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}

func TestSamplesPassCheckOrAreRefusedByName(t *testing.T) {
	full.Only(t)
	for name, want := range map[string]string{
		"pigsty": "", "autobase": "", "spilo": "", "canonical": "", "timescale": "", "gitlab": "", "percona": "",
		"citus": "citus.node_conninfo",
	} {
		t.Run(name, func(t *testing.T) {
			_, n, keys := startSample(t, name)
			r := n.CLI(hostArgs(n, "check", "--verbose")...)
			var findings takeover.Findings
			require.NoError(t, json.NewDecoder(strings.NewReader(r.Out)).Decode(&findings), "%s: %s", r.Out, r.Err)
			var listed, refused []string
			for _, f := range findings {
				listed = append(listed, f.Key)
				if f.Verdict == takeover.Refused {
					refused = append(refused, f.Key)
				}
			}
			require.Equal(t, want, strings.Join(refused, " "), refused)
			require.Equal(t, want == "", r.Code == 0, r.Code)
			require.Contains(t, r.Err, want)
			for key := range keys {
				if _, parameter, ok := strings.Cut(key, ".parameters."); ok && !slices.Contains(listed, parameter) {
					t.Errorf("%s has no verdict", parameter)
				}
			}
			short := n.CLI(hostArgs(n, "check")[2:]...).Out
			if strings.Count(short, "\n") > 40 || !strings.Contains(short, "1. Patroni's keys") {
				t.Errorf("the default output is long, or does not begin with the things to do:\n%s", short)
			}
			if strings.Contains(r.Out+r.Err, "-secret") {
				t.Errorf("check prints a password:\n%s%s", r.Out, r.Err)
			}
		})
	}
}

func TestAPIThatRequiresClientCertificates(t *testing.T) {
	full.Only(t)
	l, n, _ := startSample(t, "gitlab")
	postmaster := n.PID(cluster.Postmaster)
	l.prepare()
	for _, command := range [][]string{{"begin", "--no-majority"}, {"undo"}} {
		l.takeover(command...)
		l.Eventually("/primary answers", func() error { return l.checkHTTPS(n, "/primary", true) })
		l.must(l.checkHTTPS(n, "/cluster", true))
		if l.checkHTTPS(n, "/cluster", false) == nil {
			t.Errorf("after %s, /cluster needs no client certificate", command[0])
		}
		l.query(n, "CREATE TABLE after_"+command[0]+" ()")
		if n.PID(cluster.Postmaster) != postmaster {
			t.Errorf("%s has restarted the server", command[0])
		}
	}
}
