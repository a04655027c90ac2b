package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/blockdev"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// Request is the input of Gather: the node's configuration, and the information that the caller has already collected
// from the cluster.
type Request struct {
	Config          config.Config // with all defaults filled in
	ConfigFile      string
	ConfigErr       error // why ConfigFile could not be loaded
	Configured      bool
	IsInAgent       bool           // The caller is the agent, and Config is the configuration with which it runs.
	AgentPID        int            // 0 if the local agent did not respond
	Locations       []NodeLocation // the zone and host of each node of the cluster
	Endpoints       []Endpoint     // addresses to connect to; Gather fills in Took and Err
	PeerClocks      []PeerClock    // clock offsets of the nodes that responded
	OtherCANodes    []string       // names of the nodes whose certificates come from another CA
	IsRemoved       bool           // Another node says that this node was removed from the cluster.
	SettingWarnings []string       // warnings about the nodes' settings and hosts, each with its node's name

	AccessProblems   []string // problems with pg_hba.conf rules that fail to load or that a proxy exposes
	RotationFailures []string // the nodes' reasons for not rotating a log
	WatchdogFailures []string // the nodes' reasons why their sentinels cannot use the watchdog

	CameFromPatroni  bool
	IsPatroniRunning bool // The Patroni from which the agent took over the server is running again.

	RaftStore    RaftStore
	ZoneWarnings []ZoneWarning
}

const (
	dialTimeout   = 2 * time.Second
	lookupTimeout = 3 * time.Second
)

// Gather probes the host and returns the facts that the checks need. It usually takes a second or two, and less than
// ten seconds if many probes time out.
func Gather(ctx context.Context, m Machine, q Request) Facts {
	f := Facts{Request: q, Now: time.Now(), UID: os.Getuid(), IsMember: statedir.Dir(q.Config.StateDir).Exists()}
	f.SentinelUp = osuser.WithOwnRights(func() error { return m.Dial(ctx, "unix", q.Config.Sentinel.Socket) }) == nil
	var wg sync.WaitGroup
	started := readClocks()
	wg.Go(func() { gatherNetwork(ctx, m, &f) })
	f.Validation = m.ValidateConfig(ctx, q)
	server, err := pghost.AccountFor(q.Config.PostgreSQL.User, q.Config.PostgreSQL.DataDir)
	if err != nil || q.Config.Node.Arbiter { // The validation reports the error.
		server = osuser.Nobody()
	}
	f.User = server.Name
	if dir := f.Validation.Tools.Dir; dir != "" {
		gatherPrograms(ctx, m, dir, &f)
	}
	f.Disks = gatherDisks(q.Config, server)
	f.Ports = gatherPorts(m, q.Config)
	gatherKernel(m, &f)
	f.Watchdog = gatherWatchdog(m, q.Config.Sentinel.WatchdogDevice)
	if f.IsMember {
		_ = osuser.WithOwnRights(func() error { // Each result records its own error.
			f.Permissions, f.Certs = gatherPermissions(q.Config), listCertificates(q.Config)
			return nil
		})
	}
	f.Units = gatherUnits(ctx, m)
	wg.Wait()
	gatherClock(ctx, m, started, &f.Clock)
	return f
}

// gatherPrograms examines PostgreSQL's programs in dir, and the Citus extension.
func gatherPrograms(ctx context.Context, m Machine, dir string, f *Facts) {
	f.PostgreSQL.Dir, f.PostgreSQL.Versions = dir, map[string]string{}
	for _, name := range pghost.RequiredPrograms {
		out, err := m.Output(ctx, f.User, filepath.Join(dir, name), "--version")
		f.PostgreSQL.Versions[name] = cmp.Or(errorText(err), parseVersion(out))
	}
	// The command fails and prints nothing if there is no data directory yet.
	f.PostgreSQL.Preload, _ = m.Output(ctx, f.User, filepath.Join(dir, "postgres"), "-D",
		f.Config.PostgreSQL.DataDir, "-C", "shared_preload_libraries")
	f.Citus = findCitusFiles(ctx, m, f.User, dir, f.PostgreSQL.Versions["postgres"])
}

// parseVersion extracts "15.18" from output such as "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)".
func parseVersion(out string) string {
	_, rest, ok := strings.Cut(out, "(PostgreSQL) ")
	if !ok {
		return out
	}
	v, _, _ := strings.Cut(rest, " ")
	return v
}

// findCitusFiles looks for citus.so and citus.control in the directories that pg_config reports. If pg_config fails, it
// searches the directories that Linux distributions use.
func findCitusFiles(ctx context.Context, m Machine, user, bin, version string) Citus {
	major, _, _ := strings.Cut(version, ".")
	lib, err1 := m.Output(ctx, user, filepath.Join(bin, "pg_config"), "--pkglibdir")
	share, err2 := m.Output(ctx, user, filepath.Join(bin, "pg_config"), "--sharedir")
	libs, shares := []string{lib}, []string{share}
	if errors.Join(err1, err2) != nil {
		root := filepath.Dir(bin)
		libs = []string{filepath.Join(root, "lib"), filepath.Join(root, "lib", "postgresql")}
		shares = []string{
			filepath.Join("/usr/share/postgresql", major), filepath.Join(root, "share"),
			filepath.Join(root, "share", "postgresql"),
		}
	}
	var c Citus
	for _, d := range libs {
		p := filepath.Join(d, "citus.so")
		if _, err := m.ReadFileAs(user, p); err == nil {
			c.Library = p
			break
		}
	}
	for _, d := range shares {
		p := filepath.Join(d, "extension", "citus.control")
		b, err := m.ReadFileAs(user, p)
		if err != nil || c.Control != "" {
			continue
		}
		c.Control = p
		lower := strings.ToLower(string(b))
		c.IsStandIn = strings.Contains(lower, "stand-in") || strings.Contains(lower, "standin")
		for line := range strings.Lines(string(b)) {
			if k, v, ok := strings.Cut(line, "="); ok && strings.TrimSpace(k) == "default_version" {
				c.Version = strings.Trim(strings.TrimSpace(v), "'")
			}
		}
	}
	return c
}

// gatherPorts tries to listen on every address that the node is configured to listen on.
func gatherPorts(m Machine, cfg config.Config) []Port {
	out := []Port{{Key: "listen", Addr: cfg.Listen}, {Key: "api.listen", Addr: cfg.API.Listen}}
	if !cfg.Node.Arbiter {
		out = append(out, Port{Key: "postgresql.listen", Addr: cfg.PostgreSQL.Listen})
	}
	for _, kind := range []string{"primary", "worker", "standby"} {
		if addr, ok := cfg.Proxy.Listeners()[kind]; ok {
			out = append(out, Port{Key: "proxy." + kind + ".listen", Addr: addr})
		}
	}
	for i := range out {
		switch err := m.Listen(out[i].Addr); {
		case errors.Is(err, syscall.EADDRINUSE):
			out[i].InUse = true
		case err != nil:
			out[i].Err = err.Error()
		}
	}
	return out
}

// gatherNetwork dials the other nodes and resolves their names, all concurrently.
func gatherNetwork(ctx context.Context, m Machine, f *Facts) {
	hosts := map[string]bool{}
	add := func(addr string, own bool) {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			host = addr
		}
		if host != "" && net.ParseIP(host) == nil {
			hosts[host] = hosts[host] || own
		}
	}
	if h, err := os.Hostname(); err == nil {
		add(h, true)
	}
	add(f.Config.Advertise, true)
	for _, x := range f.Endpoints {
		add(x.Addr, false)
	}
	for _, p := range f.Config.Peers {
		add(p, false)
	}
	var wg sync.WaitGroup
	f.Lookups = make([]NameLookup, len(hosts))
	for i, host := range slices.Sorted(maps.Keys(hosts)) {
		n := &f.Lookups[i]
		n.Name, n.IsLocal = host, hosts[host]
		wg.Go(func() {
			n.Took, n.Err = timeProbe(ctx, lookupTimeout, func(ctx context.Context) error {
				_, err := m.Lookup(ctx, host)
				return err
			})
		})
	}
	wg.Go(func() { f.ForeignAddresses = listForeignAddresses(ctx, f.Config) })
	wg.Go(func() { f.ListenMismatches = listListenMismatches(ctx, m, f.Config) })
	for i := range f.Endpoints {
		r := &f.Endpoints[i]
		wg.Go(func() {
			r.Took, r.Err = timeProbe(ctx, dialTimeout,
				func(ctx context.Context) error { return m.Dial(ctx, "tcp", r.Addr) })
		})
	}
	wg.Wait()
}

// listForeignAddresses returns the advertised addresses that no network interface of this host has.
func listForeignAddresses(ctx context.Context, cfg config.Config) []string {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	addresses := []string{cfg.Advertise}
	if !cfg.Node.Arbiter {
		addresses = append(addresses, cfg.PostgreSQL.Advertise)
	}
	return slices.DeleteFunc(addresses, func(address string) bool {
		isLocal, err := transport.IsLocalAddress(ctx, address)
		return isLocal || err != nil // Another check reports a name that cannot be resolved.
	})
}

// listListenMismatches returns the services that listen on another IP address than they advertise.
func listListenMismatches(ctx context.Context, m Machine, cfg config.Config) []ListenMismatch {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	resolve := func(address string) []net.IP {
		host, _, _ := net.SplitHostPort(address)
		if ip := net.ParseIP(host); ip != nil {
			return []net.IP{ip}
		}
		if host == "" {
			return nil
		}
		found, _ := m.Lookup(ctx, host) // Another check reports a name that cannot be resolved.
		var ips []net.IP
		for _, text := range found {
			ips = append(ips, net.ParseIP(text))
		}
		return ips
	}
	services := []ListenMismatch{{"listen", cfg.Listen, cfg.Advertise}}
	if ips := resolve(cfg.API.Listen); !slices.ContainsFunc(ips, isLocalhost) { // The API may be private on purpose.
		services = append(services, ListenMismatch{"api.listen", cfg.API.Listen, cfg.API.Advertise})
	}
	if !cfg.Node.Arbiter {
		pg := cfg.PostgreSQL
		services = append(services, ListenMismatch{"postgresql.listen", pg.Listen, pg.Advertise})
	}
	return slices.DeleteFunc(services, func(s ListenMismatch) bool {
		listening, advertised := resolve(s.Listen), resolve(s.Advertised)
		return len(listening) == 0 || len(advertised) == 0 || slices.ContainsFunc(listening, func(ip net.IP) bool {
			return ip.IsUnspecified() || slices.ContainsFunc(advertised, ip.Equal)
		})
	})
}

func isLocalhost(ip net.IP) bool {
	return ip.Equal(net.IPv4(127, 0, 0, 1)) || ip.Equal(net.IPv6loopback)
}

// timeProbe runs a probe with a timeout, and returns its duration and the text of its error.
func timeProbe(ctx context.Context, timeout time.Duration, probe func(context.Context) error) (time.Duration, string) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	problem := errorText(probe(ctx))
	return time.Since(began), problem
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// gatherUnits returns the result of `systemctl is-enabled` for Matriarch and for other services that may start
// PostgreSQL. It returns nil if the host has no systemd.
func gatherUnits(ctx context.Context, m Machine) map[string]string {
	out := map[string]string{}
	for _, u := range []string{"matriarch", "postgresql", "patroni", "pgautofailover", "repmgrd"} {
		state, err := m.Output(ctx, "", "systemctl", "is-enabled", u)
		if state == "" && err != nil {
			if u == "matriarch" {
				return nil // no systemd
			}
			state = "not-found"
		}
		out[u] = state
	}
	return out
}

// gatherPermissions returns the modes of the node's secrets.
func gatherPermissions(cfg config.Config) []FilePermissions {
	out := []FilePermissions{
		readPermissions(cfg.SecretsDir(), 0o700), readPermissions(statedir.Dir(cfg.StateDir).KeyFile(), 0o600),
	}
	secrets, _ := filepath.Glob(filepath.Join(cfg.SecretsDir(), "*"))
	for _, file := range secrets {
		out = append(out, readPermissions(file, 0o600))
	}
	return out
}

func readPermissions(path string, allowed fs.FileMode) FilePermissions {
	st, err := os.Stat(path)
	if err != nil {
		return FilePermissions{Path: path, Err: err.Error()}
	}
	return FilePermissions{Path: path, Mode: st.Mode().Perm(), AllowedMode: allowed}
}

// listCertificates reads the certificates that the node presents or trusts. It includes PostgreSQL's certificates only
// if Matriarch manages them.
func listCertificates(cfg config.Config) []Cert {
	dir := statedir.Dir(cfg.StateDir)
	out := []Cert{readCertificate(CertNode, dir.CertFile()), readCertificate(CertCA, dir.CAFile())}
	server := CertPostgres
	if cfg.Certificates.CertFile != "" {
		server = CertExternal
	}
	for _, c := range []struct {
		name string
		use  CertUse
	}{{"server", server}, {"superuser", CertPostgres}, {"replication", CertPostgres}} {
		file := filepath.Join(cfg.StateDir, "pg", "tls", c.name+".crt")
		if _, err := os.Stat(file); err == nil {
			out = append(out, readCertificate(c.use, file))
		}
	}
	for _, file := range []string{cfg.Certificates.CertFile, cfg.Certificates.CAFile, cfg.API.CertFile} {
		if file != "" {
			out = append(out, readCertificate(CertExternal, file))
		}
	}
	return out
}

const (
	syncSamples     = 50
	syncTimeLimit   = 4 * time.Second // time limit for the fsync samples of one directory
	clockSampleTime = 500 * time.Millisecond
)

// gatherDisks examines the file systems of the state, Raft and data directories, and measures the fsync latency once
// for each device. If a user other than root could redirect a path, for example with a symbolic link, gatherDisks
// accesses that path with the permissions of PostgreSQL's account (the argument server) instead of root's.
func gatherDisks(cfg config.Config, server osuser.Account) []Disk {
	timed := map[uint64]Disk{}
	var out []Disk
	all := []Disk{
		{Key: "state_dir", Path: cfg.StateDir},
		{Key: "raft_dir", Path: cfg.RaftDir},
		{Key: "postgresql.data_dir", Path: cfg.PostgreSQL.DataDir},
	}
	if cfg.Node.Arbiter {
		all = all[:2]
	}
	for _, d := range all {
		var st unix.Stat_t
		var sf unix.Statfs_t
		as := server
		if osuser.CheckOnlyRootCanChange(d.Path) == nil {
			as = osuser.Account{}
		}
		err := as.Do(func() error {
			d.Path = nearestExistingDir(d.Path)
			return errors.Join(unix.Stat(d.Path, &st), unix.Statfs(d.Path, &sf))
		})
		if err != nil {
			d.Err = err.Error()
			out = append(out, d)
			continue
		}
		d.Device, d.FS = st.Dev, fsName(int64(sf.Type))
		d.Free = sf.Bavail * uint64(sf.Bsize)
		d.Total = sf.Blocks * uint64(sf.Bsize)
		d.Inodes = sf.Ffree
		d.ReadOnly = sf.Flags&unix.ST_RDONLY != 0
		if before, ok := timed[d.Device]; ok {
			d.Syncs = before.Syncs
			d.Median = before.Median
			d.Worst = before.Worst
			d.HidesProgress = before.HidesProgress
		} else if !d.ReadOnly {
			writes := blockdev.Device(d.Device).CountWrites()
			timeSyncs(as, &d)
			d.HidesProgress = d.Syncs > 0 && blockdev.Device(d.Device).CountWrites() == writes
			timed[d.Device] = d
		}
		out = append(out, d)
	}
	return out
}

// nearestExistingDir returns dir if it exists, and otherwise its nearest existing ancestor.
func nearestExistingDir(dir string) string {
	for dir != "/" && dir != "." && dir != "" {
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			return dir
		}
		dir = filepath.Dir(dir)
	}
	return dir
}

func fsName(magic int64) string {
	names := map[int64]string{
		unix.EXT4_SUPER_MAGIC: "ext4", unix.XFS_SUPER_MAGIC: "xfs", unix.BTRFS_SUPER_MAGIC: "btrfs",
		unix.TMPFS_MAGIC: "tmpfs", unix.NFS_SUPER_MAGIC: "nfs",
		unix.OVERLAYFS_SUPER_MAGIC: "overlayfs", unix.FUSE_SUPER_MAGIC: "fuse", 0x2fc12fc1: "zfs",
	}
	return cmp.Or(names[magic], fmt.Sprintf("file system %x", magic))
}

// timeSyncs measures the fsync latency of the directory d.Path with a temporary file, and stores the result in d. For a
// data directory it uses the parent directory, so that PostgreSQL never sees the file.
func timeSyncs(as osuser.Account, d *Disk) {
	dir := d.Path
	if _, err := as.Stat(filepath.Join(dir, "PG_VERSION")); err == nil {
		dir = filepath.Dir(dir)
	}
	_ = as.WithDirRights(dir, func() error { d.timeSyncs(dir); return nil }) // An error is recorded in d.Err.
}

func (d *Disk) timeSyncs(dir string) {
	file, err := os.CreateTemp(dir, ".matriarch-doctor-")
	if err != nil {
		d.Err = err.Error()
		return
	}
	defer func() { _ = errors.Join(file.Close(), os.Remove(file.Name())) }()
	page := make([]byte, 8192)
	var took []time.Duration
	end := time.Now().Add(syncTimeLimit)
	for i := range syncSamples {
		began := time.Now()
		if _, err := file.WriteAt(page, int64(i%4)*int64(len(page))); err != nil {
			d.Err = err.Error()
			return
		}
		if err := unix.Fdatasync(int(file.Fd())); err != nil {
			d.Err = "fdatasync: " + err.Error()
			return
		}
		took = append(took, time.Since(began))
		if time.Now().After(end) {
			break
		}
	}
	slices.Sort(took)
	d.Syncs = len(took)
	d.Median = took[len(took)/2]
	d.Worst = took[len(took)-1]
}

// gatherKernel reads the kernel's memory settings, the size of the memory and the resource limits.
func gatherKernel(m Machine, f *Facts) {
	f.Kernel = map[string]string{}
	for key, path := range map[string]string{
		"vm/overcommit_memory": "/proc/sys/vm/overcommit_memory", "vm/swappiness": "/proc/sys/vm/swappiness",
		"vm/zone_reclaim_mode": "/proc/sys/vm/zone_reclaim_mode",
		"vm/nr_hugepages":      "/proc/sys/vm/nr_hugepages",
		"transparent_hugepage": "/sys/kernel/mm/transparent_hugepage/enabled",
	} {
		if b, err := m.ReadFile(path); err == nil {
			f.Kernel[key] = strings.TrimSpace(string(b))
		}
	}
	for line := range strings.Lines(readValue(m, "/proc/meminfo")) {
		if words := strings.Fields(line); len(words) == 3 && words[0] == "MemTotal:" {
			kb, _ := strconv.ParseUint(words[1], 10, 64)
			f.MemoryBytes = kb << 10
		}
	}
	pid := "self"
	if f.AgentPID != 0 {
		pid = strconv.Itoa(f.AgentPID)
	}
	f.Limits = parseLimits(readValue(m, "/proc/"+pid+"/limits"))
}

// parseLimits parses /proc/PID/limits. Each line has a name of 26 columns, the soft limit, the hard limit and the unit.
func parseLimits(text string) map[string]ResourceLimit {
	out := map[string]ResourceLimit{}
	for line := range strings.Lines(text) {
		if len(line) < 27 {
			continue
		}
		words := strings.Fields(line[26:])
		if len(words) < 2 {
			continue
		}
		soft, err1 := parseLimit(words[0])
		hard, err2 := parseLimit(words[1])
		if errors.Join(err1, err2) == nil {
			out[strings.TrimSpace(line[:26])] = ResourceLimit{soft, hard}
		}
	}
	return out
}

func parseLimit(word string) (int64, error) {
	if word == "unlimited" {
		return -1, nil
	}
	return strconv.ParseInt(word, 10, 64)
}

// readValue returns the trimmed content of a file in /proc or /sys, or "" if the file cannot be read.
func readValue(m Machine, path string) string {
	b, _ := m.ReadFile(path)
	return strings.TrimSpace(string(b))
}

// gatherWatchdog describes the watchdog device without opening it, because opening the device would arm the watchdog.
func gatherWatchdog(m Machine, device string) Watchdog {
	_, err := os.Stat(device)
	name := filepath.Base(device)
	if name == "watchdog" {
		name = "watchdog0"
	}
	sys := "/sys/class/watchdog/" + name + "/"
	return Watchdog{
		Exists: err == nil, Identity: readValue(m, sys+"identity"), NoWayOut: readValue(m, sys+"nowayout") == "1",
		IsDeniedToUnit: CheckWatchdogAccess(device) != nil,
	}
}

// clockSample contains CLOCK_REALTIME, CLOCK_MONOTONIC and CLOCK_MONOTONIC_RAW, read at the same moment.
type clockSample struct{ wall, monotonic, raw time.Duration }

func readClocks() clockSample {
	read := func(clock int32) time.Duration {
		var ts unix.Timespec
		_ = unix.ClockGettime(clock, &ts) // These clocks always exist.
		return time.Duration(ts.Nano())
	}
	return clockSample{read(unix.CLOCK_REALTIME), read(unix.CLOCK_MONOTONIC), read(unix.CLOCK_MONOTONIC_RAW)}
}

// gatherClock fills c with the kernel's clocksource and synchronization state. It also measures how far the clocks have
// jumped and drifted since the earlier reading in the argument start. For that measurement, it waits until the earlier
// reading is at least half a second old.
func gatherClock(ctx context.Context, m Machine, start clockSample, c *Clock) {
	sys := "/sys/devices/system/clocksource/clocksource0/"
	c.Source = readValue(m, sys+"current_clocksource")
	c.Available = strings.Fields(readValue(m, sys+"available_clocksource"))
	var tx unix.Timex
	state, err := unix.Adjtimex(&tx)
	c.SyncErr = errorText(err)
	c.Synced = state != unix.TIME_ERROR && tx.Status&unix.STA_UNSYNC == 0
	poll.Sleep(ctx, clockSampleTime-(readClocks().monotonic-start.monotonic))
	c.Jump, c.Drift = compareClocks(start, readClocks())
}

// compareClocks returns how far the wall clock jumped between two samples, and how much the monotonic clock drifted
// against the raw hardware clock, in parts per million.
func compareClocks(a, b clockSample) (jump time.Duration, ppm float64) {
	steady, raw := b.monotonic-a.monotonic, b.raw-a.raw
	if raw <= 0 {
		return 0, 0
	}
	return (b.wall - a.wall) - steady, float64(steady-raw) / float64(raw) * 1e6
}

func readCertificate(use CertUse, file string) Cert {
	c := Cert{File: file, Use: use}
	data, err := osuser.ReadConfigured(file, maxFileSize)
	if err != nil {
		c.Err = err.Error()
		return c
	}
	certs, err := pki.ParseCertificates(pki.ExtractCertificates(data))
	if err != nil {
		c.Err = err.Error()
		return c
	}
	c.NotAfter, c.Lifetime = certs[0].NotAfter, certs[0].NotAfter.Sub(certs[0].NotBefore)
	return c
}

// GatherLocal probes the host on which this process runs, and returns the facts that the checks need.
func GatherLocal(ctx context.Context, q Request) Facts {
	return Gather(ctx, Local{}, q)
}
