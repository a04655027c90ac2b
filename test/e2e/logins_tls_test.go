package e2e

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"maps"
	"math/big"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/pki"
)

const apiPassword = "the-password-of-the-api"

// compareCertificatesWithManual presents each kind of certificate to the HTTP port and to the node's outgoing
// connections, and compares the results with the table in the manual.
func (l *loginLab) compareCertificatesWithManual() {
	page, err := os.ReadFile("../../docs/reference/authentication.md")
	l.must(err)
	for row, change := range map[string]func(*x509.Certificate){
		"Valid":   func(*x509.Certificate) {},
		"Revoked": func(c *x509.Certificate) { c.SerialNumber = big.NewInt(revokedSerial) },
		"Expired": func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) },
		"For another name": func(c *x509.Certificate) {
			c.Subject.CommonName = "other"
			c.DNSNames = nil
			c.IPAddresses = []net.IP{net.IPv4(192, 0, 2, 1)}
		},
	} {
		cert := l.issueForLoopback(change)
		got := []string{
			listAccepted(func(password string) bool { return l.mayUseAPI(cert, password, "GET", "/config") }),
			listAccepted(func(password string) bool { return l.mayUseAPI(cert, password, "PATCH", "/config") }),
			listAccepted(func(password string) bool { return l.mayUsePage(cert, password) }),
			l.describeOutgoing(cert),
		}
		if line := "| " + row + " | " + strings.Join(got, " | ") + " |"; !strings.Contains(string(page), line) {
			l.T.Errorf("the manual lacks the observed row %s", line)
		}
	}
	if l.mayUseAPI(tls.Certificate{}, apiPassword, "GET", "/config") || l.mayUsePage(tls.Certificate{}, apiPassword) {
		l.T.Error("the password is accepted without a certificate")
	}
}

func listAccepted(isAccepted func(password string) bool) string {
	switch {
	case isAccepted(""):
		return "yes"
	case isAccepted(apiPassword):
		return "with the password"
	}
	return "no"
}

// issueForLoopback returns a company's certificate that serves both a client and a server at 127.0.0.1.
func (l *loginLab) issueForLoopback(change func(*x509.Certificate)) tls.Certificate {
	ca := l.company
	template := &x509.Certificate{
		SerialNumber: big.NewInt(validSerial), NotBefore: ca.cert.NotBefore, NotAfter: ca.cert.NotAfter,
		Subject: pkix.Name{CommonName: "admin"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		DNSNames: []string{"127.0.0.1"}, // libpq 14 looks for an IP address only among the DNS names.
	}
	change(template)
	_, keyPEM := ca.issue("127.0.0.1", ca.cert.NotBefore, ca.cert.NotAfter)
	key, err := pki.ParseKey(keyPEM)
	l.must(err)
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.key)
	l.must(err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// sendHTTPS returns the body of the last response, and reports whether its status was 200.
func (l *loginLab) sendHTTPS(cert tls.Certificate, r *http.Request) (string, bool) {
	jar, err := cookiejar.New(nil)
	l.must(err)
	client := http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{
		InsecureSkipVerify:   true,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
	}}}
	response, err := client.Do(r)
	if err != nil {
		return "", false
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	l.must(err)
	return string(body), response.StatusCode == http.StatusOK
}

func (l *loginLab) newRequest(method, path, body string) *http.Request {
	address := "https://" + l.primary.API() + path
	r, err := http.NewRequestWithContext(l.T.Context(), method, address, strings.NewReader(body))
	l.must(err)
	return r
}

func (l *loginLab) mayUseAPI(cert tls.Certificate, password, method, path string) bool {
	r := l.newRequest(method, path, `{"postgresql": {"parameters": {"work_mem": "5MB"}}}`)
	if password != "" {
		r.SetBasicAuth("admin", password)
	}
	_, ok := l.sendHTTPS(cert, r)
	return ok
}

func (l *loginLab) mayUsePage(cert tls.Certificate, password string) bool {
	r := l.newRequest("GET", "/ui/settings", "")
	if password != "" {
		r = l.newRequest("POST", "/ui/login", "next=/ui/settings&user=admin&password="+password)
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	body, ok := l.sendHTTPS(cert, r)
	return ok && !strings.Contains(body, "/ui/login")
}

// describeOutgoing connects to a server that presents cert, with the standby's own TLS options: through libpq, as
// replication, Citus and PostgreSQL's programs do, and through pgx, as the agent does.
func (l *loginLab) describeOutgoing(cert tls.Certificate) string {
	const greeting = "the handshake has succeeded"
	host, port, err := net.SplitHostPort(l.serveGreeting(cert, greeting))
	l.must(err)
	cfg, err := config.Load(l.standby.Config())
	l.must(err)
	pg, err := serverconfig.Load(cfg, statedir.Dir(l.standby.Dir))
	l.must(err)
	options := pg.SuperuserTLSOptions()
	maps.Copy(options, pgformat.Conninfo{"host": host, "port": port, "user": "postgres"})

	psql := filepath.Join(cfg.PostgreSQL.BinDir, "psql")
	keyFile := filepath.Join(l.T.TempDir(), "absent") // libpq refuses a key that another account owns.
	out, _ := exec.CommandContext(l.T.Context(), psql, "-X", options.String()+" sslcert="+keyFile).CombinedOutput()
	connConfig, err := pgxutil.ParseConfig(options)
	l.must(err)
	_, err = pgx.ConnectConfig(l.T.Context(), connConfig)
	byLibpq, byPgx := strings.Contains(string(out), greeting), strings.Contains(err.Error(), greeting)
	if byLibpq != byPgx {
		l.T.Errorf("libpq and pgx disagree:\n%s\n%v", out, err)
	}
	if byLibpq {
		return "yes"
	}
	return "no"
}

// serveGreeting starts a server that answers each login over TLS with the greeting as an error, and returns its
// address.
func (l *loginLab) serveGreeting(cert tls.Certificate, greeting string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	l.must(err)
	l.T.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = pgproto3.NewBackend(conn, conn).ReceiveStartupMessage()
			_, _ = conn.Write([]byte("S"))
			secure := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{cert}})
			backend := pgproto3.NewBackend(secure, secure)
			if _, err := backend.ReceiveStartupMessage(); err == nil {
				backend.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "28000", Message: greeting})
				_ = backend.Flush()
			}
			_ = secure.Close()
		}
	}()
	return listener.Addr().String()
}

// checkRevokedPrimary gives the primary a company's certificate, which the standby's list then revokes for a while.
func (l *loginLab) checkRevokedPrimary() {
	const serverSerial = 2 // see authority.issue
	cert, key := l.company.issue(l.primary.IP, l.company.cert.NotBefore, l.company.cert.NotAfter)
	certFile, keyFile := filepath.Join(l.Dir, "primary.crt"), filepath.Join(l.Dir, "primary.key")
	l.must(cmp.Or(os.WriteFile(certFile, cert, 0o600), os.WriteFile(keyFile, key, 0o600)))
	l.configure(l.primary, func(cfg *config.Config) {
		cfg.Certificates.CertFile = certFile
		cfg.Certificates.KeyFile = keyFile
	})
	mustRun(l.T, l.primary, "reload", l.primary.Name)
	password := credential{password: proxyPassword}

	l.writeRevocationList(l.standby, serverSerial)
	l.awaitRoutes("shop", password, "direct, pass")
	l.primary.Exec("app", "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
	l.Eventually("the standby refuses to stream", func() error {
		log, err := os.ReadFile(filepath.Join(l.standby.Dir, "postgresql.log"))
		if err == nil && !strings.Contains(string(log), "certificate verify failed") {
			err = errors.New("the standby's log has no refusal")
		}
		return err
	})

	l.writeRevocationList(l.standby, revokedSerial)
	l.awaitRoutes("shop", password, "direct, pass, move")
	l.WaitHealthy()
}
