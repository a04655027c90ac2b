package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
)

func checkConfiguration(f Facts, r *report) {
	remedy := "correct the configuration or this host, and check the result with 'matriarch config validate'"
	if f.ConfigErr != nil {
		remedy = "correct the file, or run as root if only root can read it; all other checks were skipped"
	}
	for _, err := range f.Validation.Errors() {
		r.fail(remedy, "%s", err)
	}
	switch {
	case f.ConfigErr != nil:
	case !f.Configured:
		r.ok("this host is not a node yet: checking the default configuration")
	case !f.IsMember:
		r.fail("move the file away, then run 'matriarch join' or 'matriarch bootstrap', which writes a new one",
			"%s exists, but state directory %s belongs to no cluster", f.ConfigFile, f.Config.StateDir)
	case f.IsRemoved:
		r.fail("disable matriarch on this host, or join it as a new node", "this node was removed from the cluster")
	case len(r.findings) > 0:
	case f.Config.Node.Arbiter:
		r.ok("%s is valid: node %s, an arbiter", f.ConfigFile, f.Config.Node.Name)
	case !f.Config.Citus.Enabled && f.Config.Node.Group == 0:
		r.ok("%s is valid: node %s", f.ConfigFile, f.Config.Node.Name)
	default:
		r.ok("%s is valid: node %s, group %d", f.ConfigFile, f.Config.Node.Name, f.Config.Node.Group)
	}
	for _, what := range f.Validation.Unchecked {
		r.ok("not checked: %s", what)
	}
}

// These are the message and the remedy of a check that needs PostgreSQL's programs.
const (
	programsUnknown  = "skipped: PostgreSQL's programs are unknown"
	seeConfiguration = "see the result of the configuration check"
)

func checkPostgreSQL(f Facts, r *report) {
	p := f.PostgreSQL
	if p.Dir == "" {
		r.warn(seeConfiguration, programsUnknown)
		return
	}
	server := p.Versions["postgres"]
	for _, name := range slices.Sorted(maps.Keys(p.Versions)) {
		if v := p.Versions[name]; v != server {
			r.fail("install the programs of one version, from one package source",
				"%s has version %q, but postgres has version %q", name, v, server)
		}
	}
	for _, problem := range f.AccessProblems {
		r.warn("correct the line: see 'matriarch runbook access-rules'", "%s", problem)
	}
	for _, d := range f.SettingWarnings {
		r.warn("correct the parameter where it was set: see 'matriarch runbook settings'", "%s", d)
	}
	r.okIfEmpty("PostgreSQL %s in %s; all programs have that version", server, p.Dir)
}

func checkRaftStore(f Facts, r *report) {
	switch s := f.RaftStore; {
	case s.Damage != "":
		r.fail("run 'matriarch reset-raft', which keeps PostgreSQL's data", "%s", s.Damage)
	case s.Err != "":
		r.warn("run 'matriarch doctor' as the user that runs the agent", "%s", s.Err)
	case s.InUse:
		r.ok("the agent verified the Raft store when it started")
	default:
		r.ok("no damage found in %s", f.Config.RaftDir)
	}
}

func checkCitus(f Facts, r *report) {
	c := f.Citus
	if !f.Config.Citus.Enabled {
		r.ok("citus.enabled is false")
		return
	}
	if f.PostgreSQL.Dir == "" {
		r.warn(seeConfiguration, programsUnknown)
		return
	}
	install := "install the Citus package for the server's major version, or set citus.enabled: false"
	switch {
	case c.Library == "" && !f.Configured:
		r.warn("install the Citus package, unless the cluster is created with 'matriarch bootstrap --no-citus'",
			"citus.so is not installed for the PostgreSQL in %s", f.PostgreSQL.Dir)
	case c.Library == "":
		r.fail(install, "citus.so is not installed for the PostgreSQL in %s", f.PostgreSQL.Dir)
	case c.Control == "":
		r.fail(install, "%s exists, but citus.control is missing", c.Library)
	case c.IsStandIn:
		r.warn("install the real Citus package before you store data",
			"Citus %s is the stand-in for tests, not the real extension", c.Version)
	}
	first, _, _ := strings.Cut(strings.TrimSpace(f.PostgreSQL.Preload), ",")
	if f.PostgreSQL.Preload != "" && strings.Trim(first, `" `) != "citus" {
		r.fail("Matriarch puts citus first in its own file; check that the last line of postgresql.conf includes "+
			"that file, and that ALTER SYSTEM does not override shared_preload_libraries",
			"shared_preload_libraries is %q: citus must be first", f.PostgreSQL.Preload)
	}
	r.okIfEmpty("Citus %s, %s", c.Version, c.Library)
}

func checkUnits(f Facts, r *report) {
	if f.IsPatroniRunning {
		r.fail("make sure that Patroni is paused, or it will stop PostgreSQL when it exits; then stop Patroni",
			"Patroni is running, although Matriarch manages this server")
	}
	if len(f.Units) == 0 {
		r.okIfEmpty("systemd was not found: make sure that nothing else starts PostgreSQL")
		return
	}
	for _, u := range slices.Sorted(maps.Keys(f.Units)) {
		switch state := f.Units[u]; {
		case u == "matriarch" && f.IsMember && state != "enabled":
			r.warn("systemctl enable matriarch", "systemd unit matriarch is %s: the node will not start after a "+
				"reboot", state)
		case u == "patroni" && f.CameFromPatroni: // A drop-in controls this unit, and an undo needs it enabled.
		case u != "matriarch" && state == "enabled" && !f.Config.Node.Arbiter:
			r.warn("systemctl disable "+u,
				"systemd unit %s is enabled: it may start a PostgreSQL that Matriarch does not manage", u)
		}
	}
	r.okIfEmpty("nothing else starts PostgreSQL")
}

func checkClock(f Facts, r *report) {
	c := f.Clock
	switch {
	case c.SyncErr != "":
		r.warn("check with 'timedatectl' or 'chronyc tracking'",
			"could not check whether the clock is synchronized: %s",
			c.SyncErr)
	case !c.Synced:
		r.warn("install chrony or systemd-timesyncd, and make sure that it reaches a time source",
			"the kernel reports that the clock is not synchronized")
	}
	if jump := c.Jump.Abs(); jump > 50*time.Millisecond {
		r.warn("configure the time service to slew the clock instead of stepping it, and make sure that only one "+
			"time service runs",
			"the wall clock jumped by %s during the check", c.Jump.Round(time.Millisecond))
	}
	if c.Drift > 500 || c.Drift < -500 {
		r.fail("check the hypervisor's time settings and the kernel's clocksource",
			"the monotonic clock drifts by %.0f ppm from the hardware clock: leases are safe only below 500 ppm",
			c.Drift)
	}
	for _, p := range f.PeerClocks {
		switch off := p.Offset.Abs() - p.Uncertainty; {
		case off > 30*time.Second:
			r.fail("synchronize both clocks", "the clock of %s differs from this host's by %s: a host with such a "+
				"difference cannot join",
				p.Name, fsm.FormatDuration(p.Offset.Round(time.Second)))
		case off > time.Second:
			r.warn("synchronize both clocks: the difference affects log timestamps and certificates, but not leases",
				"the clock of %s differs from this host's by %s", p.Name,
				fsm.FormatDuration(p.Offset.Round(100*time.Millisecond)))
		}
	}
	r.okIfEmpty("the clock is synchronized and stable; other nodes compared: %d", len(f.PeerClocks))
}

func checkClocksource(f Facts, r *report) {
	good := []string{"tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page", "xen"}
	c := f.Clock
	switch {
	case c.Source == "":
		r.warn("cat /sys/devices/system/clocksource/clocksource0/current_clocksource",
			"the kernel's clocksource could not be read")
	case slices.Contains(good, c.Source):
		r.ok("%s", c.Source)
	default:
		better := "look for a CPU or hypervisor setting that gives a stable TSC (dmesg | grep -i clocksource)"
		for _, s := range c.Available {
			if slices.Contains(good, s) {
				better = "echo " + s + " > /sys/devices/system/clocksource/clocksource0/current_clocksource, and " +
					"find out why the kernel stopped using it (dmesg | grep -i clocksource)"
				break
			}
		}
		r.warn(better, "clocksource %s is slow; the kernel may have switched to it because tsc is unstable", c.Source)
	}
}

func checkPorts(f Facts, r *report) {
	for _, p := range f.Ports {
		nodeOwnsPort := f.AgentPID != 0 || (p.Key == "postgresql.listen" && f.SentinelUp)
		switch {
		case p.Err != "":
			r.fail("change "+p.Key+" in the configuration", "could not listen on %s %s: %s", p.Key, p.Addr, p.Err)
		case p.InUse && !nodeOwnsPort:
			r.fail("'ss -ltnp' shows the process: stop it, or change "+p.Key, "%s %s is in use by another program",
				p.Key, p.Addr)
		case !p.InUse && nodeOwnsPort && p.Key != "postgresql.listen":
			r.warn("restart the agent: the configuration has changed since it started",
				"%s %s: the agent is running, but nothing listens on this port", p.Key, p.Addr)
		}
	}
	r.okIfEmpty("all ports (%d) are free or in use by this node", len(f.Ports))
}

// checkSites warns if the loss of a single host or zone would cost the Raft majority or leave a group without a
// primary. This matters most in a cluster with two database servers, where the location of the third Raft voter
// determines which failures the cluster survives.
func checkSites(f Facts, r *report) {
	var servers, arbiters []NodeLocation
	zones, zoned := map[string]string{}, true // zones maps each zone to one of its database servers
	for _, p := range f.Locations {
		zoned = zoned && p.Zone != ""
		if p.Arbiter {
			arbiters = append(arbiters, p)
			continue
		}
		servers, zones[p.Zone] = append(servers, p), p.Name
	}
	if len(servers) == 2 && len(arbiters) == 0 {
		r.warn("add a small third host at a third site: 'matriarch join --arbiter'",
			"only one of %s and %s is a Raft voter: if that host fails, the other stops too",
			servers[0].Name, servers[1].Name)
	}
	for _, a := range arbiters {
		there := zones[a.Zone]
		if i := slices.IndexFunc(servers, func(s NodeLocation) bool { return s.Host == a.Host }); i >= 0 {
			r.warn("give the arbiter a host of its own, at a third site",
				"the arbiter %s shares its host with %s: both would fail together", a.Name, servers[i].Name)
		} else if zoned && len(zones) > 1 && there != "" {
			r.warn("place the arbiter at a third site",
				"the arbiter %s is in zone %s, like %s: the loss of zone %s may also stop the servers in other zones",
				a.Name,
				a.Zone, there, a.Zone)
		}
	}
	for _, w := range f.ZoneWarnings {
		r.warn(w.Hint, "%s", w.Text)
	}
	switch {
	case len(r.findings) > 0:
	case len(f.Locations) == 0:
		r.ok("no other node is known")
	case len(arbiters) > 0 && !zoned:
		r.warn("set node.zone on every node, and place the arbiter at a third site",
			"cannot check whether a Raft majority survives the loss of one site: not every node has a zone")
	case f.Config.Node.Arbiter:
		r.ok("while a database node is down, lease renewals depend on this arbiter: its fsync must always take " +
			"less than 1s, and its network latency to the database nodes less than 100ms")
	}
	r.okIfEmpty("hosts with a database: %d, arbiters: %d", len(servers), len(arbiters))
}

func checkReachability(f Facts, r *report) {
	if len(f.ForeignAddresses) > 0 {
		r.warn("unless NAT forwards it, correct the addresses in the configuration, and run 'matriarch reload'",
			"this host does not have the address that it advertises, %s", strings.Join(f.ForeignAddresses, " and "))
	}
	for _, x := range f.ListenMismatches {
		r.warn("unless NAT forwards the advertised address there, correct "+x.Key+" in the configuration",
			"%s is %s, but this node advertises %s", x.Key, x.Listen, x.Advertised)
	}
	for _, x := range f.Endpoints {
		switch {
		case x.Err != "":
			r.fail("start that node, and open this port in every firewall between the hosts",
				"%s of %s, %s, cannot be reached: %s", x.Service, x.Node, x.Addr, x.Err)
		case x.Took > 100*time.Millisecond:
			r.warn("check the network between the hosts: every commit waits for a standby, and every lease renewal "+
				"for the Raft leader",
				"%s of %s, %s, took %s to answer", x.Service, x.Node, x.Addr, x.Took.Round(time.Millisecond))
		}
	}
	if len(f.Endpoints) == 0 {
		r.ok("no other node is known; specify one with --peer HOST:PORT")
	}
	r.okIfEmpty("all ports of other nodes (%d) are reachable", len(f.Endpoints))
}

func checkNameResolution(f Facts, r *report) {
	for _, n := range f.Lookups {
		switch {
		case n.Err != "" && n.IsLocal:
			r.warn("add the name to /etc/hosts", "could not resolve this host's own name %s: %s", n.Name, n.Err)
		case n.Err != "":
			r.fail("add the name to /etc/hosts, or use IP addresses", "could not resolve host name %s: %s",
				n.Name, n.Err)
		case n.Took > time.Second:
			r.fail("add the name to /etc/hosts, or fix /etc/resolv.conf: slow lookups delay a failover",
				"%s took %s to resolve", n.Name, n.Took.Round(time.Millisecond))
		case n.Took > 100*time.Millisecond:
			r.warn("add the name to /etc/hosts", "%s took %s to resolve", n.Name, n.Took.Round(time.Millisecond))
		}
	}
	r.okIfEmpty("all host names (%d) resolve quickly", len(f.Lookups))
}

// joinAgain is the remedy that explains how a node joins the cluster again without losing its data or identity.
const joinAgain = "run 'matriarch token create --uses 1' on another node, run the printed join command here, then " +
	"restart the agent; the data, configuration and identity are kept"

const renewThroughAgent = "start the agent, which renews it; if it is running, run 'matriarch certificates renew', " +
	"and see its log for why the renewal failed"

// renewalRemedies explains, for each purpose of a certificate, how to replace an expiring certificate.
var renewalRemedies = map[CertUse]string{
	CertNode:     renewThroughAgent,
	CertCA:       renewThroughAgent + "; then give the clients that verify servers the new ca.crt",
	CertPostgres: renewThroughAgent,
	CertExternal: "replace the certificate files named in the configuration; they are reloaded within ten seconds, " +
		"and 'matriarch certificates show' reports any error",
}

// renewalMargin returns how long before its expiry a certificate should have been renewed. The margin is a quarter of
// the certificate's lifetime, and at most 30 days.
func (c Cert) renewalMargin() time.Duration {
	const longest = 30 * 24 * time.Hour
	if c.Lifetime == 0 {
		return longest
	}
	return min(longest, c.Lifetime/4)
}

func checkCertificates(f Facts, r *report) {
	for _, name := range f.OtherCANodes {
		r.fail("the CA was replaced while this node was down: join again: "+joinAgain,
			"node %s has a certificate from a different CA than this node", name)
	}
	for _, c := range f.Certs {
		left := c.NotAfter.Sub(f.Now)
		switch {
		case c.Err != "" && c.Use == CertExternal:
			r.fail(renewalRemedies[c.Use], "%s: %s", c.File, c.Err)
		case c.Err != "":
			r.fail("restore the file from a backup, or join again: "+joinAgain, "%s: %s", c.File, c.Err)
		case left <= 0 && c.Use == CertNode && f.Config.Node.Arbiter:
			r.fail("an arbiter cannot renew an expired certificate: join "+
				"again: "+joinAgain, "%s expired on %s", c.File,
				c.NotAfter.Format(time.DateOnly))
		case left <= 0:
			r.fail(renewalRemedies[c.Use], "%s expired on %s", c.File, c.NotAfter.Format(time.DateOnly))
		case left < c.renewalMargin():
			r.warn(renewalRemedies[c.Use], "%s expires on %s", c.File, c.NotAfter.Format(time.DateOnly))
		}
	}
	if len(f.Certs) == 0 {
		r.ok("no certificates yet")
	}
	r.okIfEmpty("no certificate expires soon (%d checked)", len(f.Certs))
}

const (
	mib = 1 << 20
	gib = 1 << 30
)

func checkDiskSpace(f Facts, r *report) {
	for _, d := range f.Disks {
		where := fmt.Sprintf("%s (%s, %s)", d.Key, d.Path, d.FS)
		switch {
		case d.Err != "":
			r.fail("run as root, or choose another directory", "%s: %s", where, d.Err)
		case d.ReadOnly:
			r.fail("check the kernel log for disk errors, then remount the file system", "%s is read-only", where)
		case d.Free < 256*mib || d.Free < d.Total/50:
			r.fail("free up disk space: see 'matriarch runbook disk-full'", "%s has %d MB left", where, d.Free/mib)
		case d.Free < gib || d.Free < d.Total/10:
			r.warn("free up disk space: a new clone needs room beside the old data directory",
				"%s has %d MB left of %d MB", where, d.Free/mib, d.Total/mib)
		}
		if d.Err == "" && d.Inodes < 10000 && d.Inodes > 0 {
			r.warn("find out what creates many small files there", "%s has %d inodes left", where, d.Inodes)
		}
		if d.FS == "nfs" || d.FS == "fuse" || d.FS == "tmpfs" || d.FS == "overlayfs" {
			r.warn("use a local disk with ext4 or xfs",
				"%s is on %s: fsync on this file system may hang, or may not survive a crash", d.Key, d.FS)
		} else if d.HidesProgress && d.Key == "postgresql.data_dir" {
			r.warn("use ext4 or xfs on a device with queue/iostats=1, or raise the setting unhealthy_after",
				"%s is on a disk whose writes the kernel does not count: one slow flush counts as a hang", d.Key)
		}
	}
	for _, failure := range f.RotationFailures {
		r.warn("save the lines that you need, and then empty the log with 'truncate -s 0'", "%s", failure)
	}
	r.okIfEmpty("all directories (%d) have enough free space", len(f.Disks))
}

func checkFsyncLatency(f Facts, r *report) {
	var parts []string
	for _, d := range f.Disks {
		if d.Err != "" || d.ReadOnly || d.Syncs == 0 {
			continue
		}
		took := fmt.Sprintf("%s: fsync median %s, worst %s of %d",
			d.Key, roundLatency(d.Median), roundLatency(d.Worst), d.Syncs)
		switch {
		case d.Worst > 3*time.Second:
			r.fail("find out what else writes to this disk, or move raft_dir to a separate disk",
				"%s: if a majority of the nodes stalls for longer than the lease (ttl), every primary stops", took)
		case d.Worst > 500*time.Millisecond || d.Median > 10*time.Millisecond:
			r.warn("find out what else writes to this disk, or use disks with a protected write cache",
				"%s: this delays every commit", took)
		default:
			parts = append(parts, took)
		}
	}
	if len(parts) == 0 && len(r.findings) == 0 {
		r.warn("see the result of the disk-space check", "could not measure fsync latency: no directory is writable")
	}
	r.okIfEmpty("%s", strings.Join(parts, "; "))
}

func roundLatency(d time.Duration) time.Duration {
	if d < time.Millisecond {
		return d.Round(time.Microsecond)
	}
	return d.Round(10 * time.Microsecond)
}

func checkSharedDisk(f Facts, r *report) {
	by := map[string]Disk{}
	for _, d := range f.Disks {
		by[d.Key] = d
	}
	raft, data := by["raft_dir"], by["postgresql.data_dir"]
	if raft.FS != "" && data.FS != "" && raft.Device == data.Device {
		r.warn("if the data disk is busy, move raft_dir to another disk: slow fsync delays lease renewals",
			"raft_dir and the data directory share a disk")
		return
	}
	r.ok("raft_dir and the data directory are on different disks")
}

func checkKernelSettings(f Facts, r *report) {
	get := func(path string) (int64, bool) {
		n, err := strconv.ParseInt(strings.TrimSpace(f.Kernel[path]), 10, 64)
		return n, err == nil
	}
	if n, ok := get("vm/overcommit_memory"); ok && n != 2 {
		r.warn("sysctl vm.overcommit_memory=2, with a suitable vm.overcommit_ratio",
			"vm.overcommit_memory is %d: when memory runs out, the OOM killer may kill a backend, and PostgreSQL "+
				"then terminates all sessions",
			n)
	}
	if n, ok := get("vm/swappiness"); ok && n > 10 {
		r.warn("sysctl vm.swappiness=1",
			"vm.swappiness is %d: the kernel may swap out idle sessions to enlarge the file cache", n)
	}
	if n, ok := get("vm/zone_reclaim_mode"); ok && n != 0 {
		r.warn("sysctl vm.zone_reclaim_mode=0", "vm.zone_reclaim_mode is %d: memory of other NUMA nodes is left "+
			"unused", n)
	}
	if strings.Contains(f.Kernel["transparent_hugepage"], "[always]") {
		r.warn("echo madvise > /sys/kernel/mm/transparent_hugepage/enabled",
			"transparent huge pages are always on: their compaction stalls backends")
	}
	if n, ok := get("vm/nr_hugepages"); ok && n == 0 && f.MemoryBytes > 32*gib {
		r.warn("set vm.nr_hugepages for shared_buffers ('postgres -C shared_memory_size_in_huge_pages' shows how many)",
			"no huge pages on a host with %d GB of memory", f.MemoryBytes/gib)
	}
	if len(f.Kernel) == 0 {
		r.warn("check /proc/sys/vm manually", "the kernel's settings could not be read")
	}
	r.okIfEmpty("memory settings suit a database")
}

func checkResourceLimits(f Facts, r *report) {
	whose := "of this shell (the systemd unit sets its own)"
	if f.AgentPID != 0 {
		whose = "of the running node"
	}
	want := map[string]struct {
		least int64
		unit  string
		why   string
	}{
		"Max open files": {4096, "LimitNOFILE=65536", "connections and files of PostgreSQL"},
		"Max locked memory": {
			64 * mib, "LimitMEMLOCK=infinity",
			"the sentinel locks its memory, so that it can stop PostgreSQL even while the host swaps",
		},
		"Max processes": {4096, "TasksMax=infinity", "every session of PostgreSQL is a process"},
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		w := want[name]
		l, ok := f.Limits[name]
		// The limits on locked memory and on processes do not apply to root.
		if !ok || l.Soft == -1 || l.Soft >= w.least || (f.UID == 0 && name != "Max open files") {
			continue
		}
		if f.AgentPID == 0 && l.Hard >= w.least {
			continue
		}
		r.warn("use the systemd unit that comes with "+
			"Matriarch: "+w.unit, "limit '%s' %s is %d, less than %d: %s", name, whose, l.Soft,
			w.least, w.why)
	}
	r.okIfEmpty("all %d resource limits %s are sufficient", len(want), whose)
}

func checkWatchdog(f Facts, r *report) {
	w, mode := f.Watchdog, f.Config.Sentinel.Watchdog
	level := Warn
	if mode == "required" {
		level = Fail
	}
	switch {
	case mode == "off" && w.Exists:
		r.ok("the watchdog is off: nothing stops a primary whose agent and sentinel both hang; set "+
			"sentinel.watchdog to use the existing device %s",
			f.Config.Sentinel.WatchdogDevice)
	case mode == "off":
		r.ok("the watchdog is off: nothing stops a primary whose agent and sentinel both hang")
	case !w.Exists:
		r.add(level, "load the hardware's watchdog driver or run 'modprobe softdog', or set sentinel.watchdog: off",
			"sentinel.watchdog is %s, but device %s does not exist", mode, f.Config.Sentinel.WatchdogDevice)
	case w.NoWayOut:
		r.add(level, "load the driver with nowayout=0: otherwise a clean stop of PostgreSQL would reset the machine",
			"the watchdog driver %s cannot be disarmed (nowayout)", w.Identity)
	case w.IsDeniedToUnit && f.Units["matriarch"] == "enabled":
		device := f.Config.Sentinel.WatchdogDevice
		r.add(level, fmt.Sprintf(watchdogDeniedRemedy, device), watchdogDeniedMessage, device)
	case len(f.WatchdogFailures) > 0:
		r.add(level, "use another driver, such as softdog, or set sentinel.watchdog: off", "%s",
			strings.Join(f.WatchdogFailures, "; "))
	default:
		r.ok("%s: %s, %s", mode, f.Config.Sentinel.WatchdogDevice, w.Identity)
	}
}

func checkPermissions(f Facts, r *report) {
	if f.UID != 0 {
		r.warn("run the node as root: it still starts PostgreSQL as its own user",
			"not running as root: the node gets no real-time priority, locked memory or protection from the OOM "+
				"killer, and files owned by root were not checked")
	}
	for _, x := range f.Permissions {
		switch {
		case x.Err != "":
			r.fail("run as the user that runs the node, or repeat the join", "%s: %s", x.Path, x.Err)
		case x.Mode&^x.AllowedMode != 0:
			r.fail(fmt.Sprintf("chmod %04o %s; if other users had access to this host, treat the secret as leaked",
				x.Mode&x.AllowedMode, x.Path),
				"%s has mode %04o: other users may be able to read it", x.Path, x.Mode)
		}
	}
	if f.Config.Node.Arbiter {
		r.okIfEmpty("the node runs as root, and its key is private")
	}
	r.okIfEmpty("the node runs as root, PostgreSQL runs as %s, and secrets are private", f.User)
}
