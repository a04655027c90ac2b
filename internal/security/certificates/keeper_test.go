package certificates

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport/pki"
)

const (
	cluster = "0aaaaaaa-0000-4000-8000-000000000001"
	self    = "0aaaaaaa-0000-4000-8000-00000000000a"
	host    = "10.0.0.1"
)

// fakePostgres implements the interface Postgres in memory.
type fakePostgres struct {
	mu        sync.Mutex // needed when a Keeper runs concurrently with the test
	files     pghost.TLSFiles
	loaded    pghost.TLSFiles // the files at the time of the last reload
	reloads   int
	reloadErr error

	admitsAllCAs bool // the server runs with the settings of a node without certificates.ca_file
}

func (s *fakePostgres) ReadTLS() (pghost.TLSFiles, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.files, nil
}

func (s *fakePostgres) InstallTLS(f pghost.TLSFiles) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	changed := !bytes.Equal(joinFiles(s.files), joinFiles(f))
	s.files = f
	return changed, nil
}

func (s *fakePostgres) Reload(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reloadErr == nil {
		s.reloads++
		s.loaded = s.files
	}
	return s.reloadErr
}

// isUpToDate reports whether the server was reloaded after its files last changed.
func (s *fakePostgres) isUpToDate() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return bytes.Equal(joinFiles(s.loaded), joinFiles(s.files))
}

func joinFiles(f pghost.TLSFiles) []byte {
	return bytes.Join([][]byte{
		f.CA, f.CRL, f.ServerCert, f.ServerKey, f.SuperuserCert, f.SuperuserKey,
		f.ReplicationCert, f.ReplicationKey,
	}, []byte{0})
}

// fixture is a Keeper together with its CA, its fake PostgreSQL and its log.
type fixture struct {
	*Keeper
	t      *testing.T
	ca     *pki.CA
	server *fakePostgres
	log    *bytes.Buffer
}

func newFixture(t *testing.T, lifetime time.Duration, own OperatorFiles) *fixture {
	t.Helper()
	b := &fixture{t: t, server: &fakePostgres{}, log: &bytes.Buffer{}}
	var err error
	b.ca, err = pki.NewCA(cluster, time.Now())
	require.NoError(t, err)
	caKey, err1 := b.ca.KeyPEM()
	key, csr, err2 := pki.NewKeyAndCSR()
	cert, err3 := b.ca.SignCSR(csr, self, "n1", time.Now())
	dir := statedir.Dir(t.TempDir())
	id := statedir.Identity{ClusterID: cluster, Incarnation: 1, NodeID: self, Name: "n1"}
	err4 := dir.SaveMaterial(statedir.Material{Cert: cert, Key: key, CA: b.ca.CertPEM(), CAKey: caKey})
	require.NoError(t, errors.Join(err1, err2, err3, err4, dir.Save(id)))
	tls, err := dir.TLS()
	require.NoError(t, err)
	b.Keeper = New(Config{
		Dir: dir, Self: id, TLS: tls, Postgres: b.server, Reload: b.server.Reload,
		Host: host, Hosts: []string{host, "n1"}, Superuser: "boss", ReplicationUser: "repl", OperatorFiles: own,
		Lifetime: lifetime, AdmitsAllCAs: func() bool { return b.server.admitsAllCAs },
		Removed: func() ([]string, bool) { return nil, true }, Log: slog.New(slog.NewTextHandler(b.log, nil)),
	})
	return b
}

func (b *fixture) mustEnsure() {
	b.t.Helper()
	require.NoError(b.t, b.Ensure(b.t.Context()))
}

// checkIssuedByClusterCA fails the test unless the certificate is from the cluster's CA and is currently valid for
// host. The host is empty for a client certificate. The check uses crypto/x509 directly, because the Keeper's own
// validation is under test.
func (b *fixture) checkIssuedByClusterCA(certPEM []byte, host string) {
	b.t.Helper()
	block, _ := pem.Decode(certPEM)
	if block == nil {
		b.t.Fatalf("no certificate: %q", certPEM)
	}
	c, err := x509.ParseCertificate(block.Bytes)
	require.NoError(b.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(b.ca.CertPEM())
	opts := x509.VerifyOptions{
		Roots: roots, DNSName: host, CurrentTime: time.Now(),
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	}
	if _, err := c.Verify(opts); err != nil {
		b.t.Errorf("the installed certificate of %s is invalid: %v", c.Subject, err)
	}
}

// TestRenewal runs a Keeper for ten certificate lifetimes. It checks that no certificate comes close to its expiry, and
// that PostgreSQL always has the newest certificates loaded.
func TestRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lifetime = 3 * time.Minute
		b := newFixture(t, lifetime, OperatorFiles{})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		ended := make(chan error, 1)
		go func() { ended <- b.Run(ctx) }()
		seen := map[string]bool{}
		for range 40 {
			time.Sleep(lifetime / 4)
			synctest.Wait()
			if left := time.Until(b.cfg.TLS.Expires()); left < lifetime/3-checkInterval || left > lifetime {
				t.Fatalf("the peer port's certificate has %s left", left)
			}
			r, err := b.Show()
			require.NoError(t, err)
			require.Len(t, r.Certs, 4)
			require.True(t, r.UsesSigningCA(), r)
			for _, c := range r.Certs {
				if left := time.Until(c.NotAfter); left < lifetime/3-checkInterval || left > lifetime {
					t.Fatalf("the certificate for %s has %s left", c.Use, left)
				}
				seen[c.Fingerprint] = true
				if metric := b.Expires(c.Use); !metric.Equal(c.NotAfter) {
					t.Fatalf("the expiry metric of %s is %s, but the certificate expires at %s", c.Use, metric,
						c.NotAfter)
				}
			}
			if !b.server.isUpToDate() {
				t.Fatal("PostgreSQL was not reloaded after its certificates changed")
			}
		}
		cancel()
		<-ended
		if len(seen) < 4*14 || len(seen) > 4*16 { // Each is renewed after two thirds of its lifetime.
			t.Errorf("%d certificates for four purposes in ten lifetimes", len(seen))
		}
		if b.log.Len() > 0 && strings.Contains(b.log.String(), "level=WARN") {
			t.Error(b.log)
		}
	})
}

// TestExpiredCertificatesAreRenewedAtStartup checks that a node whose certificates expired while it was down issues new
// ones at startup, without contacting another node.
func TestExpiredCertificatesAreRenewedAtStartup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t, time.Hour, OperatorFiles{})
		b.mustEnsure()
		time.Sleep(1000 * time.Hour)
		tls, err := b.cfg.Dir.TLS()
		require.NoError(t, err)
		if time.Until(tls.Expires()) > 0 {
			t.Fatal("the certificate has not expired")
		}
		b.cfg.TLS = tls
		b.mustEnsure()
		if left := time.Until(tls.Expires()); left < 59*time.Minute {
			t.Errorf("the peer port's certificate has %s left", left)
		}
		if !bytes.Equal(joinFiles(b.server.loaded), joinFiles(b.server.files)) {
			t.Error("PostgreSQL was not reloaded")
		}
		b.checkIssuedByClusterCA(b.server.loaded.ServerCert, host)
		b.checkIssuedByClusterCA(b.server.loaded.SuperuserCert, "")
		b.checkIssuedByClusterCA(b.server.loaded.ReplicationCert, "")
	})
}

// TestCAIsReportedAndExtended lets a CA approach its expiry, and pass it while the node is down.
func TestCAIsReportedAndExtended(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		left                              time.Duration
		isForced, isExtended, wantProblem bool
	}{
		{left: 200 * day, isForced: true},
		{left: 170 * day, wantProblem: true},
		{left: 170 * day, isForced: true, isExtended: true},
		{left: day, wantProblem: true},
		{left: time.Minute, isExtended: true},
		{left: -400 * day, isExtended: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newFixture(t, 365*day, OperatorFiles{})
			b.mustEnsure()
			time.Sleep(pki.CALifetime - c.left)
			if c.isForced {
				require.NoError(t, b.Renew(t.Context()))
			}
			b.mustEnsure()
			hasProblem := (&Manager{Keeper: b.Keeper}).ListConditions().Has(fsm.CertificatesExpire)
			require.Equal(t, c.wantProblem, hasProblem, "%+v", c)
			ca, err := b.cfg.Dir.CA()
			require.NoError(t, err)
			require.Equal(t, c.isExtended, ca.Expires().After(b.ca.Expires()), "%+v", c)
			require.Equal(t, ca.CertPEM(), b.cfg.TLS.CAs())
			require.Equal(t, ca.CertPEM(), b.server.loaded.CA)
			block, _ := pem.Decode(b.server.loaded.CRL)
			list, err := x509.ParseRevocationList(block.Bytes)
			require.NoError(t, err)
			require.Equal(t, ca.Expires(), list.NextUpdate)
			if c.left < 0 { // Until then, a client's old copy of the CA must verify the server.
				b.ca = ca
			}
			b.checkIssuedByClusterCA(b.server.loaded.ServerCert, host)
		})
	}
}

// TestMismatchedKeyIsReplaced checks that a key pair is reissued if the key does not match the certificate, as can
// happen after a power cut.
func TestMismatchedKeyIsReplaced(t *testing.T) {
	b := newFixture(t, time.Hour, OperatorFiles{})
	b.mustEnsure()
	key, _, err := pki.NewKeyAndCSR()
	require.NoError(t, err)
	b.server.files.ServerKey, b.server.files.ReplicationKey = key, key
	require.NoError(t, b.cfg.Dir.SaveMaterial(statedir.Material{Key: key}))
	b.mustEnsure()
	m, err := b.cfg.Dir.Material()
	require.NoError(t, err)
	f := b.server.loaded
	for use, pair := range map[string][2][]byte{
		"node": {m.Cert, m.Key}, "server": {f.ServerCert, f.ServerKey},
		"superuser": {f.SuperuserCert, f.SuperuserKey}, "replication": {f.ReplicationCert, f.ReplicationKey},
	} {
		require.NoError(t, pki.CheckKeyPair(pair[0], pair[1]), use)
	}
}

// TestFailedReloadIsRetried checks that a failed reload of PostgreSQL is retried until it has succeeded once.
func TestFailedReloadIsRetried(t *testing.T) {
	b := newFixture(t, time.Hour, OperatorFiles{})
	b.server.reloadErr = errors.New("it does not listen")
	require.Error(t, b.Ensure(t.Context()), "a failed reload returned no error")
	b.server.reloadErr = nil
	b.mustEnsure()
	if b.server.reloads != 1 {
		t.Fatalf("%d reloads", b.server.reloads)
	}
	b.mustEnsure()
	if b.server.reloads != 1 {
		t.Error("PostgreSQL was reloaded although no file has changed")
	}
}

// operatorCA is an external CA that the operator runs.
type operatorCA struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newOperatorCA(t *testing.T, name string) operatorCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	a := operatorCA{t: t, key: key, cert: &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(1000 * time.Hour),
		IsCA:     true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}}
	der, err := x509.CreateCertificate(rand.Reader, a.cert, a.cert, key.Public(), key)
	require.NoError(t, err)
	a.cert, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	return a
}

func (a operatorCA) pem() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})
}

// issue creates a server certificate and its key.
func (a operatorCA) issue(host string, from, to time.Time, more ...string) (certPEM, keyPEM []byte) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(a.t, err)
	x := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "db"},
		DNSNames: append(more, host), NotBefore: from, NotAfter: to,
	}
	der, err := x509.CreateCertificate(rand.Reader, x, a.cert, key.Public(), a.key)
	require.NoError(a.t, err)
	raw, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(a.t, err)
	certPEM = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	keyPEM = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw})
	return certPEM, keyPEM
}

// TestOperatorFilesAreValidated gives one Keeper a sequence of valid and invalid certificate files. It checks that an
// invalid file is refused with an explanation, and that the previous files then stay in use.
func TestOperatorFilesAreValidated(t *testing.T) {
	dir := t.TempDir()
	own := OperatorFiles{
		CertFile: filepath.Join(dir, "db.crt"), KeyFile: filepath.Join(dir, "db.key"),
		CAFile: filepath.Join(dir, "ca.crt"),
	}
	b := newFixture(t, time.Hour, own)
	opCA, other := newOperatorCA(t, "operator"), newOperatorCA(t, "other")
	soon, past := time.Now().Add(time.Hour), time.Now().Add(-time.Minute)
	write := func(cert, key, ca []byte) {
		t.Helper()
		for path, data := range map[string][]byte{own.CertFile: cert, own.KeyFile: key, own.CAFile: ca} {
			require.NoError(t, os.WriteFile(path, data, 0o600))
		}
	}
	good, goodKey := opCA.issue(host, past, soon)
	next, nextKey := opCA.issue(host, past, soon)
	expired, expiredKey := opCA.issue(host, past.Add(-time.Hour), past)
	early, earlyKey := opCA.issue(host, soon, soon.Add(time.Hour))
	foreign, foreignKey := other.issue(host, past, soon)
	misnamed, misnamedKey := opCA.issue("10.0.0.2", past, soon)
	both := append(opCA.pem(), other.pem()...)

	type row struct {
		name          string
		cert, key, ca []byte
		wantErr       string // part of the error; empty if the files are accepted
		wantCert, cas []byte // installed afterwards; a nil certificate means one from the cluster's CA
	}
	for _, r := range []row{
		{"invalid at startup", expired, expiredKey, opCA.pem(), "certificate expired at", nil, opCA.pem()},
		{"corrected", good, goodKey, opCA.pem(), "", good, opCA.pem()},
		{"mismatched key", next, goodKey, opCA.pem(), "key and certificate do not match", good, opCA.pem()},
		{"replaced", next, nextKey, opCA.pem(), "", next, opCA.pem()},
		{"expired", expired, expiredKey, opCA.pem(), "certificate expired at", next, opCA.pem()},
		{"not valid yet", early, earlyKey, opCA.pem(), "not valid before", next, opCA.pem()},
		{
			"signed by an untrusted CA",
			foreign, foreignKey, opCA.pem(), "not signed by a CA that the nodes trust", next, opCA.pem(),
		},
		{"wrong host name", misnamed, misnamedKey, opCA.pem(), "is not valid for 10.0.0.1", next, opCA.pem()},
		{
			"no certificate at all",
			[]byte("rubbish"), goodKey, opCA.pem(), "key and certificate do not match", next, opCA.pem(),
		},
		{
			"CA replaced by one that is not the issuer",
			next, nextKey, other.pem(), "not signed by a CA that the nodes trust", next, opCA.pem(),
		},
		{"a CA file without a CA", good, goodKey, []byte("rubbish"), "certificates.ca_file", good, opCA.pem()},
		{"a certificate where the CA belongs", good, goodKey, good, "is not a CA certificate", good, opCA.pem()},
		{"a second CA", good, goodKey, both, "", good, both},
		{"signed by the second CA", foreign, foreignKey, both, "", foreign, both},
		{"the second CA only", foreign, foreignKey, other.pem(), "", foreign, other.pem()},
		{
			"a key and comments in all files",
			append(foreignKey, foreign...), foreignKey, append([]byte("other's CA\n"), other.pem()...), "", foreign,
			other.pem(),
		},
	} {
		t.Run(r.name, func(t *testing.T) {
			write(r.cert, r.key, r.ca)
			b.t = t
			b.mustEnsure()
			report, err := b.Show()
			require.NoError(t, err)
			if (report.Refused != "") != (r.wantErr != "") || !strings.Contains(report.Refused, r.wantErr) {
				t.Errorf("refused %q, want %q", report.Refused, r.wantErr)
			}
			if r.wantErr != "" && !strings.Contains(b.log.String(), r.wantErr) {
				t.Errorf("the log does not say %q:\n%s", r.wantErr, b.log)
			}
			f := b.server.loaded
			if r.wantCert == nil {
				b.checkIssuedByClusterCA(f.ServerCert, host)
			} else if !bytes.Equal(f.ServerCert, r.wantCert) {
				t.Errorf("the wrong server certificate is installed")
			}
			require.NoError(t, pki.CheckKeyPair(f.ServerCert, f.ServerKey))
			if want := append(b.ca.CertPEM(), r.cas...); !bytes.Equal(f.CA, want) {
				t.Error("the wrong CAs are trusted")
			}
			b.checkIssuedByClusterCA(f.SuperuserCert, "")
			b.log.Reset()
			b.logged = map[string]bool{}
		})
	}
}

// TestNewCAWaitsForServerSettings adds certificates.ca_file to a node whose server is running. Until the agent has
// updated its settings, that server would accept any certificate of the CA that names the superuser.
func TestNewCAWaitsForServerSettings(t *testing.T) {
	own := OperatorFiles{CAFile: filepath.Join(t.TempDir(), "ca.crt")}
	ca := newOperatorCA(t, "operator").pem()
	require.NoError(t, os.WriteFile(own.CAFile, ca, 0o600))
	b := newFixture(t, time.Hour, own)
	for _, step := range []struct{ admitsAllCAs, wantTrusted bool }{
		{admitsAllCAs: true, wantTrusted: false},
		{admitsAllCAs: false, wantTrusted: true},
		{admitsAllCAs: true, wantTrusted: true}, // A CA that is in use stays, because the standbys need it.
	} {
		b.server.admitsAllCAs = step.admitsAllCAs
		b.mustEnsure()
		report, err := b.Show()
		isTrusted := bytes.Contains(b.server.files.CA, ca)
		require.NoError(t, err, step)
		require.Equal(t, step.wantTrusted, isTrusted, step)
		require.Equal(t, report.Refused == "", isTrusted, "%+v: %+v", step, report.Refused)
	}
}

func TestExpiringRevocationListIsReported(t *testing.T) {
	dir := t.TempDir()
	own := OperatorFiles{CAFile: filepath.Join(dir, "ca.crt"), CRLFile: filepath.Join(dir, "ca.crl")}
	ca := newOperatorCA(t, "operator")
	b := newFixture(t, time.Hour, own)
	const isOlder = "but the one in use is from"
	for _, c := range []struct {
		left    time.Duration // of 100 hours
		wantErr string
	}{
		{9 * time.Hour, `"CN=operator" is valid only`},
		{11 * time.Hour, ""},
		{-time.Hour, "expired at"},
		{99 * time.Hour, ""},
		{98 * time.Hour, isOlder},
	} {
		end := time.Now().Add(c.left)
		der, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
			Number: big.NewInt(1), ThisUpdate: end.Add(-100 * time.Hour), NextUpdate: end,
		}, ca.cert, ca.key)
		list := pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
		err = errors.Join(err, os.WriteFile(own.CAFile, ca.pem(), 0o600), os.WriteFile(own.CRLFile, list, 0o600))
		require.NoError(t, err)
		b.mustEnsure()
		report, err := b.Show()
		require.NoError(t, err, "%s left", c.left)
		require.Equal(t, c.wantErr != "", report.Refused != "", "%s left: %+v: %+v", c.left, report.Refused, c.wantErr)
		require.Contains(t, report.Refused, c.wantErr, "%s left", c.left)
		wantInstalled := c.left > 0 && c.wantErr != isOlder
		require.Equal(t, wantInstalled, bytes.Contains(b.server.loaded.CRL, list), "%s left", c.left)
	}
}

// signList returns a revocation list that is valid for the next hour.
func (a operatorCA) signList(serial int64) []byte {
	der, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: time.Now().Add(-time.Minute), NextUpdate: time.Now().Add(time.Hour),
		RevokedCertificateEntries: []x509.RevocationListEntry{
			{SerialNumber: big.NewInt(serial), RevocationTime: time.Now()},
		},
	}, a.cert, a.key)
	require.NoError(a.t, err)
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

func TestFilesThatWouldBreakConnectionsAreRefused(t *testing.T) {
	dir := t.TempDir()
	own := OperatorFiles{
		CertFile: filepath.Join(dir, "db.crt"), KeyFile: filepath.Join(dir, "db.key"),
		CAFile: filepath.Join(dir, "ca.crt"), CRLFile: filepath.Join(dir, "ca.crl"),
	}
	b := newFixture(t, time.Hour, own)
	root, issuing, other := newOperatorCA(t, "root"), newOperatorCA(t, "issuing"), newOperatorCA(t, "other")
	der, err := x509.CreateCertificate(rand.Reader, issuing.cert, root.cert, issuing.key.Public(), root.key)
	require.NoError(t, err)
	issuing.cert, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	cert, key := issuing.issue(host, time.Now().Add(-time.Minute), time.Now().Add(9*time.Hour))
	require.NoError(t, errors.Join(os.WriteFile(own.CertFile, cert, 0o600), os.WriteFile(own.KeyFile, key, 0o600)))
	cas, lists := append(root.pem(), issuing.pem()...), append(root.signList(9), issuing.signList(9)...)
	for _, c := range []struct {
		cas, lists []byte
		wantErr    string
	}{
		{cas, lists, ""},
		{issuing.pem(), lists, `not its issuer "CN=root"`},
		{cas, issuing.signList(9), `"CN=root" is missing`},
		{append(other.pem(), cas...), lists, `"CN=other" is missing`},
		{cas, append(root.signList(9), issuing.signList(2)...), `"CN=db" is revoked`},
		{cas, append(root.signList(1), issuing.signList(9)...), `"CN=issuing" is revoked`},
	} {
		require.NoError(t, os.WriteFile(own.CAFile, c.cas, 0o600))
		require.NoError(t, os.WriteFile(own.CRLFile, c.lists, 0o600))
		b.mustEnsure()
		for _, err := range []error{b.refused, errors.Join(own.Check(b.ca.CertPEM(), host, true, time.Now())...)} {
			if c.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, c.wantErr)
			}
		}
		f := b.server.files
		require.Equal(t, cert, f.ServerCert, c.wantErr)
		require.Equal(t, cas, pki.ExternalCAs(f.CA), c.wantErr)
		require.True(t, bytes.HasSuffix(f.CRL, lists), c.wantErr)
	}

	require.ErrorContains(t, pki.CheckRevocations(append(cert, issuing.pem()...), root.pem(), lists, time.Now()),
		"must be in certificates.ca_file")

	// Once the installed lists have expired, they stay in force.
	require.NoError(t, b.ensure(t.Context(), time.Now().Add(2*time.Hour), false))
	require.ErrorContains(t, b.refused, "is not trusted")
	expired, err := os.ReadFile(own.CRLFile)
	require.NoError(t, err)
	require.True(t, bytes.HasSuffix(b.server.files.CRL, expired))

	// One missing list then does not keep the other lists from being updated.
	lists = issuing.signList(7)
	require.NoError(t, os.WriteFile(own.CRLFile, lists, 0o600))
	b.mustEnsure()
	require.ErrorContains(t, b.refused, "is not trusted")
	require.True(t, bytes.HasSuffix(b.server.files.CRL, lists))
}

// TestRemovingOperatorFilesRestoresClusterCertificate checks that PostgreSQL gets a certificate from the cluster's CA
// again once the operator's files are no longer configured.
func TestRemovingOperatorFilesRestoresClusterCertificate(t *testing.T) {
	dir := t.TempDir()
	own := OperatorFiles{
		CertFile: filepath.Join(dir, "db.crt"), KeyFile: filepath.Join(dir, "db.key"),
		CAFile: filepath.Join(dir, "ca.crt"),
	}
	b := newFixture(t, time.Hour, own)
	opCA := newOperatorCA(t, "operator")
	// This certificate differs from one of the cluster's CA only in its issuer.
	cert, key := opCA.issue(host, time.Now().Add(-time.Minute), time.Now().Add(time.Hour), "n1")
	for path, data := range map[string][]byte{own.CertFile: cert, own.KeyFile: key, own.CAFile: opCA.pem()} {
		require.NoError(t, os.WriteFile(path, data, 0o600))
	}
	b.mustEnsure()
	if !bytes.Equal(b.server.loaded.ServerCert, cert) {
		t.Fatal("the operator's certificate was not installed")
	}
	b.cfg.OperatorFiles = OperatorFiles{}
	b.mustEnsure()
	b.checkIssuedByClusterCA(b.server.loaded.ServerCert, host)
	require.NoError(t, pki.CheckKeyPair(b.server.loaded.ServerCert, b.server.loaded.ServerKey))
	if !bytes.Equal(b.server.loaded.CA, b.ca.CertPEM()) {
		t.Error("the operator's CA is still trusted")
	}
}

func TestUnverifiableCertificateIsKeptWhileLinksUsePasswords(t *testing.T) {
	own := OperatorFiles{CertFile: filepath.Join(t.TempDir(), "db.crt"), KeyFile: filepath.Join(t.TempDir(), "db.key")}
	cert, key := newOperatorCA(t, "unknown").issue("10.9.9.9", time.Now().Add(-time.Hour), time.Now().Add(time.Hour))
	require.NoError(t, errors.Join(os.WriteFile(own.CertFile, cert, 0o600), os.WriteFile(own.KeyFile, key, 0o600)))
	b := newFixture(t, time.Hour, own)
	for i, step := range []struct {
		security fsm.LinkSecurity
		isKept   bool
	}{{"", true}, {fsm.LinksOff, true}, {fsm.LinksOn, false}, {"", false}, {fsm.LinksOff, true}} {
		b.cfg.LinkSecurity = func() fsm.LinkSecurity { return step.security }
		b.mustEnsure()
		require.Equal(t, step.isKept, bytes.Equal(b.server.loaded.ServerCert, cert), "step %d", i)
		require.Equal(t, step.isKept, b.refused == nil, "step %d: %+v", i, b.refused)
		require.Equal(t, step.isKept, b.DescribeOrigin() == fsm.OperatorCertificate.With(true), "step %d", i)
		require.Equal(t, step.isKept, own.Check(b.ca.CertPEM(), host, b.cfg.Dir.RequiresVerification(),
			time.Now()) == nil, "step %d", i)
	}
}

func TestPostgresAccountCannotChangeTheTrustedCAs(t *testing.T) {
	dir := t.TempDir()
	own := OperatorFiles{CAFile: filepath.Join(dir, "ca.crt"), CRLFile: filepath.Join(dir, "ca.crl")}
	ca, planted := newOperatorCA(t, "operator"), newOperatorCA(t, "planted")
	require.NoError(t, os.WriteFile(own.CAFile, ca.pem(), 0o600))
	require.NoError(t, os.WriteFile(own.CRLFile, ca.signList(7), 0o600))
	b := newFixture(t, time.Hour, own)
	b.mustEnsure()
	want := statedir.ServerTrust{CAs: b.server.files.CA, Lists: b.server.files.CRL}

	b.server.files.CA = planted.pem()
	b.server.files.CRL = append([]byte(listSeparator), planted.signList(1)...)
	require.NoError(t, errors.Join(os.Remove(own.CAFile), os.Remove(own.CRLFile))) // The previous files stay in use.
	b.mustEnsure()
	got, err := b.cfg.Dir.ServerTrust()
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, want, statedir.ServerTrust{CAs: b.server.files.CA, Lists: b.server.files.CRL})
}
