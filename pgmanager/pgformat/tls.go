package pgformat

// Security says how PostgreSQL connections between nodes authenticate. The empty string means Passwords.
type Security string

// A cluster moves through these modes in order when it switches from passwords to certificates, or in reverse order.
// Nodes in adjacent modes can connect to each other, so the nodes may switch in any order. The exception is a standby
// in the mode Passwords, which reaches a server in the mode Both only once it has switched too.
const (
	Passwords Security = "off"  // nodes log in with a password, and use TLS if it is offered
	Both      Security = "both" // nodes present and verify certificates; servers also accept passwords
	Required  Security = "on"   // servers accept certificates only
)

// UsesCertificates reports whether connections between nodes present a client certificate and verify the server's.
func (s Security) UsesCertificates() bool { return s == Both || s == Required }

// AllowsPasswords reports whether a connection between nodes may authenticate with a password.
func (s Security) AllowsPasswords() bool { return s != Required }

// KeyPair holds the file paths of a certificate and its private key.
type KeyPair struct{ Cert, Key string }

// TLS holds the file paths of PostgreSQL's certificates.
type TLS struct {
	Server      KeyPair
	Superuser   KeyPair // the superuser's client certificate, for the agent, pg_rewind and Citus
	Replication KeyPair // the replication user's, for base backups; walreceivers use a copy per epoch
	CAFile      string  // the CAs that are trusted, for servers and for clients
	CRLFile     string  // revokes the certificates of removed nodes; may be empty
	IgnoresCRL  bool    // a CA has no list in CRLFile, so OpenSSL would reject all its clients
	// ClientCAFile, if set, verifies clients instead of CAFile while the nodes log in by certificate. It keeps the
	// operator's CA from certifying their subjects.
	ClientCAFile string
	// OutgoingCRLFile, if set, revokes servers.
	OutgoingCRLFile string
}

// ClientConninfo returns the libpq options with which a client presents the given certificate and verifies the server
// (sslmode=verify-full). The host must then be a name or address in the server's certificate.
func (t TLS) ClientConninfo(client KeyPair) Conninfo {
	ci := Conninfo{"sslmode": "verify-full", "sslrootcert": t.CAFile, "sslcert": client.Cert, "sslkey": client.Key}
	if t.OutgoingCRLFile != "" {
		ci["sslcrl"] = t.OutgoingCRLFile
	}
	return ci
}
