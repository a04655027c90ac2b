package config

import (
	"maps"
	"net"
	"path/filepath"
	"time"
)

// Config is a node's configuration file. The struct tag `values` lists the allowed values of a key. The tables in
// help.go describe each key and its derived default.
type Config struct {
	Node       Node       `yaml:"node"`
	Listen     string     `yaml:"listen"`
	Advertise  string     `yaml:"advertise,omitempty"`
	API        API        `yaml:"api"`
	StateDir   string     `yaml:"state_dir"`
	RaftDir    string     `yaml:"raft_dir,omitempty"`
	PostgreSQL PostgreSQL `yaml:"postgresql"`

	Certificates Certificates `yaml:"certificates"`

	Citus    Citus    `yaml:"citus"`
	Proxy    Proxy    `yaml:"proxy"`
	Log      Log      `yaml:"log"`
	Sentinel Sentinel `yaml:"sentinel,omitempty"`
	Hooks    Hooks    `yaml:"hooks"`
	Stop     Stop     `yaml:"stop"`
	Peers    []string `yaml:"peers,omitempty"`

	SourceAddresses []string `yaml:"source_addresses,omitempty"`
}

// Node holds the node's identity, group, zone and tags.
type Node struct {
	ID    string `yaml:"id"`
	Name  string `yaml:"name"`
	Group int    `yaml:"group"`
	Zone  string `yaml:"zone,omitempty"`
	Site  string `yaml:"site,omitempty"`

	Arbiter bool `yaml:"arbiter,omitempty"`

	Tags Tags `yaml:"tags"`
}

// Tags control which roles this node may take, such as primary, synchronous standby or clone source. Most have the same
// meaning as in Patroni. User holds the operator's own tags, which have no effect.
type Tags struct {
	NoFailover       bool              `yaml:"nofailover"`
	NoSync           bool              `yaml:"nosync"`
	NoLoadBalance    bool              `yaml:"noloadbalance"`
	CloneFrom        bool              `yaml:"clonefrom"`
	ReplicateFrom    string            `yaml:"replicatefrom"`
	NoStream         bool              `yaml:"nostream"`
	FailoverPriority int               `yaml:"failover_priority"`
	SyncPriority     int               `yaml:"sync_priority"`
	User             map[string]string `yaml:",inline"`
}

// API configures the HTTP port, which serves the REST API, the health checks, the metrics and the web page.
type API struct {
	Listen    string `yaml:"listen"`
	Advertise string `yaml:"advertise,omitempty"`

	Reads        string   `yaml:"reads" values:"open closed"`
	Writes       string   `yaml:"writes" values:"off on"`
	UI           string   `yaml:"ui,omitempty"`
	Names        []string `yaml:"names,omitempty"`
	Allow        []string `yaml:"allow,omitempty"`
	RateLimit    int      `yaml:"rate_limit"`
	TLS          string   `yaml:"tls" values:"off on"`
	CertFile     string   `yaml:"cert_file,omitempty"`
	KeyFile      string   `yaml:"key_file,omitempty"`
	ClientCAFile string   `yaml:"client_ca_file,omitempty"`
	TokenFile    string   `yaml:"token_file,omitempty"`
	Username     string   `yaml:"username,omitempty"`
	PasswordFile string   `yaml:"password_file,omitempty"`
}

func (a API) hasCredential() bool {
	return a.ClientCAFile != "" || a.TokenFile != "" || a.Username != ""
}

// HTTPS reports whether the API's port accepts HTTPS. It does so if TLS is required or if the API is configured to
// authenticate clients. Otherwise HTTPS stays off, so that unauthenticated clients cannot read the node's certificate.
func (a API) HTTPS() bool { return a.TLS == "on" || a.hasCredential() }

// PostgreSQL configures the PostgreSQL server that this node manages.
type PostgreSQL struct {
	BinDir          string            `yaml:"bin_dir,omitempty"`
	DataDir         string            `yaml:"data_dir,omitempty"`
	WALDir          string            `yaml:"wal_dir,omitempty"`
	TablespaceMap   map[string]string `yaml:"tablespace_map,omitempty"`
	Listen          string            `yaml:"listen"`
	Advertise       string            `yaml:"advertise,omitempty"`
	User            string            `yaml:"user,omitempty"`
	SocketDir       string            `yaml:"socket_dir,omitempty"`
	Superuser       string            `yaml:"superuser"`
	ReplicationUser string            `yaml:"replication_user"`
	Parameters      map[string]string `keys:"lower" yaml:"parameters,omitempty"`
	HBA             []string          `yaml:"hba,omitempty"`
	SetAsideLimit   int               `yaml:"set_aside_limit"`
	LogFile         string            `yaml:"log_file,omitempty"`
}

// Certificates configures this node's TLS certificates. If no files are given, the cluster's own CA issues all
// certificates.
type Certificates struct {
	Lifetime time.Duration `yaml:"lifetime"`
	Names    []string      `yaml:"names,omitempty"`
	CertFile string        `yaml:"cert_file,omitempty"`
	KeyFile  string        `yaml:"key_file,omitempty"`
	CAFile   string        `yaml:"ca_file,omitempty"`
	CRLFile  string        `yaml:"crl_file,omitempty"`
}

// ListCredentialFiles returns the paths of the operator's certificates, keys and secrets, by their keys in the
// configuration file. The path of a key that is not set is empty.
func (c Config) ListCredentialFiles() map[string]string {
	return map[string]string{
		"certificates.cert_file": c.Certificates.CertFile, "certificates.key_file": c.Certificates.KeyFile,
		"certificates.ca_file": c.Certificates.CAFile, "certificates.crl_file": c.Certificates.CRLFile,
		"api.cert_file": c.API.CertFile, "api.key_file": c.API.KeyFile, "api.client_ca_file": c.API.ClientCAFile,
		"api.token_file": c.API.TokenFile, "api.password_file": c.API.PasswordFile,
	}
}

// Citus says whether the cluster uses the Citus extension.
type Citus struct {
	Enabled bool `yaml:"enabled"`
}

// Proxy configures the node's TCP proxy, which routes clients to a primary or to standbys. The connection limits apply
// to each listener separately.
type Proxy struct {
	Primary          ProxyListener `yaml:"primary"`
	Worker           ProxyListener `yaml:"worker"`
	Standby          ProxyStandby  `yaml:"standby"`
	Mode             string        `yaml:"mode" values:"pass move"`
	MaxConnections   int           `yaml:"max_connections"`
	MaxPerClient     int           `yaml:"max_per_client"`
	WaitLimit        time.Duration `yaml:"wait_limit"`
	ConnectTimeout   time.Duration `yaml:"connect_timeout"`
	ProxyProtocol    bool          `yaml:"proxy_protocol"`
	CustomParameters []string      `yaml:"custom_parameters,omitempty"`
}

// ProxyListener configures a proxy port that leads to a primary. The port is not opened if Listen is empty.
type ProxyListener struct {
	Listen string `yaml:"listen"`
}

// ProxyStandby configures the proxy port that routes read-only clients to standbys.
type ProxyStandby struct {
	Listen      string `yaml:"listen"`
	Groups      string `yaml:"groups" values:"coordinator workers all"`
	MaxLagBytes int    `yaml:"max_lag_bytes"`
}

// MovesSessions reports whether the ports for primaries move their sessions in a switchover or restart.
func (p Proxy) MovesSessions() bool { return p.Mode == "move" }

// Listeners returns the listen addresses of the enabled proxy ports, under the keys "primary", "worker" and
// "standby".
func (p Proxy) Listeners() map[string]string {
	out := map[string]string{"primary": p.Primary.Listen, "worker": p.Worker.Listen, "standby": p.Standby.Listen}
	maps.DeleteFunc(out, func(_, addr string) bool { return addr == "" })
	return out
}

// Log configures Matriarch's own log, which is written to standard error.
type Log struct {
	Level  string `yaml:"level" values:"debug info warn error"`
	Format string `yaml:"format" values:"auto json text"`
}

// Sentinel configures the sentinel, the parent process of PostgreSQL that stops the server when the lease expires.
type Sentinel struct {
	Socket string `yaml:"socket,omitempty"`

	Watchdog       string `yaml:"watchdog" values:"off automatic required"`
	WatchdogDevice string `yaml:"watchdog_device"`
}

// Hooks are user-defined commands that Matriarch runs at events such as a promotion. They run as PostgreSQL's operating
// system user. An empty command is skipped.
type Hooks struct {
	PrePromote   []string      `yaml:"pre_promote,omitempty"`
	FenceCommand []string      `yaml:"fence_command,omitempty"`
	FenceFailure string        `yaml:"fence_failure" values:"refuse ignore"`
	BeforeStop   []string      `yaml:"before_stop,omitempty"`
	OnRoleChange []string      `yaml:"on_role_change,omitempty"`
	Patroni      Callbacks     `yaml:"patroni,omitempty"`
	Timeout      time.Duration `yaml:"timeout"`
}

// Callbacks are hooks that are compatible with Patroni's callbacks. Each command gets three more arguments: the action,
// the role (primary or replica) and the cluster's name. An empty command is skipped.
type Callbacks struct {
	OnStart      []string `yaml:"on_start,omitempty"`
	OnStop       []string `yaml:"on_stop,omitempty"`
	OnRestart    []string `yaml:"on_restart,omitempty"`
	OnReload     []string `yaml:"on_reload,omitempty"`
	OnRoleChange []string `yaml:"on_role_change,omitempty"`
}

// Stop configures the clean shutdown of a node, as on 'systemctl stop' or a shutdown of the host.
type Stop struct {
	HandoverTimeout time.Duration `yaml:"handover_timeout"`
}

// Default returns the configuration that an empty file gives. Values that derive from other values, such as raft_dir,
// stay empty until Complete fills them in.
func Default() Config {
	return Config{
		Node:     Node{Tags: Tags{FailoverPriority: 1}},
		Listen:   "0.0.0.0:7400",
		API:      API{Listen: "0.0.0.0:8008", Reads: "open", Writes: "off", RateLimit: 200, TLS: "off"},
		StateDir: "/var/lib/matriarch",
		PostgreSQL: PostgreSQL{
			Listen:          "0.0.0.0:5432",
			Superuser:       "postgres",
			ReplicationUser: "matriarch_replication",
			SetAsideLimit:   2,
		},
		Certificates: Certificates{Lifetime: 365 * 24 * time.Hour},

		Citus: Citus{Enabled: true},
		Proxy: Proxy{
			Mode:    "pass",
			Standby: ProxyStandby{Groups: "coordinator", MaxLagBytes: 16 << 20}, MaxConnections: 1000,
			WaitLimit: 10 * time.Second, ConnectTimeout: 3 * time.Second,
		},
		Log:      Log{Level: "info", Format: "auto"},
		Sentinel: Sentinel{Watchdog: "off", WatchdogDevice: "/dev/watchdog"},
		Hooks:    Hooks{FenceFailure: "refuse", Timeout: 10 * time.Second},
		Stop:     Stop{HandoverTimeout: 30 * time.Second},
	}
}

// Complete returns a copy of c in which empty addresses and paths are derived from other keys, such as raft_dir from
// state_dir. Nothing is derived from an invalid value. The keys postgresql.bin_dir, postgresql.user and postgresql.hba
// stay empty, because their defaults are chosen by the code that manages PostgreSQL.
func (c Config) Complete() Config {
	fill := func(value *string, derived string) {
		if *value == "" {
			*value = derived
		}
	}
	if !isWildcardAddress(c.Listen) {
		fill(&c.Advertise, c.Listen)
	}
	fill(&c.API.Advertise, joinHostPort(c.Advertise, c.API.Listen))
	fill(&c.PostgreSQL.Advertise, joinHostPort(c.Advertise, c.PostgreSQL.Listen))
	if isCleanAbsolutePath(c.StateDir) {
		fill(&c.RaftDir, filepath.Join(c.StateDir, "raft"))
		fill(&c.PostgreSQL.DataDir, filepath.Join(c.StateDir, "pgdata"))
		fill(&c.PostgreSQL.SocketDir, filepath.Join(c.StateDir, "run"))
		fill(&c.PostgreSQL.LogFile, filepath.Join(c.StateDir, "postgresql.log"))
		fill(&c.Sentinel.Socket, filepath.Join(c.StateDir, "sentinel.sock"))
	}
	return c
}

// LocalDialAddress returns the address at which a program on this host can dial a listener. A wildcard host such as
// 0.0.0.0 is replaced with 127.0.0.1, which needs no DNS lookup. Any other address is returned unchanged.
func LocalDialAddress(listen string) string {
	_, port, err := net.SplitHostPort(listen)
	if err != nil || !isWildcardAddress(listen) {
		return listen
	}
	return net.JoinHostPort("127.0.0.1", port)
}

// SecretsDir returns the directory that holds the node's key and certificate, the CA and the generated passwords. The
// directory has mode 0700, and each file has mode 0600.
func (c Config) SecretsDir() string { return filepath.Join(c.StateDir, "secrets") }

// joinHostPort combines the host of the first address with the port of the second. It returns "" if either part is
// invalid.
func joinHostPort(hostOf, portOf string) string {
	host, _, err1 := net.SplitHostPort(hostOf)
	_, port, err2 := net.SplitHostPort(portOf)
	if err1 != nil || err2 != nil || !isValidHost(host) || !isValidPort(port) {
		return ""
	}
	return net.JoinHostPort(host, port)
}

// isWildcardAddress reports whether a listen address has no specific host, as in 0.0.0.0:7400, so that other hosts
// cannot dial it. A malformed address also counts as a wildcard.
func isWildcardAddress(listen string) bool {
	host, _, err := net.SplitHostPort(listen)
	if err != nil {
		return true
	}
	ip := net.ParseIP(host)
	return host == "" || (ip != nil && ip.IsUnspecified())
}
