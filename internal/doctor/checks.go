package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

func checkConfiguration(f Facts, r *report) {
	switch {
	case f.ConfigErr != "":
		r.fail("correct the file, or run this as root if only root may read it; nothing else was examined", "%s",
			f.ConfigErr)
	case !f.Configured:
		r.ok("%s is not written yet: the defaults are examined", f.ConfigFile)
	case !f.IsMember:
		r.fail("'matriarch join' or 'matriarch bootstrap' makes this host a node and writes the file; "+
			"move this one away first",
			"%s is there, but %s belongs to no cluster", f.ConfigFile, f.Config.StateDir)
	case f.Config.Node.Arbiter:
		r.ok("%s is valid: node %s, an arbiter", f.ConfigFile, f.Config.Node.Name)
	default:
		r.ok("%s is valid: node %s, group %d", f.ConfigFile, f.Config.Node.Name, f.Config.Node.Group)
	}
}

func checkPostgreSQL(f Facts, r *report) {
	p := f.PostgreSQL
	if p.Err != "" {
		r.fail("install PostgreSQL 14 to 18 with its server programs, or name their directory in postgresql.bin_dir",
			"%s", p.Err)
		return
	}
	server := p.Versions["postgres"]
	for _, name := range slices.Sorted(maps.Keys(p.Versions)) {
		if v := p.Versions[name]; v != server {
			r.fail("install the programs of one version, from one package source",
				"%s is of version %q, postgres of %q", name, v, server)
		}
	}
	if major, _, _ := strings.Cut(server, "."); p.DataVersion != "" && p.DataVersion != major {
		r.fail("name the directory of version "+p.DataVersion+" in postgresql.bin_dir",
			"the data directory is of PostgreSQL %s, the programs are of %s", p.DataVersion, server)
	}
	for _, problem := range f.AccessProblems {
		r.warn("correct the line: matriarch runbook access-rules", "%s", problem)
	}
	for _, d := range f.SettingWarnings {
		r.warn("correct the setting where it was made: matriarch runbook settings", "%s", d)
	}
	r.okIfEmpty("PostgreSQL %s in %s, all programs of that version", server, p.Dir)
}

func checkCitus(f Facts, r *report) {
	c := f.Citus
	if !f.Config.Citus.Enabled {
		r.ok("citus.enabled is false")
		return
	}
	if f.PostgreSQL.Err != "" {
		r.warn("install PostgreSQL first", "not examined: there is no PostgreSQL")
		return
	}
	install := "install the Citus package for the server's major version, or set citus.enabled: false"
	switch {
	case c.Library == "":
		r.fail(install, "citus.so is not among the libraries of the server in %s", f.PostgreSQL.Dir)
	case c.Control == "":
		r.fail(install, "%s is there, citus.control is not", c.Library)
	case c.IsStandIn:
		r.warn("install the Citus project's package before there is data",
			"Citus %s is the stand-in for tests, not the real extension", c.Version)
	}
	first, _, _ := strings.Cut(strings.TrimSpace(f.PostgreSQL.Preload), ",")
	if f.PostgreSQL.DataVersion != "" && f.PostgreSQL.Preload != "" && strings.Trim(first, `" `) != "citus" {
		r.fail("Matriarch puts citus first in its own file; check that the last line of postgresql.conf includes "+
			"that file, and that ALTER SYSTEM does not override shared_preload_libraries",
			"shared_preload_libraries is %q: citus must be first", f.PostgreSQL.Preload)
	}
	r.okIfEmpty("Citus %s, %s", c.Version, c.Library)
}

func checkUnits(f Facts, r *report) {
	if len(f.Units) == 0 {
		r.ok("no systemd here: see that nothing else starts PostgreSQL")
		return
	}
	for _, u := range slices.Sorted(maps.Keys(f.Units)) {
		switch state := f.Units[u]; {
		case u == "matriarch" && f.IsMember && state != "enabled":
			r.warn("systemctl enable matriarch", "the unit matriarch is %s: after a reboot the node stays down", state)
		case u != "matriarch" && state == "enabled" && !f.Config.Node.Arbiter:
			r.warn("systemctl disable "+u,
				"the unit %s is enabled: it may start a PostgreSQL that Matriarch does not know", u)
		}
	}
	r.okIfEmpty("nothing else starts PostgreSQL")
}

func checkClock(f Facts, r *report) {
	c := f.Clock
	switch {
	case c.SyncErr != "":
		r.warn("look with 'timedatectl' or 'chronyc tracking'", "could not check whether the clock is synchronised: %s",
			c.SyncErr)
	case !c.Synced:
		r.warn("install chrony or systemd-timesyncd and see that it reaches a time source",
			"the kernel says that the clock is not synchronised")
	}
	if jump := c.Jump.Abs(); jump > 50*time.Millisecond {
		r.warn("let the time service slew instead of step; look for two of them",
			"the wall clock jumped by %s during the check", c.Jump.Round(time.Millisecond))
	}
	if c.Drift > 500 || c.Drift < -500 {
		r.fail("look at the hypervisor's time settings and at the clocksource",
			"the steady clock runs %.0f ppm off the raw one: leases count on less than 500", c.Drift)
	}
	for _, p := range f.PeerClocks {
		switch off := p.Offset.Abs() - p.Uncertainty; {
		case off > 30*time.Second:
			r.fail("synchronise both clocks", "the clock of %s is %s from this one: a host so far off may not join",
				p.Name, p.Offset.Round(time.Second))
		case off > time.Second:
			r.warn("synchronise both clocks: times in logs and certificates suffer, leases do not",
				"the clock of %s is %s from this one", p.Name, p.Offset.Round(100*time.Millisecond))
		}
	}
	r.okIfEmpty("synchronised, no jump, %d other nodes near", len(f.PeerClocks))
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
				better = "echo " + s + " > /sys/devices/system/clocksource/clocksource0/current_clocksource, " +
					"and find out why the kernel gave it up (dmesg | grep -i clocksource)"
				break
			}
		}
		r.warn(better, "%s is slow to read, and the kernel may have had a reason to leave tsc", c.Source)
	}
}

func checkPorts(f Facts, r *report) {
	for _, p := range f.Ports {
		nodeOwnsPort := f.AgentPID != 0 || (p.Key == "postgresql.listen" && f.SentinelUp)
		switch {
		case p.Err != "":
			r.fail("change "+p.Key+" in the configuration", "%s %s cannot be listened on: %s", p.Key, p.Addr, p.Err)
		case p.InUse && !nodeOwnsPort:
			r.fail("'ss -ltnp' shows the process: stop it, or change "+p.Key, "%s %s is in use by another program",
				p.Key, p.Addr)
		case !p.InUse && nodeOwnsPort && p.Key != "postgresql.listen":
			r.warn("restart the node: it was configured after it started",
				"%s %s: the node runs, and nothing listens there", p.Key, p.Addr)
		}
	}
	r.okIfEmpty("%d ports free or this node's own", len(f.Ports))
}

// checkSites warns if the loss of one host or zone would cost the Raft majority or leave a group without a primary.
// With two database servers, the location of the third voter determines which failures the cluster survives.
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
			"%s and %s have one vote between them: when the host that has it is lost, the other stops, too",
			servers[0].Name, servers[1].Name)
	}
	for _, a := range arbiters {
		there := zones[a.Zone]
		if i := slices.IndexFunc(servers, func(s NodeLocation) bool { return s.Host == a.Host }); i >= 0 {
			r.warn("give the arbiter a host of its own, at a third site",
				"the arbiter %s shares its host with %s: they are lost together", a.Name, servers[i].Name)
		} else if zoned && len(zones) > 1 && there != "" {
			r.warn("place the arbiter at a third site",
				"the arbiter %s is in zone %s, as %s is: the loss of %s may stop the servers elsewhere, too", a.Name,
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
			"cannot tell whether a majority survives the loss of one site: not every node has a zone")
	case f.Config.Node.Arbiter:
		r.ok("while a server is lost, every lease waits for this host: its fsync has to take less than 1 s, " +
			"the network path to the servers less than 100 ms, at any time of the day")
	}
	r.okIfEmpty("hosts with a database: %d, arbiters: %d", len(servers), len(arbiters))
}

func checkReachability(f Facts, r *report) {
	for _, x := range f.Endpoints {
		switch {
		case x.Err != "":
			r.fail("start the node there, and let this port through every firewall between",
				"%s of %s, %s, cannot be reached: %s", x.Service, x.Node, x.Addr, x.Err)
		case x.Took > 100*time.Millisecond:
			r.warn("look at the network between: every commit waits for a standby's answer, "+
				"every lease for the leader's",
				"%s of %s, %s, took %s to answer", x.Service, x.Node, x.Addr, x.Took.Round(time.Millisecond))
		}
	}
	if len(f.Endpoints) == 0 {
		r.ok("no other node is known; --peer HOST:PORT names one")
	}
	r.okIfEmpty("%d ports of other nodes answer", len(f.Endpoints))
}

func checkNameResolution(f Facts, r *report) {
	for _, n := range f.Lookups {
		switch {
		case n.Err != "" && n.IsLocal:
			r.warn("put it into /etc/hosts", "this host's own name %s is not found: %s", n.Name, n.Err)
		case n.Err != "":
			r.fail("put it into /etc/hosts, or use addresses", "%s is not found: %s", n.Name, n.Err)
		case n.Took > time.Second:
			r.fail("put it into /etc/hosts, or fix /etc/resolv.conf: a failover would wait for it",
				"%s took %s to resolve", n.Name, n.Took.Round(time.Millisecond))
		case n.Took > 100*time.Millisecond:
			r.warn("put it into /etc/hosts", "%s took %s to resolve", n.Name, n.Took.Round(time.Millisecond))
		}
	}
	r.okIfEmpty("%d names resolve quickly", len(f.Lookups))
}

// joinAgain is the remedy that explains how a node joins the cluster again without losing its data or identity.
const joinAgain = "'matriarch token create --uses 1' on another node, here the join line that it prints, " +
	"then restart the agent: data, configuration and identity stay"

// renewalRemedies explains, for each purpose of a certificate, how to replace an expiring certificate.
var renewalRemedies = map[CertUse]string{
	CertNode: "start the agent, which renews it; if it is running, run 'matriarch certificates renew', " +
		"and see its log for why the renewal failed",
	CertCA: "matriarch ca rotate --keep-users",
	CertPostgres: "start the agent, which renews it; if it is running, run 'matriarch certificates renew', " +
		"and see its log for why the renewal failed",
	CertExternal: "replace the files that the configuration names; they are read within ten seconds, " +
		"and 'matriarch certificates show' says what is wrong with them",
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
		r.fail("the CA was replaced while this node was away: join it again: "+joinAgain,
			"%s shows a certificate of another CA than this node's", name)
	}
	for _, c := range f.Certs {
		left := c.NotAfter.Sub(f.Now)
		switch {
		case c.Err != "" && c.Use == CertExternal:
			r.fail(renewalRemedies[c.Use], "%s: %s", c.File, c.Err)
		case c.Err != "":
			r.fail("put it back from a backup, or join again: "+joinAgain, "%s: %s", c.File, c.Err)
		case left <= 0 && c.Use == CertNode && f.Config.Node.Arbiter:
			r.fail("no node lets it in to renew it: join again: "+joinAgain, "%s has expired on %s", c.File,
				c.NotAfter.Format(time.DateOnly))
		case left <= 0:
			r.fail(renewalRemedies[c.Use], "%s has expired on %s", c.File, c.NotAfter.Format(time.DateOnly))
		case left < c.renewalMargin():
			r.warn(renewalRemedies[c.Use], "%s expires on %s", c.File, c.NotAfter.Format(time.DateOnly))
		}
	}
	if len(f.Certs) == 0 {
		r.ok("none yet")
	}
	r.okIfEmpty("%d certificates, none expires soon", len(f.Certs))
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
			r.fail("look at the kernel's log for errors of the disk, then remount", "%s is read-only", where)
		case d.Free < 256*mib || d.Free < d.Total/50:
			r.fail("make room: see 'matriarch runbook disk-full'", "%s has %d MB left", where, d.Free/mib)
		case d.Free < gib || d.Free < d.Total/10:
			r.warn("make room before it is needed: a clone sets the old data directory aside",
				"%s has %d MB left of %d", where, d.Free/mib, d.Total/mib)
		}
		if d.Err == "" && d.Inodes < 10000 && d.Inodes > 0 {
			r.warn("find what makes many small files there", "%s has %d inodes left", where, d.Inodes)
		}
		if d.FS == "nfs" || d.FS == "fuse" || d.FS == "tmpfs" || d.FS == "overlayfs" {
			r.warn("use a local disk with ext4 or xfs",
				"%s is on %s: what is synced there may not outlive a crash, or may hang", d.Key, d.FS)
		}
	}
	r.okIfEmpty("room on all of %d directories", len(f.Disks))
}

func checkFsyncLatency(f Facts, r *report) {
	var parts []string
	for _, d := range f.Disks {
		if d.Err != "" || d.ReadOnly || d.Syncs == 0 {
			continue
		}
		took := fmt.Sprintf("%s: median %s, worst %s of %d",
			d.Key, roundLatency(d.Median), roundLatency(d.Worst), d.Syncs)
		switch {
		case d.Worst > 3*time.Second:
			r.fail("find what else writes there; give raft_dir a disk of its own",
				"%s: a stall on a majority of the nodes that is as long as a lease stops every primary", took)
		case d.Worst > 500*time.Millisecond || d.Median > 10*time.Millisecond:
			r.warn("find what else writes there; use disks with a protected write cache",
				"%s: every commit waits for that", took)
		default:
			parts = append(parts, took)
		}
	}
	if len(parts) == 0 && len(r.findings) == 0 {
		r.warn("see disk-space", "no directory could be written, so nothing was timed")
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
		r.warn("put raft_dir on another disk when the data's is busy: a lease is only as steady as its fsync",
			"raft_dir and the data directory share a disk")
		return
	}
	r.ok("raft_dir has another disk than the data directory")
}

func checkKernelSettings(f Facts, r *report) {
	get := func(path string) (int64, bool) {
		n, err := strconv.ParseInt(strings.TrimSpace(f.Kernel[path]), 10, 64)
		return n, err == nil
	}
	if n, ok := get("vm/overcommit_memory"); ok && n != 2 {
		r.warn("sysctl vm.overcommit_memory=2 (with vm.overcommit_ratio to suit)",
			"vm.overcommit_memory is %d: short of memory, the kernel kills a backend, "+
				"and PostgreSQL restarts all sessions",
			n)
	}
	if n, ok := get("vm/swappiness"); ok && n > 10 {
		r.warn("sysctl vm.swappiness=1",
			"vm.swappiness is %d: idle sessions are swapped out for the sake of the file cache", n)
	}
	if n, ok := get("vm/zone_reclaim_mode"); ok && n != 0 {
		r.warn("sysctl vm.zone_reclaim_mode=0", "vm.zone_reclaim_mode is %d: memory of other sockets is left unused", n)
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
		r.warn("look at /proc/sys/vm by hand", "the kernel's settings could not be read")
	}
	r.okIfEmpty("memory settings suit a database")
}

func checkResourceLimits(f Facts, r *report) {
	whose := "of this shell (the unit sets its own)"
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
			"the sentinel locks its memory, so that it can fence while the host swaps",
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
		r.warn("use the unit that comes with Matriarch: "+w.unit, "%s %s: %d, less than %d: %s", name, whose, l.Soft,
			w.least, w.why)
	}
	r.okIfEmpty("%d limits %s suffice", len(want), whose)
}

func checkWatchdog(f Facts, r *report) {
	w, mode := f.Watchdog, f.Config.Sentinel.Watchdog
	need := r.warn
	if mode == "required" {
		need = r.fail
	}
	switch {
	case mode == "off" && w.Exists:
		r.ok("off: nothing stops a primary whose agent and sentinel both hang; "+
			"%s is there and could be used (sentinel.watchdog)",
			f.Config.Sentinel.WatchdogDevice)
	case mode == "off":
		r.ok("off: nothing stops a primary whose agent and sentinel both hang")
	case !w.Exists:
		need("load a driver: 'modprobe softdog', or better the hardware's; or set sentinel.watchdog: off",
			"sentinel.watchdog is %s, and there is no %s", mode, f.Config.Sentinel.WatchdogDevice)
	case w.NoWayOut:
		need("load the driver with nowayout=0: an orderly stop of PostgreSQL would reset the machine",
			"the driver %s cannot be stopped (nowayout)", w.Identity)
	default:
		r.ok("%s: %s, %s", mode, f.Config.Sentinel.WatchdogDevice, w.Identity)
	}
}

func checkPermissions(f Facts, r *report) {
	if f.UserErr != "" {
		r.fail("install PostgreSQL's package, which makes the user, or name another in postgresql.user",
			"PostgreSQL's user %s: %s", f.User, f.UserErr)
	}
	if f.UID != 0 {
		r.warn("run the node as root: it still starts PostgreSQL as its own user",
			"not root: no real-time priority, no locked memory, no protection from the OOM killer; "+
				"and what root owns was not examined")
	}
	for _, x := range f.Permissions {
		switch {
		case x.Err != "":
			r.fail("run as the user that runs the node, or repeat the join", "%s: %s", x.Path, x.Err)
		case x.Mode&^x.AllowedMode != 0:
			r.fail(fmt.Sprintf("chmod %04o %s; if others had access to this host, take it as leaked",
				x.Mode&x.AllowedMode, x.Path),
				"%s has mode %04o: others may read it", x.Path, x.Mode)
		case x.RequiredUID >= 0 && x.UID != x.RequiredUID:
			r.fail(fmt.Sprintf("chown %d %s", x.RequiredUID, x.Path),
				"%s belongs to user %d, not %d", x.Path, x.UID, x.RequiredUID)
		}
	}
	if f.Config.Node.Arbiter {
		r.okIfEmpty("root runs the node, its key is private")
	}
	r.okIfEmpty("root runs the node, %s runs PostgreSQL, secrets are private", f.User)
}
