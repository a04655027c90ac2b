package doctor

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/diagnose/preflight"
	"matriarch/pgmanager/host"
)

var now = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// healthyFacts returns the facts about a node that passes every check.
func healthyFacts() Facts {
	cfg := config.Default()
	cfg.Node.Name = "n1"
	cfg = cfg.Complete()
	disk := func(key, path string, dev uint64) Disk {
		return Disk{
			Key: key, Path: path, Device: dev, FS: "ext4", Free: 500 * gib, Total: 1000 * gib, Inodes: 1e6,
			Syncs: 50, Median: 200 * time.Microsecond, Worst: 2 * time.Millisecond,
		}
	}
	return Facts{
		Config: cfg, ConfigFile: "/etc/matriarch/matriarch.yml", Configured: true, AgentPID: 7,
		PeerClocks: []PeerClock{{"n2", 20 * time.Millisecond, time.Millisecond}},
		Endpoints: []Endpoint{
			{Node: "n2", Service: "the peer port", Addr: "10.0.0.2:7400", Took: time.Millisecond},
		},
		Now: now, IsMember: true, SentinelUp: true, User: "postgres",
		PostgreSQL: PostgreSQL{
			Dir: "/usr/lib/postgresql/15/bin", Versions: map[string]string{"postgres": "15.18", "pg_rewind": "15.18"},
			Preload: "citus,pg_stat_statements",
		},
		Citus: Citus{Library: "/usr/lib/postgresql/15/lib/citus.so", Control: "/c", Version: "13.2-1"},
		Clock: Clock{Source: "tsc", Available: []string{"tsc", "hpet"}, Synced: true, Drift: 3},
		Disks: []Disk{
			disk("state_dir", "/var/lib/matriarch", 1), disk("raft_dir", "/raft", 2),
			disk("postgresql.data_dir", "/data", 3),
		},
		Ports: []Port{
			{Key: "listen", Addr: ":7400", InUse: true}, {Key: "postgresql.listen", Addr: ":5432", InUse: true},
		},
		Kernel: map[string]string{
			"vm/overcommit_memory": "2", "vm/swappiness": "1", "vm/zone_reclaim_mode": "0", "vm/nr_hugepages": "9000",
			"transparent_hugepage": "always [madvise] never",
		},
		MemoryBytes: 64 * gib,
		Limits: map[string]ResourceLimit{
			"Max open files": {65536, 65536}, "Max locked memory": {-1, -1}, "Max processes": {-1, -1},
		},
		Lookups:  []NameLookup{{Name: "n1", IsLocal: true, Took: time.Millisecond}},
		Watchdog: Watchdog{Exists: true, Identity: "Software Watchdog"},
		Permissions: []FilePermissions{
			{Path: "/s/superuser", Mode: 0o600, AllowedMode: 0o600},
		},
		Certs: []Cert{{File: "node.crt", NotAfter: now.AddDate(1, 0, 0), Use: CertNode}},
		Units: map[string]string{"matriarch": "enabled", "postgresql": "disabled"},
	}
}

// TestArbiterNeedsNoPostgreSQL checks that an arbiter passes without the things that only a database server needs.
func TestArbiterNeedsNoPostgreSQL(t *testing.T) {
	f := healthyFacts()
	f.Config.Node.Arbiter = true
	f.PostgreSQL, f.Citus, f.User, f.Kernel, f.Watchdog = PostgreSQL{}, Citus{}, "", nil, Watchdog{}
	for _, x := range Examine(f) {
		require.Equal(t, OK, x.Level, "%+v", x)
	}
}

func TestHealthyHostIsOK(t *testing.T) {
	for _, f := range Examine(healthyFacts()) {
		require.Equal(t, OK, f.Level, "%+v", f)
	}
}

// locationsInZones returns the locations of the database servers a and b and of the arbiter c, in the given zones.
func locationsInZones(zones ...string) []NodeLocation {
	return []NodeLocation{{"a", zones[0], "a", false}, {"b", zones[1], "b", false}, {"c", zones[2], "c", true}}
}

// failLoading returns a fault in which the configuration file cannot be loaded.
func failLoading(message string) func(*Facts) {
	return func(f *Facts) {
		f.ConfigErr = errors.New(message)
		f.Validation.Fatal = []error{f.ConfigErr}
	}
}

// faults lists changes to a healthy node's facts, each with the result that a check must then report.
var faults = []struct {
	check   string
	level   Level
	message string
	inject  func(*Facts)
}{
	{"configuration", Fail, "line 3: unknown key", failLoading("line 3: unknown key")},
	{"configuration", Fail, "belongs to no cluster", func(f *Facts) { f.IsMember = false }},
	{"configuration", Fail, "permission denied", failLoading("permission denied")},
	{"configuration", OK, "not a node yet", func(f *Facts) { f.Configured, f.IsMember = false, false }},
	{"configuration", Fail, "no hook", func(f *Facts) { f.Validation.Defects = []error{errors.New("no hook")} }},
	{"configuration", OK, "not checked: x", func(f *Facts) { f.Validation.Unchecked = []string{"x"} }},
	{"raft-store", Fail, "raft.db: page 7", func(f *Facts) { f.RaftStore.Damage = "/raft/raft.db: page 7" }},
	{"raft-store", Warn, "permission denied", func(f *Facts) { f.RaftStore.Err = "permission denied" }},
	{"raft-store", OK, "when it started", func(f *Facts) { f.RaftStore.InUse = true }},
	{"sites", Warn, "is a Raft voter", func(f *Facts) { f.Locations = []NodeLocation{{Name: "a"}, {Name: "b"}} }},
	{"sites", Warn, "loss of zone a", func(f *Facts) { f.ZoneWarnings = []ZoneWarning{{"loss of zone a", "spread"}} }},
	{"sites", Warn, "shares its host with b", func(f *Facts) {
		f.Locations = locationsInZones("x", "y", "z")
		f.Locations[2].Host = "b"
	}},
	{"sites", Warn, "is in zone x, like a: the loss of zone x", func(f *Facts) {
		f.Locations = locationsInZones("x", "y", "x")
	}},
	{"sites", Warn, "not every node has a zone", func(f *Facts) { f.Locations = locationsInZones("x", "y", "") }},
	{"sites", OK, "database: 2, arbiters: 1", func(f *Facts) { f.Locations = locationsInZones("x", "y", "z") }},
	{"sites", OK, "database: 2, arbiters: 1", func(f *Facts) { f.Locations = locationsInZones("x", "x", "x") }},
	{"sites", OK, "less than 100ms", func(f *Facts) {
		f.Locations, f.Config.Node.Arbiter = locationsInZones("x", "y", "z"), true
	}},
	{"certificates", Fail, "node.crt expired on", func(f *Facts) {
		f.Certs[0].NotAfter, f.Config.Node.Arbiter = now, true
	}},
	{"postgresql", Warn, "skipped", func(f *Facts) { f.PostgreSQL = PostgreSQL{} }},
	{"postgresql", Fail, `pg_rewind has version "14.2"`, func(f *Facts) {
		f.PostgreSQL.Versions["pg_rewind"] = "14.2"
	}},
	{"citus", Fail, "citus.so is not installed", func(f *Facts) { f.Citus = Citus{} }},
	{"citus", Warn, "citus.so is not installed", func(f *Facts) { f.Citus, f.Configured = Citus{}, false }},
	{"citus", Fail, "citus.control is missing", func(f *Facts) { f.Citus.Control = "" }},
	{"citus", Warn, "stand-in", func(f *Facts) { f.Citus.IsStandIn = true }},
	{"citus", Fail, "citus must be first", func(f *Facts) { f.PostgreSQL.Preload = "pg_stat_statements, citus" }},
	{"citus", OK, "enabled is false", func(f *Facts) { f.Citus, f.Config.Citus.Enabled = Citus{}, false }},
	{"units", Warn, "postgresql is enabled", func(f *Facts) { f.Units["postgresql"] = "enabled" }},
	{"units", Warn, "will not start", func(f *Facts) { f.Units["matriarch"] = "disabled" }},
	{"units", Fail, "Patroni is running", func(f *Facts) { f.IsPatroniRunning = true }},
	{"units", OK, "systemd was not found", func(f *Facts) { f.Units = nil }},
	{"clock", Warn, "not synchronized", func(f *Facts) { f.Clock.Synced = false }},
	{"clock", Warn, "jumped by -2s", func(f *Facts) { f.Clock.Jump = -2 * time.Second }},
	{"clock", Fail, "-900 ppm", func(f *Facts) { f.Clock.Drift = -900 }},
	{"clock", Warn, "clock of n2 differs from this host's by -3s", func(f *Facts) {
		f.PeerClocks[0].Offset = -3 * time.Second
	}},
	{"clock", Fail, "cannot join", func(f *Facts) { f.PeerClocks[0].Offset = time.Minute }},
	{"clock", OK, "is synchronized", func(f *Facts) {
		f.PeerClocks[0] = PeerClock{"n2", 3 * time.Second, 2500 * time.Millisecond}
	}},
	{"clocksource", Warn, "hpet is slow", func(f *Facts) { f.Clock.Source = "hpet" }},
	{"clocksource", Warn, "could not be read", func(f *Facts) { f.Clock.Source = "" }},
	{"clocksource", OK, "kvm-clock", func(f *Facts) { f.Clock.Source = "kvm-clock" }},
	{"disk-space", Fail, "100 MB left", func(f *Facts) { f.Disks[2].Free = 100 * mib }},
	{"disk-space", Warn, "left of", func(f *Facts) { f.Disks[2].Free = 50 * gib }},
	{"disk-space", Fail, "read-only", func(f *Facts) { f.Disks[0].ReadOnly = true }},
	{"disk-space", Warn, "inodes", func(f *Facts) { f.Disks[0].Inodes = 5 }},
	{"disk-space", Warn, "n1: no room", func(f *Facts) { f.RotationFailures = []string{"n1: no room"} }},
	{"disk-space", Warn, "counts as a hang", func(f *Facts) { f.Disks[2].HidesProgress = true }},
	{"disk-space", Warn, "nfs", func(f *Facts) { f.Disks[0].FS = "nfs" }},
	{"disk-space", Fail, "permission denied", func(f *Facts) { f.Disks[0].Err = "permission denied" }},
	{"disk-fsync", Fail, "every primary stops", func(f *Facts) { f.Disks[1].Worst = 4 * time.Second }},
	{"disk-fsync", Warn, "delays every commit", func(f *Facts) { f.Disks[1].Median = 20 * time.Millisecond }},
	{"disk-fsync", Warn, "could not measure", func(f *Facts) { f.Disks = nil }},
	{"disk-shared", Warn, "share a disk", func(f *Facts) { f.Disks[1].Device = 3 }},
	{"ports", Fail, "in use by another", func(f *Facts) { f.AgentPID = 0 }},
	{"ports", Warn, "nothing listens", func(f *Facts) { f.Ports[0].InUse = false }},
	{"ports", Fail, "could not listen on", func(f *Facts) { f.Ports[0].Err = "no such address" }},
	{"reachability", Fail, "refused", func(f *Facts) { f.Endpoints[0].Err = "connection refused" }},
	{"reachability", Warn, "took 300ms", func(f *Facts) { f.Endpoints[0].Took = 300 * time.Millisecond }},
	{"reachability", OK, "no other node", func(f *Facts) { f.Endpoints = nil }},
	{"kernel", Warn, "overcommit_memory is 0", func(f *Facts) { f.Kernel["vm/overcommit_memory"] = "0" }},
	{"kernel", Warn, "swappiness is 60", func(f *Facts) { f.Kernel["vm/swappiness"] = "60" }},
	{"kernel", Warn, "zone_reclaim", func(f *Facts) { f.Kernel["vm/zone_reclaim_mode"] = "1" }},
	{"kernel", Warn, "transparent", func(f *Facts) { f.Kernel["transparent_hugepage"] = "[always] madvise never" }},
	{"kernel", Warn, "no huge pages", func(f *Facts) { f.Kernel["vm/nr_hugepages"] = "0" }},
	{"kernel", Warn, "could not be read", func(f *Facts) { f.Kernel = nil }},
	{"limits", Warn, "'Max open files' of the running node", func(f *Facts) {
		f.Limits["Max open files"] = ResourceLimit{1024, 524288}
	}},
	{"limits", OK, "of this shell", func(f *Facts) {
		f.AgentPID, f.Limits["Max open files"] = 0, ResourceLimit{1024, 524288}
	}},
	{"limits", Warn, "Max locked memory", func(f *Facts) {
		f.UID, f.Limits["Max locked memory"] = 26, ResourceLimit{65536, 65536}
	}},
	{"names", Warn, "own name", func(f *Facts) { f.Lookups[0].Err = "no such host" }},
	{"names", Fail, "could not resolve host name n9", func(f *Facts) {
		f.Lookups = append(f.Lookups, NameLookup{Name: "n9", Err: "no such host"})
	}},
	{"names", Warn, "took 200ms", func(f *Facts) { f.Lookups[0].Took = 200 * time.Millisecond }},
	{"names", Fail, "took 2s", func(f *Facts) { f.Lookups[0].Took = 2 * time.Second }},
	{"watchdog", OK, "use the existing device", func(*Facts) {}},
	{"watchdog", Warn, "/dev/watchdog does not exist", func(f *Facts) {
		f.Config.Sentinel.Watchdog, f.Watchdog = "automatic", Watchdog{}
	}},
	{"watchdog", Fail, "/dev/watchdog does not exist", func(f *Facts) {
		f.Config.Sentinel.Watchdog, f.Watchdog = "required", Watchdog{}
	}},
	{"watchdog", Warn, "cannot open watchdog device /dev/watchdog,", func(f *Facts) {
		f.Config.Sentinel.Watchdog, f.Watchdog.IsDeniedToUnit = "automatic", true
	}},
	{"watchdog", OK, "automatic", func(f *Facts) {
		f.Config.Sentinel.Watchdog, f.Watchdog.IsDeniedToUnit, f.Units = "automatic", true, nil
	}},
	{"watchdog", Fail, "nowayout", func(f *Facts) {
		f.Config.Sentinel.Watchdog, f.Watchdog.NoWayOut = "required", true
	}},
	{"permissions", Fail, "may be able to read it", func(f *Facts) { f.Permissions[0].Mode = 0o644 }},
	{"permissions", Fail, "no such file", func(f *Facts) { f.Permissions[0].Err = "no such file" }},
	{"permissions", Warn, "not running as root", func(f *Facts) { f.UID = 26 }},
	{"certificates", Fail, "expired on", func(f *Facts) { f.Certs[0].NotAfter = now.Add(-time.Hour) }},
	{"certificates", Fail, "a different CA", func(f *Facts) { f.OtherCANodes = []string{"n2"} }},
	{"certificates", Warn, "expires on 2026-01-02", func(f *Facts) {
		f.Certs[0].NotAfter, f.Certs[0].Lifetime = now.Add(5*time.Hour), 24*time.Hour
	}},
	{"certificates", OK, "no certificate expires soon", func(f *Facts) {
		f.Certs[0].NotAfter, f.Certs[0].Lifetime = now.Add(7*time.Hour), 24*time.Hour
	}},
	{"certificates", Warn, "expires on 2026-01-09", func(f *Facts) { f.Certs[0].NotAfter = now.AddDate(0, 0, 7) }},
	{"certificates", Fail, "no certificate", func(f *Facts) { f.Certs[0].Err = "holds no certificate" }},
	{"certificates", OK, "no certificates yet", func(f *Facts) { f.Certs = nil }},
}

func TestEachFaultIsDetected(t *testing.T) {
	for _, c := range faults {
		t.Run(c.check+" "+c.message, func(t *testing.T) {
			f := healthyFacts()
			c.inject(&f)
			found := Examine(f)
			if !slices.ContainsFunc(found, func(x Finding) bool {
				return x.Check == c.check && x.Level == c.level && strings.Contains(x.Message, c.message)
			}) {
				t.Errorf("the expected result is missing from %+v", found)
			}
			if f.ConfigErr != nil && len(found) != 1 {
				t.Errorf("other checks ran although the configuration could not be read: %+v", found)
			}
			for _, x := range found {
				if (x.Level == OK) != (x.Remedy == "") {
					t.Errorf("a result must have a remedy exactly if it is not OK: %+v", x)
				}
			}
			if c.level == Fail && WorstLevel(found) != Fail {
				t.Errorf("the worst level is %s, want fail", WorstLevel(found))
			}
		})
	}
}

// TestEveryCheckHasAFailingCase checks that the table of faults has a warning or a failure for every check.
func TestEveryCheckHasAFailingCase(t *testing.T) {
	for _, c := range Checks() {
		if c.Description == "" {
			t.Errorf("check %s has no description", c.Name)
		}
		for _, x := range Examine(Facts{}) {
			require.NotEmpty(t, x.Check, "%+v", x)
			require.NotEmpty(t, x.Message, "%+v", x)
		}
		bad := false
		for _, f := range faults {
			bad = bad || (f.check == c.Name && f.level != OK)
		}
		if !bad {
			t.Errorf("%s has no fault among the tests", c.Name)
		}
	}
}

// fakeMachine is a Machine with fixed files, program outputs and network responses.
type fakeMachine struct {
	files   map[string]string
	outputs map[string]string
	hosts   map[string][]string
	used    []string // addresses in use
	open    []string // addresses that accept connections
}

func (fakeMachine) ValidateConfig(context.Context, Request) preflight.Result {
	return preflight.Result{Tools: host.Tools{Dir: "/bin"}}
}

func (f fakeMachine) ReadFile(path string) ([]byte, error) {
	if s, ok := f.files[path]; ok {
		return []byte(s), nil
	}
	return nil, os.ErrNotExist
}

func (f fakeMachine) ReadFileAs(_, path string) ([]byte, error) { return f.ReadFile(path) }

func (f fakeMachine) Output(_ context.Context, _, program string, args ...string) (string, error) {
	if s, ok := f.outputs[filepath.Base(program)+" "+strings.Join(args, " ")]; ok {
		return s, nil
	}
	return "", errors.New("exit status 1")
}

func (f fakeMachine) Lookup(_ context.Context, name string) ([]string, error) {
	if a, ok := f.hosts[name]; ok {
		return a, nil
	}
	return nil, errors.New("no such host")
}

func (f fakeMachine) Dial(_ context.Context, _, addr string) error {
	if slices.Contains(f.open, addr) {
		return nil
	}
	return syscall.ECONNREFUSED
}

func (f fakeMachine) Listen(addr string) error {
	if slices.Contains(f.used, addr) {
		return syscall.EADDRINUSE
	}
	return nil
}

// TestRemediesOfCertificates checks that the remedy for each kind of expired certificate names the right action.
func TestRemediesOfCertificates(t *testing.T) {
	for use, action := range map[CertUse]string{
		CertNode:     "certificates renew",
		CertPostgres: "certificates renew",
		CertCA:       "certificates renew",
		CertExternal: "replace the certificate files",
	} {
		f := healthyFacts()
		f.Certs = []Cert{{File: "x.crt", Use: use, NotAfter: now.Add(-time.Hour)}}
		hasRemedy := func(x Finding) bool { return x.Check == "certificates" && strings.Contains(x.Remedy, action) }
		if !slices.ContainsFunc(Examine(f), hasRemedy) {
			t.Errorf("%s: no remedy contains %q", use, action)
		}
	}
}

func TestConfigurationOmitsGroupWithoutCitus(t *testing.T) {
	f, r := healthyFacts(), &report{}
	f.Config.Citus.Enabled, f.Config.Node.Group = false, 0
	checkConfiguration(f, r)
	if got := r.findings[0].Message; !strings.HasSuffix(got, "is valid: node "+f.Config.Node.Name) {
		t.Error(got)
	}
}
