package certificates

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// Postgres reads and installs the certificate files of the local PostgreSQL server.
type Postgres interface {
	ReadTLS() (pghost.TLSFiles, error)
	InstallTLS(pghost.TLSFiles) (changed bool, err error)
}

// OperatorFiles holds the paths of a server certificate, its key, CA certificates and their revocation lists that the
// operator supplies for PostgreSQL. Each path may be empty.
type OperatorFiles struct{ CertFile, KeyFile, CAFile, CRLFile string }

// Config describes the node whose certificates a Keeper maintains.
type Config struct {
	Dir             statedir.Dir
	Self            statedir.Identity
	TLS             *transport.NodeTLS
	Postgres        Postgres                    // nil if PostgreSQL's certificates are unmanaged
	Reload          func(context.Context) error // makes PostgreSQL load its certificates
	Host            string                      // the host by which the other nodes reach PostgreSQL
	Hosts           []string                    // all host names of PostgreSQL, including Host
	Superuser       string                      // database superuser
	ReplicationUser string                      // replication user
	OperatorFiles   OperatorFiles               // certificate files that the operator supplies
	Lifetime        time.Duration
	Removed         func() (uuids []string, known bool) // removed nodes; known is false until the state is loaded
	Issue           IssueFunc                           // nil: this node has the CA's key
	Log             *slog.Logger
	Jobs            *jobwatch.Tracker

	// LinkSecurity returns the setting postgresql_tls, or "" until the state is loaded. A nil function means "on".
	LinkSecurity func() fsm.LinkSecurity
	// AdmitsAllCAs reports whether the running server would let any CA in TLSFiles.CA certify the nodes' roles. It
	// is required with Postgres.
	AdmitsAllCAs func() bool
	// Terminate ends the sessions whose client certificates have the given decimal serial numbers, and those
	// with the given process IDs. It may be nil.
	Terminate func(ctx context.Context, serials []string, pids []int32) error
	// ListClients returns the certificates of the sessions that began before a time. It is required with Terminate and
	// OperatorFiles.CRLFile.
	ListClients func(ctx context.Context, before time.Time) ([]pgmanager.ClientCertificate, error)
}

// Keeper issues and renews a node's certificates. It is safe for concurrent use.
type Keeper struct {
	cfg           Config
	wake          poll.Signal
	mu            sync.Mutex
	logged        map[string]bool // the errors that have been logged
	refused       error           // what is wrong with the certificate files from the operator
	needsReload   bool            // PostgreSQL has not reloaded its newest certificates yet
	isProvisional bool            // the server certificate was installed although the nodes cannot verify it

	expiries atomic.Pointer[map[string]time.Time] // by certificate purpose; never nil
	origin   atomic.Pointer[fsm.Condition]        // see DescribeOrigin; never nil

	// Only Run uses these fields.
	seenLists   []byte // the installed revocation lists
	listsSeenAt time.Time
}

// New returns a Keeper for the node that cfg describes. It reads and writes no file.
func New(cfg Config) *Keeper {
	k := &Keeper{cfg: cfg, wake: poll.NewSignal(), logged: map[string]bool{}}
	k.expiries.Store(&map[string]time.Time{})
	k.origin.Store(&fsm.Condition{})
	return k
}

// Uses returns the purposes of a node's certificates, such as "node" and "server", beginning with "ca". The purposes of
// PostgreSQL's certificates are included only if withPostgres is set.
func Uses(withPostgres bool) []string {
	if withPostgres {
		return []string{useCA, useNode, useServer, useSuperuser, useReplication}
	}
	return []string{useCA, useNode}
}

const (
	useCA          = "ca"
	useNode        = "node"
	useServer      = "server"
	useSuperuser   = "superuser"
	useReplication = "replication"
)

// Expires returns when the certificate for a purpose such as "node" or "server" expires. It returns the zero time
// before the first call of Ensure, and never blocks.
func (k *Keeper) Expires(use string) time.Time { return (*k.expiries.Load())[use] }

const (
	// checkInterval is the longest time between two checks of the certificates.
	checkInterval = time.Minute
	// shortCheckInterval applies after an error, and if the operator supplies files, which may be replaced at any time.
	shortCheckInterval = 10 * time.Second
)

// Run periodically checks the node's certificates and renews those that are due, until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		case <-k.wake:
		}
		interval := checkInterval
		if err := k.Ensure(ctx); err != nil || k.cfg.OperatorFiles != (OperatorFiles{}) { // Ensure logs its error.
			interval = shortCheckInterval
		}
		if k.cfg.Terminate != nil { // Every check repeats this, because a client can be slow to finish its login.
			if err := k.terminateRevokedSessions(ctx, time.Now()); err != nil && ctx.Err() == nil {
				k.cfg.Log.Warn("a removed node or a revoked client may still have sessions, will try again",
					"error", err)
				interval = shortCheckInterval
			}
		}
		t.Reset(min(interval, max(k.cfg.Lifetime/20, 100*time.Millisecond)))
	}
}

// Wake makes Run check the certificates at once, for instance after a node was removed. It never blocks.
func (k *Keeper) Wake() { k.wake.Notify() }

// logOnce logs err unless an error with the same text has been logged before. A nil error clears the record of logged
// errors.
func (k *Keeper) logOnce(err error) {
	if err == nil {
		k.logged = map[string]bool{}
		return
	}
	if text := err.Error(); !k.logged[text] {
		k.logged[text] = true
		k.cfg.Log.Warn("could not update all certificates of this node, will try again", "error", err)
	}
}

// Ensure issues the certificates that are missing or due for renewal, and reloads PostgreSQL if its certificate files
// have changed. An invalid certificate file from the operator is logged, but not returned as an error.
func (k *Keeper) Ensure(ctx context.Context) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	err := k.ensure(ctx, time.Now(), false)
	k.logOnce(errors.Join(err, k.refused))
	k.cfg.Jobs.Record(fsm.JobCertificates, errors.Join(err, k.refused))
	if r, err := k.show(); err == nil {
		ends := map[string]time.Time{useCA: r.Expires}
		for _, c := range r.Certs {
			ends[c.Use] = c.NotAfter
		}
		k.expiries.Store(&ends)
	}
	return err
}

// WithLock runs f while no certificate or CA of this node can change.
func (k *Keeper) WithLock(f func() error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return f()
}

// Renew reissues all of this node's certificates from the cluster's CA now, even if they are not due for renewal.
func (k *Keeper) Renew(ctx context.Context) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	defer k.Wake() // After an error, Run repeats the check until it succeeds.
	return k.ensure(ctx, time.Now(), true)
}

func (k *Keeper) ensure(ctx context.Context, now time.Time, force bool) error {
	if k.cfg.Issue != nil {
		return k.renewThroughPeer(ctx, now, force)
	}
	ca, err := k.ensureCA(now, force)
	if err != nil {
		return err
	}
	ca.NodeLifetime = k.cfg.Lifetime
	if err := k.ensureNodeCertificate(ca, now, force); err != nil {
		return err
	}
	if k.cfg.Postgres == nil {
		return nil
	}
	changed, err := k.ensurePostgresCertificates(ca, now, force)
	if changed {
		k.needsReload = true
		k.cfg.Log.Info("wrote the TLS certificates for PostgreSQL", "node", k.cfg.Self.Name)
	}
	if err != nil || !k.needsReload {
		return err
	}
	// Even a server that does not answer has received the reload signal.
	if err := k.cfg.Reload(ctx); err != nil && !errors.Is(err, settings.ErrUnverified) {
		return fmt.Errorf("could not reload PostgreSQL to apply its certificates: %w", err)
	}
	k.needsReload = false
	return nil
}

// caExtensionMargin is how long before its expiry the nodes extend the CA's certificate by themselves. It is short,
// because the extension ends the warning, although the clients' copies of the certificate still expire.
const caExtensionMargin = time.Hour

// ensureCA returns the signing CA. It first extends the CA's certificate if that has expired or is about to, or if an
// operator forces a renewal while the expiry is reported.
func (k *Keeper) ensureCA(now time.Time, force bool) (*pki.CA, error) {
	ca, err := k.cfg.Dir.CA()
	if err != nil {
		return nil, err
	}
	margin := caExtensionMargin
	if force {
		margin = caWarningPeriod
	}
	if ca.Expires().Sub(now) >= margin {
		return ca, nil
	}
	extended, err := k.cfg.Dir.ExtendCA()
	if err != nil {
		return nil, err
	}
	k.cfg.Log.Warn("extended the certificate of the cluster's CA: give the clients that verify servers the new ca.crt",
		"old_copies_expire", ca.Expires())
	return extended, nil
}

// ensureNodeCertificate renews the certificate of the peer port if necessary.
func (k *Keeper) ensureNodeCertificate(ca *pki.CA, now time.Time, force bool) error {
	m, err := k.cfg.Dir.Material()
	if err != nil {
		return err
	}
	if !force && isCurrent(m.Cert, m.Key, ca, nil, now) {
		return k.swap(m)
	}
	key, csr, err := pki.NewKeyAndCSR()
	if err != nil {
		return err
	}
	m.Cert, err = ca.SignCSR(csr, string(k.cfg.Self.NodeID), k.cfg.Self.Name, now)
	if err != nil {
		return fmt.Errorf("could not renew this node's certificate: %w", err)
	}
	m.Key = key
	if err := k.cfg.Dir.SaveKeyPair(m.Cert, m.Key); err != nil {
		return err
	}
	k.cfg.Log.Info("node certificate renewed", "node", k.cfg.Self.Name)
	return k.swap(m)
}

func (k *Keeper) swap(m statedir.Material) error {
	if k.cfg.TLS == nil {
		return nil
	}
	return k.cfg.TLS.Swap(m.Cert, m.Key, m.CA)
}

// isCurrent reports whether a certificate can stay in use: ca issued it, it names all the hosts, it is not due for
// renewal, and it matches its key. The last check matters because a power cut can leave a new key beside an old
// certificate.
func isCurrent(certPEM, keyPEM []byte, ca *pki.CA, hosts []string, now time.Time) bool {
	c, err := pki.Describe(certPEM, ca.CertPEM())
	if err != nil || c.Issuer == "" || !now.Before(c.RenewAt()) || pki.CheckKeyPair(certPEM, keyPEM) != nil {
		return false
	}
	// A shortened lifetime also applies to certificates that were issued before.
	if ca.NodeLifetime > 0 && c.NotAfter.Sub(now) > ca.NodeLifetime {
		return false
	}
	for _, h := range hosts {
		if !slices.Contains(c.Hosts, h) {
			return false
		}
	}
	return true
}

// ensurePostgresCertificates installs PostgreSQL's certificates and reports whether any file has changed.
func (k *Keeper) ensurePostgresCertificates(ca *pki.CA, now time.Time, force bool) (bool, error) {
	f, err := k.readInstalled()
	if err != nil {
		return false, err
	}
	cluster, err := k.cfg.Dir.TrustedCAs()
	if err != nil {
		return false, err
	}
	isVerified, markErr := k.recordVerification()
	external, err := k.loadExternal(f, cluster, isVerified, now)
	external, lists, listErr := k.matchRevocationLists(external, f, cluster, now)
	if isVerified && len(external.cas) > 0 && len(pki.ExternalCAs(f.CA)) == 0 && k.cfg.AdmitsAllCAs() {
		external = externalFiles{}
		err = errors.Join(err,
			errors.New("certificates.ca_file: the CA is not in use until the agent has updated the server's settings"))
	}
	k.refused = errors.Join(err, listErr, markErr)
	f.CA = bytes.Join([][]byte{cluster, external.cas}, nil)
	var origin fsm.Condition
	if external.cert != nil {
		origin = fsm.OperatorCertificate.With(pki.VerifyServerCertificate(external.cert, f.CA, k.cfg.Host, now) != nil)
	}
	k.origin.Store(&origin)
	id := string(k.cfg.Self.NodeID)
	names := []string{pki.NodeDNSName(id)}
	for _, x := range []struct {
		cert, key *[]byte
		want      pki.PostgresCert
	}{
		{&f.SuperuserCert, &f.SuperuserKey, pki.PostgresCert{NodeID: id, Role: k.cfg.Superuser, Hosts: names}},
		{
			&f.ReplicationCert, &f.ReplicationKey,
			pki.PostgresCert{NodeID: id, Role: k.cfg.ReplicationUser, Hosts: names},
		},
		{&f.ServerCert, &f.ServerKey, pki.PostgresCert{NodeID: id, Hosts: k.cfg.Hosts}},
	} {
		switch {
		case x.want.Role == "" && external.cert != nil:
			*x.cert, *x.key = external.cert, external.key
		case !force && isCurrent(*x.cert, *x.key, ca, x.want.Hosts, now):
		default:
			*x.cert, *x.key, err = ca.IssuePostgres(x.want, now)
			if err != nil {
				return false, err
			}
		}
	}
	if err := k.setRevocationLists(&f, lists, now); err != nil {
		return false, err
	}
	f.ClientCA, err = pki.BuildClientCAs(cluster, f.CRL, external.cas, k.cfg.Superuser, k.cfg.ReplicationUser)
	if err != nil {
		return false, err
	}
	// This comes first, because InstallTLS makes the proxy read it.
	if err := k.cfg.Dir.SaveServerTrust(statedir.ServerTrust{CAs: f.CA, Lists: f.CRL}); err != nil {
		return false, err
	}
	return k.cfg.Postgres.InstallTLS(f)
}

// readInstalled returns PostgreSQL's files, with the CAs and revocation lists as the agent has installed them.
func (k *Keeper) readInstalled() (pghost.TLSFiles, error) {
	f, err := k.cfg.Postgres.ReadTLS()
	if err != nil {
		return f, err
	}
	saved, err := k.cfg.Dir.ServerTrust()
	if errors.Is(err, fs.ErrNotExist) { // The node is new, or has run 0.3.0.
		return f, nil
	}
	f.CA, f.CRL = saved.CAs, saved.Lists
	return f, err
}

// setRevocationLists stores the cluster's revocation lists in f, followed by the operator's.
func (k *Keeper) setRevocationLists(f *pghost.TLSFiles, lists []byte, now time.Time) error {
	own, _, _ := bytes.Cut(f.CRL, []byte(listSeparator))
	own, err := k.revocationLists(own, now)
	f.CRL = own
	if err != nil || k.cfg.OperatorFiles.CRLFile == "" {
		return err
	}
	f.CRL = slices.Concat(own, []byte(listSeparator), lists)
	if err := pki.CheckListLifetimes(lists, now); err != nil {
		k.refused = errors.Join(k.refused, fmt.Errorf("certificates.crl_file: %w", err))
	}
	return nil
}

// revocationLists returns one certificate revocation list for each cluster CA. The lists revoke the certificates of
// removed nodes. If the currently installed lists are still correct, they are returned unchanged. Otherwise new lists
// are signed.
func (k *Keeper) revocationLists(installed []byte, now time.Time) ([]byte, error) {
	cas, err := k.cfg.Dir.CAs()
	if err != nil {
		return nil, err
	}
	removedIDs, known := k.cfg.Removed()
	_, parseErr := pki.ExtractRevocationLists(installed)
	if !known && parseErr == nil || pki.RevokesExactly(installed, removedIDs, cas...) {
		return installed, nil
	}
	var lists [][]byte
	for _, ca := range cas {
		list, err := ca.RevokePostgres(removedIDs, now)
		if err != nil {
			return nil, err
		}
		lists = append(lists, list)
	}
	return bytes.Join(lists, nil), nil
}
