package doctor

import (
	"io/fs"
	"time"

	"matriarch/internal/diagnose/preflight"
)

// Facts contains everything that was observed about a host, as input for the checks. Each Err field, here and in the
// nested types, is the error text of a failed probe, and is empty after success.
type Facts struct {
	Request

	Now         time.Time
	Validation  preflight.Result
	IsMember    bool // the state directory contains the identity of a cluster member
	SentinelUp  bool
	UID         int
	User        string // the operating system user that PostgreSQL runs as
	PostgreSQL  PostgreSQL
	Citus       Citus
	Clock       Clock
	Disks       []Disk
	Ports       []Port
	Kernel      map[string]string // kernel settings by name, such as vm/swappiness; absent if unreadable
	MemoryBytes uint64
	Limits      map[string]ResourceLimit // resource limits, by their name in /proc/PID/limits
	Lookups     []NameLookup
	// ForeignAddresses lists the advertised addresses that no network interface of this host has.
	ForeignAddresses []string
	// ListenMismatches lists the services that listen on another IP address than they advertise.
	ListenMismatches []ListenMismatch

	Watchdog    Watchdog
	Permissions []FilePermissions
	Certs       []Cert
	// Units maps systemd units to their state, such as enabled, disabled, masked or not-found. It is empty without
	// systemd.
	Units map[string]string
}

// PostgreSQL describes the installed PostgreSQL programs and the data directory.
type PostgreSQL struct {
	Dir      string            // empty if the validation has not found the programs
	Versions map[string]string // version by program name, such as "15.18"
	Preload  string            // shared_preload_libraries in effect; empty without a data directory
}

// Citus describes the files of the Citus extension in the PostgreSQL installation.
type Citus struct {
	Library   string // path of citus.so; empty if not found
	Control   string // path of citus.control
	Version   string // default_version in citus.control
	IsStandIn bool   // the extension is the imitation of Citus that Matriarch's tests use
}

// Clock describes the kernel's clocksource and the synchronization of the host's clock.
type Clock struct {
	Source    string
	Available []string
	Synced    bool
	SyncErr   string
	Jump      time.Duration // how far CLOCK_REALTIME moved against CLOCK_MONOTONIC during the check
	Drift     float64       // rate of CLOCK_MONOTONIC against CLOCK_MONOTONIC_RAW, in parts per million
}

// PeerClock is the measured offset between another node's wall clock and the local wall clock.
type PeerClock struct {
	Name        string
	Offset      time.Duration // the other node's time minus the local time
	Uncertainty time.Duration // about half of the measurement's round-trip time
}

// Disk describes the file system that holds one of the node's directories: its free space and its fsync latency.
type Disk struct {
	Key                 string // the setting that names the directory, such as raft_dir
	Path                string // the directory, or its nearest existing ancestor
	Device              uint64
	FS                  string
	Free, Total, Inodes uint64 // free bytes, total bytes and free inodes
	ReadOnly            bool
	Syncs               int
	Median, Worst       time.Duration // duration of an 8 kB write followed by fdatasync
	HidesProgress       bool          // The kernel has counted none of these writes.
	Err                 string
}

// RaftStore is the result of verifying the node's Raft directory.
type RaftStore struct {
	InUse  bool   // An agent is using the store, which therefore cannot be verified.
	Damage string // names the damaged file and its defect
	Err    string
}

// Port is the result of trying to listen on a configured address. Key is the setting that names the address.
type Port struct {
	Key, Addr string
	InUse     bool
	Err       string // any error other than "address already in use"
}

// Endpoint is a TCP address of another node that this host must be able to reach, with the result of connecting to it.
// Service names the port in messages, such as "PostgreSQL".
type Endpoint struct {
	Node, Service, Addr string
	Took                time.Duration
	Err                 string
}

// ZoneWarning warns that the loss of one zone would leave a group without a primary. Hint is the remedy.
type ZoneWarning struct{ Text, Hint string }

// NodeLocation is the zone and the host of one node of the cluster.
type NodeLocation struct {
	Name    string
	Zone    string // empty if node.zone is not set
	Host    string // the host part of the address at which other nodes reach this node
	Arbiter bool
}

// ResourceLimit is one resource limit (rlimit) of a process. The value -1 means unlimited.
type ResourceLimit struct {
	Soft, Hard int64
}

// ListenMismatch describes a service that listens on another IP address than it advertises.
type ListenMismatch struct {
	Key                string // the configuration key of the listen address
	Listen, Advertised string
}

// NameLookup is the result of resolving one host name.
type NameLookup struct {
	Name    string
	IsLocal bool
	Took    time.Duration
	Err     string
}

// Watchdog describes the kernel's watchdog device, as reported in /sys/class/watchdog.
type Watchdog struct {
	Exists   bool
	Identity string
	NoWayOut bool

	IsDeniedToUnit bool // see CheckWatchdogAccess
}

// FilePermissions contains the actual and the allowed mode of a file or directory that must be private.
type FilePermissions struct {
	Path        string
	Mode        fs.FileMode
	AllowedMode fs.FileMode // the permission bits that may be set
	Err         string
}

// CertUse is the purpose of a certificate. It determines how the certificate is renewed.
type CertUse string

// The purposes of certificates.
const (
	CertNode     CertUse = "node"       // the node's certificate for connections between nodes
	CertCA       CertUse = "ca"         // the cluster's CA
	CertPostgres CertUse = "postgresql" // a certificate for PostgreSQL that the agent issued
	CertExternal CertUse = "brought"    // a certificate that the operator supplied
)

// Cert describes the validity period and the purpose of one certificate file of this node.
type Cert struct {
	File     string
	NotAfter time.Time
	Lifetime time.Duration // from NotBefore to NotAfter
	Use      CertUse
	Err      string
}
