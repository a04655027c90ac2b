package httpport

import (
	"cmp"
	"crypto/x509"
	"errors"
	"log/slog"
	"os"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

// checkClientCertificate returns an error if the port refuses a client certificate although its chain is verified.
// If api.client_ca_file is the cluster's own CA, the port refuses removed nodes, and the certificates issued to
// PostgreSQL, whose operating system account must not gain an operator's rights.
func (p *Port) checkClientCertificate(chain []*x509.Certificate) error {
	if pki.IsPostgresCertificate(chain[0]) {
		return errors.New("the certificate belongs to a PostgreSQL server")
	}
	if _, isRemoved := p.Env.CommittedState().Removed[fsm.NodeID(pki.NodeIDOf(chain[0]))]; isRemoved {
		return errors.New("the certificate belongs to a removed node")
	}
	if p.revocations == nil || pki.IsClusterCA(chain[len(chain)-1]) {
		return nil
	}
	return p.revocations.check(chain)
}

// revocationFile holds certificates.crl_file, and checks it for changes in each request. If the new file is invalid,
// the error is logged, and the previous lists stay in use while they are valid. A CA without a list admits no one.
type revocationFile struct {
	caFile, listFile string
	dir              statedir.Dir
	log              *slog.Logger

	mu       sync.Mutex
	modTimes [2]time.Time // of the CA file and the list file
	retryAt  time.Time    // when a refused file is read again, because a list may become valid later; or zero
	inUse    *tlspolicy.Revocations
}

// refusedListRetryInterval is the time after which an unchanged file that was refused is read again. The port also
// looks for a new file that often, so that it knows the newest lists without a request.
const refusedListRetryInterval = 10 * time.Second

func (f *revocationFile) check(chain []*x509.Certificate) error {
	now := time.Now()
	r := f.refresh(now)
	if r == nil {
		return errors.New("this node could not load certificates.crl_file")
	}
	return r.CheckChain(chain, now)
}

// refresh returns the lists in use, or nil.
func (f *revocationFile) refresh(now time.Time) *tlspolicy.Revocations {
	f.mu.Lock()
	defer f.mu.Unlock()
	var modTimes [2]time.Time
	for i, path := range []string{f.caFile, f.listFile} {
		if st, err := os.Stat(path); err == nil {
			modTimes[i] = st.ModTime()
		}
	}
	isChanged := modTimes != f.modTimes
	if !isChanged && (f.retryAt.IsZero() || now.Before(f.retryAt)) {
		return f.inUse
	}
	f.modTimes = modTimes
	r, lists, err := loadRevocations(f.caFile, f.listFile, now)
	if r != nil {
		if ageErr := f.checkNotOlder(r, now); ageErr != nil {
			r, err = nil, ageErr
		}
	}
	if err != nil {
		if isChanged {
			f.log.Warn("the revocation lists of the HTTP port are invalid", "error", err)
		}
		f.retryAt = now.Add(refusedListRetryInterval)
		if r != nil && (f.inUse == nil || f.inUse.CheckComplete(now) != nil) {
			f.use(r, lists)
		}
		return f.inUse
	}
	f.use(r, lists)
	f.retryAt = time.Time{}
	return r
}

// checkNotOlder compares r with the lists in use, or after a start with those that the former agent has used.
func (f *revocationFile) checkNotOlder(r *tlspolicy.Revocations, now time.Time) error {
	previous := f.inUse
	if previous == nil {
		saved, err := f.dir.HTTPRevocationLists()
		if err != nil {
			return err
		}
		previous, err = tlspolicy.ParseRevocations(nil, saved)
		if err != nil {
			return err
		}
	}
	return r.CheckNotOlder(previous, now)
}

// use applies the lists even if it cannot save them, because a full disk must not delay a revocation.
func (f *revocationFile) use(r *tlspolicy.Revocations, lists []byte) {
	f.inUse = r
	if err := f.dir.SaveHTTPRevocationLists(lists); err != nil {
		f.log.Warn("the HTTP port could accept an older revocation list after a restart", "error", err)
	}
}

// loadRevocations returns both the lists and an error if the files are readable, but a list is missing or unusable.
func loadRevocations(caFile, listFile string, now time.Time) (r *tlspolicy.Revocations, lists []byte, err error) {
	cas, caErr := osuser.ReadConfigured(caFile, maxSecretBytes)
	file, fileErr := osuser.ReadConfigured(listFile, maxSecretBytes)
	lists, listErr := pki.ExtractRevocationLists(file)
	r, err = tlspolicy.ParseRevocations(pki.ExternalCAs(pki.ExtractCertificates(cas)), lists)
	if err := cmp.Or(caErr, fileErr, listErr, err); err != nil {
		return nil, nil, err
	}
	return r, lists, r.CheckComplete(now)
}
