package e2e

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/cluster"
	"matriarch/transport/pki"
)

const (
	replicationRole = "matriarch_replication"

	validSerial, revokedSerial = 10, 11
)

// credential is what a client presents. Both fields are optional.
type credential struct {
	password    string
	certificate tls.Certificate
}

// loginLab is a cluster that trusts a company's CA. The primary's proxy passes TLS through, and the standby's ends it.
type loginLab struct {
	*cluster.Cluster
	primary, standby *cluster.Node
	company          authority
	removedKeys      string // a copy of pg/tls of a node that was then removed
}

// TestLogins logs in from outside the cluster with every credential, as every role and by every route, and compares the
// results with the table in the manual.
func TestLogins(t *testing.T) {
	if nonLoopbackIP() == nil {
		t.Skip("this machine has only loopback addresses, which count as addresses of nodes")
	}
	t.Parallel()
	l := startLoginLab(t)
	l.Run("without crl_file", func(*testing.T) { l.compareWithManual() })
	l.Run("with crl_file", func(*testing.T) {
		revoked := l.issue(revokedSerial, "", asn1.TagUTF8String, "alice")
		l.awaitRoutes("alice", revoked, "direct, pass")
		l.installRevocationList(l.primary)
		l.installRevocationList(l.standby)
		l.awaitRoutes("alice", revoked, "no")
		l.awaitRoutes("alice", l.issue(validSerial, "", asn1.TagUTF8String, "alice"), "direct, pass")
		l.compareWithManual()
	})
	l.Run("the HTTP port and outgoing connections", func(*testing.T) { l.compareCertificatesWithManual() })
	l.Run("a revoked primary", func(*testing.T) { l.checkRevokedPrimary() })
}

func startLoginLab(t *testing.T) *loginLab {
	c := cluster.New(t)
	c.Proxy = true
	l := &loginLab{
		Cluster: c, primary: c.NewNode("n1", 0), standby: c.NewNode("n2", 0), company: newAuthority(t, "company"),
	}
	caFile := filepath.Join(c.Dir, "company.crt")
	l.must(os.WriteFile(caFile, l.company.pem(), 0o600))
	passwordFile := filepath.Join(c.Dir, "api-password")
	l.must(os.WriteFile(passwordFile, []byte(apiPassword), 0o600))
	start := func(n *cluster.Node, mode string, rules ...string) {
		l.configure(n, func(cfg *config.Config) {
			cfg.Certificates.CAFile = caFile
			cfg.API.ClientCAFile = caFile
			cfg.API.Writes = "on"
			cfg.API.Username = "admin"
			cfg.API.PasswordFile = passwordFile
			cfg.Proxy.Mode = mode
			cfg.PostgreSQL.HBA = rules
		})
		n.Start()
	}
	r := l.primary.BootstrapOnly("--ttl", "60s") // The lease outlasts a restart of the agent.
	wantExitZero(t, r)
	start(l.primary, "pass", "hostssl all alice all cert", "default")
	c.WaitPrimary(0)
	c.Token = cluster.ParseToken(t, r.Out)
	removed := c.NewNode("n3", 0)
	for _, n := range []*cluster.Node{l.standby, removed} {
		wantExitZero(t, n.JoinOnly(c.Token, l.primary.Peer()))
		start(n, "move")
	}
	c.WaitHealthy()
	l.primary.Exec("app", createShopRole, "CREATE ROLE alice LOGIN PASSWORD '"+proxyPassword+"'")
	l.removedKeys = copyTLSFiles(t, removed)
	for _, role := range []string{"postgres", pgformat.ManagerRole, pgformat.ProbeRole, replicationRole} {
		l.awaitRoutes(role, l.loadRemovedKey(role), "direct, pass")
	}
	session, err := l.connect(l.primary.PG(), "postgres", l.loadRemovedKey("postgres"))
	l.must(err)
	defer session.Close(t.Context())
	runCommand(c, l.primary, "remove", removed.Name, "--yes")
	l.Eventually("the session of the removed node's key has ended", func() error {
		if session.Ping(t.Context()) == nil {
			return errNotYet
		}
		return nil
	})
	l.checkSecretsAreDeleted(removed)
	l.awaitRoutes("postgres", l.loadRemovedKey("postgres"), "no")
	return l
}

func (l *loginLab) checkSecretsAreDeleted(removed *cluster.Node) {
	first := removed.WaitExit()
	for _, pattern := range []string{"tls/ca.key", "secrets", "pg/tls/superuser.key", "pg/tls/repl*.key", "pg/pass/*"} {
		if found, _ := filepath.Glob(filepath.Join(removed.Dir, pattern)); found != nil {
			l.T.Errorf("the removed node has kept %v", found)
		}
	}
	removed.Start()
	if second := removed.WaitExit(); first != 0 || second != 0 {
		l.T.Errorf("the removed node exited with the codes %d and %d", first, second)
	}
	if r := removed.CLI("doctor"); !strings.Contains(r.Out+r.Err, "was removed from the cluster") {
		l.T.Errorf("doctor on the removed node: %+v", r)
	}
	mustRun(l.T, removed, "uninstall", "--force", "--yes")
}

func (l *loginLab) compareWithManual() {
	page, err := os.ReadFile("../../docs/reference/authentication.md")
	l.must(err)
	columns := map[string]int{
		"shop": 0, "alice": 1, "postgres": 2, pgformat.ManagerRole: 2, pgformat.ProbeRole: 2, replicationRole: 2,
	}
	for role, column := range columns {
		for row, credentials := range l.listCredentials(role) {
			_, cells, isListed := strings.Cut(string(page), "\n| "+row+" |")
			if !isListed {
				l.T.Fatalf("the manual has no row %q", row)
			}
			want := strings.TrimSpace(strings.Split(cells, "|")[column])
			for i, with := range credentials {
				if got, refusals := l.listRoutes(role, with); got != want {
					l.T.Errorf("%s with %s (variant %d): got %q, want %q\n%v", role, row, i, got, want, refusals)
				}
			}
		}
	}
}

// listCredentials returns the credentials for each row of the manual's table.
func (l *loginLab) listCredentials(role string) map[string][]credential {
	secrets, err := statedir.Dir(l.primary.Dir).Secrets()
	l.must(err)
	own := host.Passwords{Superuser: secrets[statedir.Superuser]}
	passwords := map[string]string{
		"postgres": own.Superuser, pgformat.ManagerRole: own.Superuser, pgformat.ProbeRole: own.Probe(),
		replicationRole: secrets[statedir.Replication],
	}
	issueVariants := func(name string) []credential {
		return []credential{
			l.issue(validSerial, "", asn1.TagUTF8String, name), l.issue(validSerial, "", asn1.TagT61String, name),
			l.issue(validSerial, "", asn1.TagNumericString, name), l.issue(validSerial, "IT", asn1.TagUTF8String, name),
		}
	}
	return map[string][]credential{
		"None":                                   {{}},
		"The role's password":                    {{password: cmp.Or(passwords[role], proxyPassword)}},
		"Your CA's certificate for the role":     issueVariants(role),
		"Your CA's certificate for another name": append(issueVariants("postgres"), issueVariants("bob")[0]),
		"A removed node's certificate":           {l.loadRemovedKey(role)},
	}
}

// listRoutes returns the routes by which a login succeeds, in the words of the manual.
func (l *loginLab) listRoutes(role string, with credential) (_ string, refusals error) {
	var open []string
	for _, route := range []struct{ name, address string }{
		{"direct", l.primary.PG()}, {"pass", l.primary.ToCoordinator()}, {"move", l.standby.ToCoordinator()},
	} {
		conn, err := l.connect(route.address, role, with)
		if err == nil {
			open = append(open, route.name)
			_ = conn.Close(l.T.Context())
		}
		refusals = errors.Join(refusals, err)
	}
	return cmp.Or(strings.Join(open, ", "), "no"), refusals
}

// connect logs in from an address that is not a node's.
func (l *loginLab) connect(address, role string, with credential) (*pgconn.PgConn, error) {
	cfg, err := pgconn.ParseConfig(fmt.Sprintf("postgres://%s@%s/app?sslmode=prefer", role, address))
	l.must(err)
	if role == replicationRole {
		cfg.RuntimeParams["replication"] = "true"
	}
	cfg.Password = with.password
	cfg.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: nonLoopbackIP()}}).DialContext
	cfg.TLSConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &with.certificate, nil
	}
	return pgconn.ConnectConfig(l.T.Context(), cfg)
}

func (l *loginLab) awaitRoutes(role string, with credential, want string) {
	l.Eventually("the routes of "+role+" are: "+want, func() error {
		if got, refusals := l.listRoutes(role, with); got != want {
			return errors.Join(errors.New(got), refusals)
		}
		return nil
	})
}

// issue returns a company's client certificate, followed by the original root. The name has the ASN.1 type tag.
func (l *loginLab) issue(serial int64, organization string, tag int, name string) credential {
	ca := l.company
	commonName := pkix.AttributeTypeAndValue{
		Type: []int{2, 5, 4, 3}, Value: asn1.RawValue{Tag: tag, Bytes: []byte(name)},
	}
	_, keyPEM := ca.issue("127.0.0.1", ca.cert.NotBefore, ca.cert.NotAfter)
	key, err := pki.ParseKey(keyPEM)
	l.must(err)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(serial), NotBefore: ca.cert.NotBefore, NotAfter: ca.cert.NotAfter,
		Subject: pkix.Name{
			Organization: strings.Fields(organization), ExtraNames: []pkix.AttributeTypeAndValue{commonName},
		},
	}, ca.cert, key.Public(), ca.key)
	l.must(err)
	return credential{certificate: tls.Certificate{Certificate: [][]byte{der, ca.cert.Raw}, PrivateKey: key}}
}

func (l *loginLab) loadRemovedKey(role string) credential {
	file := filepath.Join(l.removedKeys, "superuser")
	if role == replicationRole {
		file = filepath.Join(l.removedKeys, "replication")
	}
	pair, err := tls.LoadX509KeyPair(file+".crt", file+".key")
	l.must(err)
	return credential{certificate: pair}
}

func (l *loginLab) installRevocationList(n *cluster.Node) {
	file := l.writeRevocationList(n, revokedSerial)
	l.configure(n, func(cfg *config.Config) { cfg.Certificates.CRLFile = file })
	mustRun(l.T, n, "reload", n.Name)
}

// writeRevocationList writes a node's list, which revokes one serial number, and returns its path.
func (l *loginLab) writeRevocationList(n *cluster.Node, serial int64) string {
	ca := l.company
	der, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: ca.cert.NotBefore, NextUpdate: ca.cert.NotAfter,
		RevokedCertificateEntries: []x509.RevocationListEntry{
			{SerialNumber: big.NewInt(serial), RevocationTime: time.Now()},
		},
	}, ca.cert, ca.key)
	l.must(err)
	file := filepath.Join(l.Dir, n.Name+".crl")
	l.must(os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}), 0o600))
	return file
}

func (l *loginLab) configure(n *cluster.Node, change func(*config.Config)) {
	cfg, err := config.Load(n.Config())
	l.must(err)
	change(&cfg)
	l.must(cfg.Save(n.Config()))
}

func (l *loginLab) must(err error) {
	l.T.Helper()
	if err != nil {
		l.T.Fatal(err)
	}
}
