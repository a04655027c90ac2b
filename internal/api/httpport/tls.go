package httpport

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"matriarch/internal/config"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/tlspolicy"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport/pki"
)

// newTLSConfig returns a TLS configuration that reloads its certificate files when they change. It uses nodeCert unless
// the API settings name another certificate.
func newTLSConfig(a config.API, nodeCert pgformat.KeyPair, log *slog.Logger) *tls.Config {
	if a.CertFile != "" {
		nodeCert = pgformat.KeyPair{Cert: a.CertFile, Key: a.KeyFile}
	}
	f := &tlsFiles{pair: nodeCert, ca: a.ClientCAFile, log: log}
	return tlspolicy.Restrict(&tls.Config{GetConfigForClient: f.current})
}

// tlsFiles holds the certificate files of the HTTP port, and checks them for changes in each handshake. If the new
// files are invalid, the error is logged and the previous certificate stays in use. Without a previous certificate, an
// expired one is used anyway, so that clients can see the cause.
type tlsFiles struct {
	pair pgformat.KeyPair
	ca   string
	log  *slog.Logger

	mu        sync.Mutex
	modTimes  [3]time.Time // of the certificate, the key and the CA file
	isRefused bool         // The files were refused, and the refusal was logged.
	inUse     *tls.Config
}

func (f *tlsFiles) current(*tls.ClientHelloInfo) (*tls.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var now [3]time.Time
	for i, path := range []string{f.pair.Cert, f.pair.Key, f.ca} {
		if st, err := os.Stat(path); err == nil {
			now[i] = st.ModTime()
		}
	}
	if f.inUse != nil && now == f.modTimes && !f.isRefused {
		return f.inUse, nil
	}
	cfg, expired, err := f.load()
	bad := errors.Join(err, expired)
	if bad != nil && (!f.isRefused || now != f.modTimes) {
		f.log.Warn("could not load the new certificate of the HTTP port; the previous certificate stays in use",
			"error", bad)
	}
	f.modTimes, f.isRefused = now, bad != nil
	switch {
	case bad == nil, err == nil && f.inUse == nil:
		f.inUse = cfg
	case f.inUse == nil:
		return nil, err
	}
	return f.inUse, nil
}

// load reads the certificate, key and CA files. The result expired is not nil if the certificate is outside its
// validity period.
func (f *tlsFiles) load() (cfg *tls.Config, expired, err error) {
	cert, err1 := osuser.ReadConfigured(f.pair.Cert, maxSecretBytes)
	key, err2 := osuser.ReadConfigured(f.pair.Key, maxSecretBytes)
	pair, err := tls.X509KeyPair(cert, key)
	if err = cmp.Or(err1, err2, err); err != nil {
		return nil, nil, fmt.Errorf("could not load the certificate of the HTTP port: %w", err)
	}
	if err := pki.CheckValidity(pair.Leaf, time.Now()); err != nil {
		expired = fmt.Errorf("could not load the certificate of the HTTP port from %s: %w", f.pair.Cert, err)
	}
	cfg = tlspolicy.Restrict(&tls.Config{NextProtos: []string{"http/1.1"}, Certificates: []tls.Certificate{pair}})
	if f.ca == "" {
		return cfg, expired, nil
	}
	cfg.ClientCAs, err = loadClientCAs(f.ca)
	if err != nil {
		return nil, nil, err
	}
	cfg.ClientAuth = tls.VerifyClientCertIfGiven
	return cfg, expired, nil
}

func loadClientCAs(file string) (*x509.CertPool, error) {
	b, err := osuser.ReadConfigured(file, maxSecretBytes)
	if err != nil {
		return nil, fmt.Errorf("could not load api.client_ca_file: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(b) {
		return nil, errors.New("api.client_ca_file contains no certificate")
	}
	return pool, nil
}
